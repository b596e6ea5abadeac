"""The data policy of every table: whose rows it holds, and what deletes them.

Exporting, deleting and suspending a tenant all work from `POLICIES`. A test walks the schema and
fails for a table that is missing here, or whose job does not delete its rows.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Any

from sqlalchemy import Column, Table

from restante.storage.ids import Prefix
from restante.storage.tables import (
    a2a,
    accounts,
    audit,
    auth,
    coordination,
    inbox,
    notifications,
    quarantine,
    questions,
    schedules,
    search,
    sources,
    stats,
    webhooks,
)


class Job(StrEnum):
    """A background job that deletes rows. The value is its name in `restante maintain`."""

    CLEANUP = "pruner"
    RETENTION = "retention"
    TIMERS = "timers"
    TRIAGE = "triage"


@dataclass(frozen=True, slots=True)
class NotPruned:
    """The reason why no job deletes a table's rows."""

    reason: str


@dataclass(frozen=True, eq=False, slots=True)
class Owner:
    """A reference that leads from a row towards its tenant, like a foreign key.

    Attributes:
        column: The name of the referring column.
        parent: The column that it refers to.
        prefix: Set if the referring column holds a public id instead of the 16 bytes.
    """

    column: str
    parent: Column[Any]
    prefix: Prefix | None = None


@dataclass(frozen=True, slots=True)
class Policy:
    """How the rows of one table are owned, pruned and exported.

    Attributes:
        owners: The ways in which a row can belong to a tenant. Empty if no row does.
        pruning: The job that deletes old rows, or the reason why none does.
        exported: Whether `restante tenant export` includes the rows. Lookup tables, statistics and
            short-lived login state are left out.
        suspends: Whether background jobs leave the rows of a suspended tenant alone.
        secrets: The columns that are never exported.
        secret_urls: The columns of which only the scheme, host and port are exported.
        json_texts: The text columns that hold JSON.
    """

    owners: tuple[Owner, ...]
    pruning: Job | NotPruned
    exported: bool = False
    suspends: bool = False
    secrets: tuple[str, ...] = ()
    secret_urls: tuple[str, ...] = ()
    json_texts: tuple[str, ...] = ()


def _via(parent: Column[Any], column: str | None = None) -> tuple[Owner, ...]:
    return (Owner(column or parent.name, parent),)


_NO_TENANT: tuple[Owner, ...] = ()
_TENANT = _via(accounts.tenant.c.tenant_id)
_CHAIN = _via(accounts.tenant.c.tenant_id, "chain_id")
_CLIENT = _via(accounts.principal.c.principal_id)
_AGENT = _via(accounts.principal.c.principal_id, "agent_id")
_RECIPIENT = _via(accounts.principal.c.principal_id, "recipient_id")
_OPERATOR = _via(accounts.operator.c.operator_id)
_SESSION = _via(accounts.operator_session.c.session_id)
_ASSIGNMENT = _via(coordination.assignment.c.assignment_id)
_ROOM = _via(coordination.room.c.room_id)
_TASK = _via(a2a.a2a_task.c.task_id)
_CALLBACK = _via(webhooks.callback.c.callback_id)
_SOURCE = _via(sources.source.c.source_id)
_EVENT = (
    _via(inbox.scheduled_event.c.event_id)
    + _via(inbox.agent_inbox.c.event_id)
    + _via(inbox.archived_event.c.event_id)
)

_CONFIGURATION = NotPruned("It holds configuration, which grows only when somebody adds to it.")
_ONE_PER_AGENT = NotPruned("It has at most one row for each agent.")
_AUDIT_LOG = NotPruned("The audit log is a hash chain, and deleting an entry would break it.")


# An export follows this order. Events move from scheduled_event to agent_inbox to archived_event,
# so an export cannot miss an event that moves while it runs.
POLICIES: Mapping[Table, Policy] = {
    # Accounts
    accounts.tenant: Policy(
        _NO_TENANT,
        _CONFIGURATION,
        exported=True,
        json_texts=(
            "allowed_origins",
            "redacted_paths",
        ),
    ),
    accounts.project: Policy(
        _TENANT, _CONFIGURATION, exported=True, suspends=True, json_texts=("backoff",)
    ),
    accounts.principal: Policy(
        _TENANT,
        NotPruned("A removed agent or service keeps its name, because the audit log refers to it."),
        exported=True,
        suspends=True,
        json_texts=("capabilities",),
    ),
    accounts.granted_scope: Policy(_CLIENT, _CONFIGURATION, exported=True),
    accounts.credential: Policy(
        _CLIENT, Job.CLEANUP, exported=True, secrets=("secret_hash",), json_texts=("public_jwk",)
    ),
    accounts.operator: Policy(_TENANT, _CONFIGURATION, exported=True),
    accounts.sign_in_link: Policy(_OPERATOR, Job.CLEANUP),
    accounts.passkey: Policy(_OPERATOR, _CONFIGURATION),
    accounts.member_channel: Policy(_OPERATOR, _CONFIGURATION, suspends=True),
    accounts.used_challenge: Policy(_NO_TENANT, Job.CLEANUP),
    accounts.operator_session: Policy(_OPERATOR, Job.CLEANUP),
    accounts.oidc_transaction: Policy(
        _SESSION + _via(accounts.sign_in_link.c.link_hash), Job.CLEANUP
    ),
    accounts.form_draft: Policy(
        _SESSION + _via(accounts.operator.c.operator_id, "session_id"), Job.CLEANUP
    ),
    accounts.failed_attempt: Policy(_NO_TENANT, Job.CLEANUP),
    accounts.server_key: Policy(_NO_TENANT, Job.CLEANUP),
    # OAuth and signatures
    auth.refresh_family: Policy(_CLIENT, Job.CLEANUP, exported=True),
    auth.refresh_token: Policy(_via(auth.refresh_family.c.family_id), Job.CLEANUP),
    auth.device_authorization: Policy(_TENANT, Job.CLEANUP),
    auth.authorization_code: Policy(_TENANT, Job.CLEANUP),
    auth.oauth_client: Policy(_NO_TENANT, Job.CLEANUP),
    auth.used_assertion: Policy(_CLIENT, Job.CLEANUP),
    auth.revoked_token: Policy(_CLIENT, Job.CLEANUP),
    auth.signing_key: Policy(
        _CLIENT,
        Job.CLEANUP,
        exported=True,
        secrets=("secret_encrypted",),
        json_texts=("public_jwk",),
    ),
    auth.signature_nonce: Policy(_via(auth.signing_key.c.key_id), Job.CLEANUP),
    # Inboxes and events
    inbox.inbox: Policy(
        _TENANT, _ONE_PER_AGENT, exported=True, suspends=True, json_texts=("skips",)
    ),
    inbox.scheduled_event: Policy(_RECIPIENT, Job.TIMERS, exported=True),
    inbox.agent_inbox: Policy(_RECIPIENT, Job.RETENTION, exported=True),
    inbox.event_content: Policy(_RECIPIENT, Job.RETENTION, exported=True),
    inbox.archived_event: Policy(_RECIPIENT, Job.RETENTION, exported=True),
    inbox.kept_payload: Policy(_EVENT, Job.CLEANUP, exported=True, suspends=True),
    inbox.event_run: Policy(_EVENT, Job.RETENTION, exported=True, json_texts=("report",)),
    inbox.event_copy: Policy(_EVENT, Job.RETENTION, exported=True),
    quarantine.event_failure: Policy(_TENANT, Job.RETENTION, exported=True),
    quarantine.event_history: Policy(_EVENT, Job.RETENTION, exported=True),
    inbox.event_correlation: Policy(_TENANT, Job.RETENTION),
    search.search_entry: Policy(_TENANT, Job.RETENTION),
    search.search_term: Policy(_TENANT, Job.RETENTION),
    search.search_mark: Policy(_RECIPIENT, _ONE_PER_AGENT),
    inbox.queue_entry: Policy(_RECIPIENT, Job.RETENTION),
    inbox.lease_entry: Policy(_RECIPIENT, Job.TIMERS),
    inbox.timer_entry: Policy(_RECIPIENT, Job.TIMERS),
    inbox.ordering_key: Policy(
        _RECIPIENT, NotPruned("The counters of a key must never start again.")
    ),
    inbox.blocked_event: Policy(_RECIPIENT, Job.RETENTION),
    inbox.inbox_outage: Policy(_RECIPIENT, _ONE_PER_AGENT, exported=True),
    inbox.presence: Policy(_RECIPIENT, _ONE_PER_AGENT, exported=True),
    inbox.idempotency_key: Policy(
        _CLIENT
        + _via(sources.source.c.source_id, "principal_id")
        + _via(accounts.operator.c.operator_id, "principal_id"),
        Job.CLEANUP,
    ),
    inbox.publication_key: Policy(
        _via(accounts.principal.c.principal_id, "producer_id"), Job.CLEANUP
    ),
    inbox.claim_record: Policy(_RECIPIENT, Job.CLEANUP),
    inbox.lease_lapse: Policy(_RECIPIENT, Job.RETENTION),
    inbox.supersede_key: Policy(_RECIPIENT, Job.CLEANUP),
    quarantine.triage_job: Policy(_TENANT, Job.CLEANUP, exported=True, suspends=True),
    quarantine.triage_item: Policy(_via(quarantine.triage_job.c.job_id), Job.TRIAGE),
    # Questions
    questions.answerer: Policy(_AGENT, _CONFIGURATION, exported=True),
    questions.answer: Policy(_EVENT, Job.RETENTION, exported=True),
    # Coordination
    coordination.assignment: Policy(
        _TENANT, Job.CLEANUP, exported=True, suspends=True, json_texts=("candidates",)
    ),
    coordination.assignment_event: Policy(_ASSIGNMENT, Job.CLEANUP, exported=True),
    coordination.assignment_routing: Policy(
        _ASSIGNMENT, Job.CLEANUP, exported=True, json_texts=("candidates",)
    ),
    coordination.assignment_sticky: Policy(
        _via(accounts.project.c.project_id), Job.CLEANUP, suspends=True
    ),
    coordination.agent_memory: Policy(_AGENT, _ONE_PER_AGENT),
    coordination.memory_entry: Policy(_AGENT, Job.RETENTION, exported=True, suspends=True),
    coordination.room: Policy(
        _TENANT, Job.CLEANUP, exported=True, suspends=True, json_texts=("skips",)
    ),
    coordination.room_member: Policy(
        _ROOM,
        NotPruned("A row is deleted when its agent leaves the room, and rooms have a size limit."),
        exported=True,
    ),
    coordination.room_post: Policy(_ROOM, Job.CLEANUP, exported=True, suspends=True),
    schedules.schedule: Policy(_TENANT, _CONFIGURATION, exported=True, suspends=True),
    a2a.a2a_task: Policy(_TENANT, Job.CLEANUP, exported=True, suspends=True),
    a2a.a2a_entry: Policy(_TASK, Job.CLEANUP, exported=True),
    a2a.a2a_message: Policy(_TASK, Job.CLEANUP, exported=True),
    # Webhooks
    webhooks.callback: Policy(
        _TENANT,
        Job.CLEANUP,
        exported=True,
        suspends=True,
        secret_urls=("url",),
        json_texts=("projects", "challenge_certificate_names"),
    ),
    webhooks.callback_secret: Policy(_CALLBACK, Job.CLEANUP),
    webhooks.callback_challenge: Policy(_CALLBACK, Job.CLEANUP),
    webhooks.callback_host: Policy(_NO_TENANT, Job.CLEANUP),
    webhooks.callback_attempt: Policy(
        _CALLBACK, Job.CLEANUP, exported=True, suspends=True, json_texts=("request_headers",)
    ),
    webhooks.callback_response: Policy(_CALLBACK, Job.CLEANUP),
    sources.source: Policy(
        _TENANT, _CONFIGURATION, exported=True, json_texts=("recipients", "types")
    ),
    sources.source_secret: Policy(_SOURCE, Job.CLEANUP),
    sources.source_count: Policy(
        _SOURCE, NotPruned("Each inbound webhook has a fixed number of rows."), exported=True
    ),
    # Streams and statistics
    notifications.notification: Policy(_RECIPIENT, Job.CLEANUP),
    notifications.open_stream: Policy(_RECIPIENT, Job.CLEANUP),
    notifications.node: Policy(_NO_TENANT, Job.CLEANUP),
    notifications.subscribe_ticket: Policy(_RECIPIENT, Job.CLEANUP),
    stats.sample: Policy(
        (Owner("scope", accounts.principal.c.principal_id, Prefix.AGENT),), Job.CLEANUP
    ),
    stats.tenant_history: Policy(_TENANT, Job.CLEANUP),
    stats.inbox_history: Policy(_RECIPIENT, Job.CLEANUP),
    stats.arrival_mark: Policy(_RECIPIENT, _ONE_PER_AGENT),
    stats.inbox_depth: Policy(_TENANT, _ONE_PER_AGENT),
    stats.commit_mark: Policy(_NO_TENANT, Job.CLEANUP),
    stats.incarnation: Policy(_NO_TENANT, NotPruned("It has exactly one row.")),
    # The audit log
    audit.audit_entry: Policy(_CHAIN, _AUDIT_LOG, exported=True),
    audit.audit_chain: Policy(_CHAIN, _AUDIT_LOG, exported=True),
}
