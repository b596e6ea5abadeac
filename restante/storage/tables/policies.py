"""The data policy of every table: whose rows it holds, what they cost, and what deletes them.

Exporting, deleting and suspending a tenant, and measuring its `stored_bytes`, all work from
`POLICIES`. A test walks the schema and fails for a table that is missing here, whose job does not
delete its rows, or whose large values are not measured.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Any

from sqlalchemy import Column, ColumnElement, LargeBinary, String, Table, case, cast, func, select

from restante.lifecycle import State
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
class Counted:
    """The sizes in bytes that a row adds to its tenant's `stored_bytes`. A size can be NULL.

    Attributes:
        content: The sizes of values that the quota can refuse, such as a payload.
        output: The sizes of values that come with a settlement, which no quota refuses.
        with_event: Whether the row is measured together with the event that its key names.
    """

    content: tuple[ColumnElement[int], ...] = ()
    output: tuple[ColumnElement[int], ...] = ()
    with_event: bool = False


@dataclass(frozen=True, slots=True)
class NotCounted:
    """The reason why a table's rows do not count towards `stored_bytes`."""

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
    """How the rows of one table are owned, pruned, measured and exported.

    Attributes:
        owners: The ways in which a row can belong to a tenant. Empty if no row does.
        pruning: The job that deletes old rows, or the reason why none does.
        storage: What a row adds to `stored_bytes`, or the reason why it adds nothing.
        exported: Whether `restante tenant export` includes the rows. Lookup tables, statistics and
            short-lived login state are left out.
        suspends: Whether background jobs leave the rows of a suspended tenant alone.
        secrets: The columns that are never exported.
        secret_urls: The columns of which only the scheme, host and port are exported.
        json_texts: The text columns that hold JSON.
    """

    owners: tuple[Owner, ...]
    pruning: Job | NotPruned
    storage: Counted | NotCounted
    exported: bool = False
    suspends: bool = False
    secrets: tuple[str, ...] = ()
    secret_urls: tuple[str, ...] = ()
    json_texts: tuple[str, ...] = ()


def _via(parent: Column[Any], column: str | None = None) -> tuple[Owner, ...]:
    return (Owner(column or parent.name, parent),)


def _sizes(table: Table, *names: str) -> tuple[ColumnElement[int], ...]:
    # Without the cast, SQLite would count the characters of a text.
    columns = (table.c[name] for name in names)
    return tuple(
        func.length(cast(c, LargeBinary) if isinstance(c.type, String) else c) for c in columns
    )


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

SHORT_ROWS = NotCounted("It holds only IDs, numbers and short texts.")
_SETTINGS = NotCounted("It holds settings or credentials, whose sizes the API limits.")
_SHORT_LIVED = NotCounted("Its rows have a size limit and expire soon.")
_SERVER_RECORD = NotCounted("It holds the server's own records, which have a size limit.")
_WITH_MESSAGES = NotCounted("The size of a task is counted with its rows in a2a_message.")

# InnoDB reads a whole value to measure it, so a stored size is used wherever there is one.
_PAYLOAD_IN_INBOX = case(
    (inbox.agent_inbox.c.state != State.COMPLETED.value, inbox.agent_inbox.c.payload_bytes)
)
_SHARE_OF_TASK = (
    select(a2a.a2a_task.c.stored_bytes // a2a.a2a_task.c.message_count)
    .where(a2a.a2a_task.c.task_id == a2a.a2a_message.c.task_id)
    .scalar_subquery()
)

# An export follows this order. Events move from scheduled_event to agent_inbox to archived_event,
# so an export cannot miss an event that moves while it runs.
POLICIES: Mapping[Table, Policy] = {
    # Accounts
    accounts.tenant: Policy(
        _NO_TENANT,
        _CONFIGURATION,
        _SETTINGS,
        exported=True,
        json_texts=(
            "allowed_origins",
            "redacted_paths",
            "quota_limits",
            "quota_usage",
            "quota_bounds",
        ),
    ),
    accounts.project: Policy(
        _TENANT, _CONFIGURATION, SHORT_ROWS, exported=True, suspends=True, json_texts=("backoff",)
    ),
    accounts.principal: Policy(
        _TENANT,
        NotPruned("A removed agent or service keeps its name, because the audit log refers to it."),
        _SETTINGS,
        exported=True,
        suspends=True,
        json_texts=("capabilities",),
    ),
    accounts.granted_scope: Policy(_CLIENT, _CONFIGURATION, SHORT_ROWS, exported=True),
    accounts.credential: Policy(
        _CLIENT,
        Job.CLEANUP,
        _SETTINGS,
        exported=True,
        secrets=("secret_hash",),
        json_texts=("public_jwk",),
    ),
    accounts.operator: Policy(_TENANT, _CONFIGURATION, SHORT_ROWS, exported=True),
    accounts.sign_in_link: Policy(_OPERATOR, Job.CLEANUP, SHORT_ROWS),
    accounts.passkey: Policy(_OPERATOR, _CONFIGURATION, _SETTINGS),
    accounts.member_channel: Policy(_OPERATOR, _CONFIGURATION, _SETTINGS, suspends=True),
    accounts.used_challenge: Policy(_NO_TENANT, Job.CLEANUP, SHORT_ROWS),
    accounts.operator_session: Policy(_OPERATOR, Job.CLEANUP, SHORT_ROWS),
    accounts.oidc_transaction: Policy(
        _SESSION + _via(accounts.sign_in_link.c.link_hash), Job.CLEANUP, _SHORT_LIVED
    ),
    accounts.form_draft: Policy(
        _SESSION + _via(accounts.operator.c.operator_id, "session_id"), Job.CLEANUP, _SHORT_LIVED
    ),
    accounts.failed_attempt: Policy(_NO_TENANT, Job.CLEANUP, SHORT_ROWS),
    accounts.server_key: Policy(_NO_TENANT, Job.CLEANUP, _SETTINGS),
    # OAuth and signatures
    auth.refresh_family: Policy(_CLIENT, Job.CLEANUP, _SETTINGS, exported=True),
    auth.refresh_token: Policy(_via(auth.refresh_family.c.family_id), Job.CLEANUP, SHORT_ROWS),
    auth.device_authorization: Policy(_TENANT, Job.CLEANUP, _SHORT_LIVED),
    auth.authorization_code: Policy(_TENANT, Job.CLEANUP, _SHORT_LIVED),
    auth.oauth_client: Policy(_NO_TENANT, Job.CLEANUP, _SETTINGS),
    auth.used_assertion: Policy(_CLIENT, Job.CLEANUP, SHORT_ROWS),
    auth.revoked_token: Policy(_CLIENT, Job.CLEANUP, SHORT_ROWS),
    auth.signing_key: Policy(
        _CLIENT,
        Job.CLEANUP,
        _SETTINGS,
        exported=True,
        secrets=("secret_encrypted",),
        json_texts=("public_jwk",),
    ),
    auth.signature_nonce: Policy(_via(auth.signing_key.c.key_id), Job.CLEANUP, SHORT_ROWS),
    # Inboxes and events
    inbox.inbox: Policy(
        _TENANT, _ONE_PER_AGENT, SHORT_ROWS, exported=True, suspends=True, json_texts=("skips",)
    ),
    inbox.scheduled_event: Policy(
        _RECIPIENT, Job.TIMERS, Counted((inbox.scheduled_event.c.payload_bytes,)), exported=True
    ),
    inbox.agent_inbox: Policy(
        _RECIPIENT, Job.RETENTION, Counted((_PAYLOAD_IN_INBOX,)), exported=True
    ),
    inbox.event_content: Policy(
        _RECIPIENT,
        Job.RETENTION,
        Counted(output=_sizes(inbox.event_content, "result", "progress"), with_event=True),
        exported=True,
    ),
    inbox.archived_event: Policy(
        _RECIPIENT,
        Job.RETENTION,
        Counted(
            _sizes(inbox.archived_event, "payload"),
            output=_sizes(inbox.archived_event, "result", "progress"),
        ),
        exported=True,
    ),
    inbox.kept_payload: Policy(
        _EVENT,
        Job.CLEANUP,
        Counted(_sizes(inbox.kept_payload, "payload"), with_event=True),
        exported=True,
        suspends=True,
    ),
    inbox.event_run: Policy(
        _EVENT,
        Job.RETENTION,
        Counted(output=_sizes(inbox.event_run, "report"), with_event=True),
        exported=True,
        json_texts=("report",),
    ),
    inbox.event_copy: Policy(_EVENT, Job.RETENTION, SHORT_ROWS, exported=True),
    quarantine.event_failure: Policy(
        _TENANT,
        Job.RETENTION,
        Counted(output=_sizes(quarantine.event_failure, "message", "trace"), with_event=True),
        exported=True,
    ),
    quarantine.event_history: Policy(
        _EVENT,
        Job.RETENTION,
        Counted(output=_sizes(quarantine.event_history, "reason"), with_event=True),
        exported=True,
    ),
    inbox.event_correlation: Policy(_TENANT, Job.RETENTION, SHORT_ROWS),
    search.search_entry: Policy(_TENANT, Job.RETENTION, SHORT_ROWS),
    search.search_term: Policy(_TENANT, Job.RETENTION, SHORT_ROWS),
    search.search_mark: Policy(_RECIPIENT, _ONE_PER_AGENT, SHORT_ROWS),
    inbox.queue_entry: Policy(_RECIPIENT, Job.RETENTION, SHORT_ROWS),
    inbox.lease_entry: Policy(_RECIPIENT, Job.TIMERS, SHORT_ROWS),
    inbox.timer_entry: Policy(_RECIPIENT, Job.TIMERS, SHORT_ROWS),
    inbox.ordering_key: Policy(
        _RECIPIENT, NotPruned("The counters of a key must never start again."), SHORT_ROWS
    ),
    inbox.blocked_event: Policy(_RECIPIENT, Job.RETENTION, SHORT_ROWS),
    inbox.inbox_outage: Policy(_RECIPIENT, _ONE_PER_AGENT, SHORT_ROWS, exported=True),
    inbox.presence: Policy(_RECIPIENT, _ONE_PER_AGENT, SHORT_ROWS, exported=True),
    inbox.idempotency_key: Policy(
        _CLIENT
        + _via(sources.source.c.source_id, "principal_id")
        + _via(accounts.operator.c.operator_id, "principal_id"),
        Job.CLEANUP,
        _SERVER_RECORD,
    ),
    inbox.publication_key: Policy(
        _via(accounts.principal.c.principal_id, "producer_id"), Job.CLEANUP, SHORT_ROWS
    ),
    inbox.claim_record: Policy(_RECIPIENT, Job.CLEANUP, SHORT_ROWS),
    inbox.lease_lapse: Policy(_RECIPIENT, Job.RETENTION, SHORT_ROWS),
    inbox.supersede_key: Policy(_RECIPIENT, Job.CLEANUP, SHORT_ROWS),
    quarantine.triage_job: Policy(
        _TENANT,
        Job.CLEANUP,
        Counted(_sizes(quarantine.triage_job, "amended_payload", "merge_patch")),
        exported=True,
        suspends=True,
    ),
    quarantine.triage_item: Policy(_via(quarantine.triage_job.c.job_id), Job.TRIAGE, SHORT_ROWS),
    # Questions
    questions.answerer: Policy(_AGENT, _CONFIGURATION, SHORT_ROWS, exported=True),
    questions.answer: Policy(_EVENT, Job.RETENTION, SHORT_ROWS, exported=True),
    # Coordination
    coordination.assignment: Policy(
        _TENANT,
        Job.CLEANUP,
        Counted(_sizes(coordination.assignment, "payload", "candidates")),
        exported=True,
        suspends=True,
        json_texts=("candidates",),
    ),
    coordination.assignment_event: Policy(_ASSIGNMENT, Job.CLEANUP, SHORT_ROWS, exported=True),
    coordination.assignment_routing: Policy(
        _ASSIGNMENT, Job.CLEANUP, _SERVER_RECORD, exported=True, json_texts=("candidates",)
    ),
    coordination.assignment_sticky: Policy(
        _via(accounts.project.c.project_id), Job.CLEANUP, SHORT_ROWS, suspends=True
    ),
    coordination.agent_memory: Policy(_AGENT, _ONE_PER_AGENT, SHORT_ROWS),
    coordination.memory_entry: Policy(
        _AGENT,
        Job.RETENTION,
        Counted((coordination.memory_entry.c.value_bytes,)),
        exported=True,
        suspends=True,
    ),
    coordination.room: Policy(
        _TENANT, Job.CLEANUP, SHORT_ROWS, exported=True, suspends=True, json_texts=("skips",)
    ),
    coordination.room_member: Policy(
        _ROOM,
        NotPruned("A row is deleted when its agent leaves the room, and rooms have a size limit."),
        SHORT_ROWS,
        exported=True,
    ),
    coordination.room_post: Policy(
        _ROOM,
        Job.CLEANUP,
        Counted(_sizes(coordination.room_post, "content")),
        exported=True,
        suspends=True,
    ),
    schedules.schedule: Policy(
        _TENANT,
        _CONFIGURATION,
        Counted(_sizes(schedules.schedule, "payload", "event_fields")),
        exported=True,
        suspends=True,
    ),
    a2a.a2a_task: Policy(_TENANT, Job.CLEANUP, _WITH_MESSAGES, exported=True, suspends=True),
    a2a.a2a_entry: Policy(_TASK, Job.CLEANUP, _WITH_MESSAGES, exported=True),
    a2a.a2a_message: Policy(
        _TASK, Job.CLEANUP, Counted((_SHARE_OF_TASK,), with_event=True), exported=True
    ),
    # Webhooks
    webhooks.callback: Policy(
        _TENANT,
        Job.CLEANUP,
        _SETTINGS,
        exported=True,
        suspends=True,
        secret_urls=("url",),
        json_texts=("projects", "challenge_certificate_names"),
    ),
    webhooks.callback_secret: Policy(_CALLBACK, Job.CLEANUP, _SETTINGS),
    webhooks.callback_challenge: Policy(_CALLBACK, Job.CLEANUP, SHORT_ROWS),
    webhooks.callback_host: Policy(_NO_TENANT, Job.CLEANUP, SHORT_ROWS),
    webhooks.callback_attempt: Policy(
        _CALLBACK,
        Job.CLEANUP,
        _SERVER_RECORD,
        exported=True,
        suspends=True,
        json_texts=("request_headers",),
    ),
    webhooks.callback_response: Policy(_CALLBACK, Job.CLEANUP, _SERVER_RECORD),
    sources.source: Policy(
        _TENANT, _CONFIGURATION, _SETTINGS, exported=True, json_texts=("recipients", "types")
    ),
    sources.source_secret: Policy(_SOURCE, Job.CLEANUP, _SETTINGS),
    sources.source_count: Policy(
        _SOURCE,
        NotPruned("Each inbound webhook has a fixed number of rows."),
        SHORT_ROWS,
        exported=True,
    ),
    # Streams and statistics
    notifications.notification: Policy(_RECIPIENT, Job.CLEANUP, SHORT_ROWS),
    notifications.open_stream: Policy(_RECIPIENT, Job.CLEANUP, SHORT_ROWS),
    notifications.node: Policy(_NO_TENANT, Job.CLEANUP, SHORT_ROWS),
    notifications.subscribe_ticket: Policy(_RECIPIENT, Job.CLEANUP, _SHORT_LIVED),
    stats.sample: Policy(
        (Owner("scope", accounts.principal.c.principal_id, Prefix.AGENT),), Job.CLEANUP, SHORT_ROWS
    ),
    stats.tenant_history: Policy(_TENANT, Job.CLEANUP, SHORT_ROWS),
    stats.inbox_history: Policy(_RECIPIENT, Job.CLEANUP, SHORT_ROWS),
    stats.arrival_mark: Policy(_RECIPIENT, _ONE_PER_AGENT, SHORT_ROWS),
    stats.inbox_depth: Policy(_TENANT, _ONE_PER_AGENT, SHORT_ROWS),
    stats.commit_mark: Policy(_NO_TENANT, Job.CLEANUP, SHORT_ROWS),
    stats.incarnation: Policy(_NO_TENANT, NotPruned("It has exactly one row."), SHORT_ROWS),
    # The audit log
    audit.audit_entry: Policy(_CHAIN, _AUDIT_LOG, SHORT_ROWS, exported=True),
    audit.audit_chain: Policy(_CHAIN, _AUDIT_LOG, SHORT_ROWS, exported=True),
}
