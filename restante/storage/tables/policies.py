"""The data policy of every table: whose rows it holds, and what deletes them.

Deleting and suspending a tenant both work from `POLICIES`. A test walks the schema and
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
    """How the rows of one table are owned and pruned.

    Attributes:
        owners: The ways in which a row can belong to a tenant. Empty if no row does.
        pruning: The job that deletes old rows, or the reason why none does.
        suspends: Whether background jobs leave the rows of a suspended tenant alone.
    """

    owners: tuple[Owner, ...]
    pruning: Job | NotPruned
    suspends: bool = False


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


POLICIES: Mapping[Table, Policy] = {
    # Accounts
    accounts.tenant: Policy(_NO_TENANT, _CONFIGURATION),
    accounts.project: Policy(_TENANT, _CONFIGURATION, suspends=True),
    accounts.principal: Policy(
        _TENANT,
        NotPruned("A removed agent or service keeps its name, because the audit log refers to it."),
        suspends=True,
    ),
    accounts.granted_scope: Policy(_CLIENT, _CONFIGURATION),
    accounts.credential: Policy(_CLIENT, Job.CLEANUP),
    accounts.operator: Policy(_TENANT, _CONFIGURATION),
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
    auth.refresh_family: Policy(_CLIENT, Job.CLEANUP),
    auth.refresh_token: Policy(_via(auth.refresh_family.c.family_id), Job.CLEANUP),
    auth.device_authorization: Policy(_TENANT, Job.CLEANUP),
    auth.authorization_code: Policy(_TENANT, Job.CLEANUP),
    auth.oauth_client: Policy(_NO_TENANT, Job.CLEANUP),
    auth.used_assertion: Policy(_CLIENT, Job.CLEANUP),
    auth.revoked_token: Policy(_CLIENT, Job.CLEANUP),
    auth.signing_key: Policy(_CLIENT, Job.CLEANUP),
    auth.signature_nonce: Policy(_via(auth.signing_key.c.key_id), Job.CLEANUP),
    # Inboxes and events
    inbox.inbox: Policy(_TENANT, _ONE_PER_AGENT, suspends=True),
    inbox.scheduled_event: Policy(_RECIPIENT, Job.TIMERS),
    inbox.agent_inbox: Policy(_RECIPIENT, Job.RETENTION),
    inbox.event_content: Policy(_RECIPIENT, Job.RETENTION),
    inbox.archived_event: Policy(_RECIPIENT, Job.RETENTION),
    inbox.kept_payload: Policy(_EVENT, Job.CLEANUP, suspends=True),
    inbox.event_run: Policy(_EVENT, Job.RETENTION),
    inbox.event_copy: Policy(_EVENT, Job.RETENTION),
    quarantine.event_failure: Policy(_TENANT, Job.RETENTION),
    quarantine.event_history: Policy(_EVENT, Job.RETENTION),
    inbox.event_correlation: Policy(_TENANT, Job.RETENTION),
    inbox.queue_entry: Policy(_RECIPIENT, Job.RETENTION),
    inbox.lease_entry: Policy(_RECIPIENT, Job.TIMERS),
    inbox.timer_entry: Policy(_RECIPIENT, Job.TIMERS),
    inbox.ordering_key: Policy(
        _RECIPIENT, NotPruned("The counters of a key must never start again.")
    ),
    inbox.blocked_event: Policy(_RECIPIENT, Job.RETENTION),
    inbox.inbox_outage: Policy(_RECIPIENT, _ONE_PER_AGENT),
    inbox.presence: Policy(_RECIPIENT, _ONE_PER_AGENT),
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
    quarantine.triage_job: Policy(_TENANT, Job.CLEANUP, suspends=True),
    quarantine.triage_item: Policy(_via(quarantine.triage_job.c.job_id), Job.TRIAGE),
    # Questions
    questions.answerer: Policy(_AGENT, _CONFIGURATION),
    questions.answer: Policy(_EVENT, Job.RETENTION),
    # Coordination
    coordination.assignment: Policy(_TENANT, Job.CLEANUP, suspends=True),
    coordination.assignment_event: Policy(_ASSIGNMENT, Job.CLEANUP),
    coordination.assignment_routing: Policy(_ASSIGNMENT, Job.CLEANUP),
    coordination.assignment_sticky: Policy(
        _via(accounts.project.c.project_id), Job.CLEANUP, suspends=True
    ),
    coordination.agent_memory: Policy(_AGENT, _ONE_PER_AGENT),
    coordination.memory_entry: Policy(_AGENT, Job.RETENTION, suspends=True),
    coordination.room: Policy(_TENANT, Job.CLEANUP, suspends=True),
    coordination.room_member: Policy(
        _ROOM,
        NotPruned("A row is deleted when its agent leaves the room, and rooms have a size limit."),
    ),
    coordination.room_post: Policy(_ROOM, Job.CLEANUP, suspends=True),
    schedules.schedule: Policy(_TENANT, _CONFIGURATION, suspends=True),
    a2a.a2a_task: Policy(_TENANT, Job.CLEANUP, suspends=True),
    a2a.a2a_entry: Policy(_TASK, Job.CLEANUP),
    a2a.a2a_message: Policy(_TASK, Job.CLEANUP),
    # Webhooks
    webhooks.callback: Policy(_TENANT, Job.CLEANUP, suspends=True),
    webhooks.callback_secret: Policy(_CALLBACK, Job.CLEANUP),
    webhooks.callback_challenge: Policy(_CALLBACK, Job.CLEANUP),
    webhooks.callback_host: Policy(_NO_TENANT, Job.CLEANUP),
    webhooks.callback_attempt: Policy(_CALLBACK, Job.CLEANUP, suspends=True),
    webhooks.callback_response: Policy(_CALLBACK, Job.CLEANUP),
    sources.source: Policy(_TENANT, _CONFIGURATION),
    sources.source_secret: Policy(_SOURCE, Job.CLEANUP),
    sources.source_count: Policy(
        _SOURCE, NotPruned("Each inbound webhook has a fixed number of rows.")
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
    stats.commit_mark: Policy(_NO_TENANT, Job.CLEANUP),
    stats.incarnation: Policy(_NO_TENANT, NotPruned("It has exactly one row.")),
    # The audit log
    audit.audit_entry: Policy(_CHAIN, _AUDIT_LOG),
    audit.audit_chain: Policy(_CHAIN, _AUDIT_LOG),
}
