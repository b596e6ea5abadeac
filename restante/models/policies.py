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
from sqlalchemy.orm import QueryableAttribute

from restante.ids import Prefix
from restante.models.a2a import A2AEntry, A2AMessage, A2ATask
from restante.models.accounts import Client, GrantedScope, Project, Tenant
from restante.models.audit import AuditChain, AuditEntry
from restante.models.auth import (
    AuthorizationCode,
    Credential,
    DeviceAuthorization,
    FailedAttempt,
    Login,
    OAuthClient,
    RefreshToken,
    RevokedToken,
    ServerKey,
    SignatureNonce,
    UsedAssertion,
)
from restante.models.base import Model
from restante.models.bulk import BulkJob, BulkJobItem
from restante.models.callbacks import (
    Callback,
    CallbackAttempt,
    CallbackChallenge,
    CallbackHost,
    CallbackResponse,
    CallbackSecret,
)
from restante.models.coordination import (
    AgentMemory,
    Assignment,
    AssignmentEvent,
    AssignmentRouting,
    AssignmentSticky,
    MemoryEntry,
    Room,
    RoomMember,
    RoomPost,
)
from restante.models.database import CommitMark, DatabaseEpoch
from restante.models.inbox import (
    AgentRefusal,
    ArchivedEvent,
    BlockedEvent,
    ClaimRecord,
    EventContent,
    EventCopy,
    EventCorrelation,
    EventFailure,
    EventHistory,
    EventRun,
    EventStep,
    IdempotencyKey,
    Inbox,
    InboxEvent,
    InboxOutage,
    KeptPayload,
    LeaseEntry,
    LeaseLapse,
    OrderingKey,
    Presence,
    PublicationKey,
    QueueEntry,
    ScheduledEvent,
    SupersedeKey,
    TimerEntry,
)
from restante.models.members import (
    FormDraft,
    Member,
    MemberChannel,
    MemberSession,
    OidcTransaction,
    Passkey,
    SignInLink,
    UsedChallenge,
)
from restante.models.notifications import Node, Notification, OpenStream, SubscribeTicket
from restante.models.outboxes import OutboxReport
from restante.models.questions import Answer, Answerer
from restante.models.schedules import Schedule
from restante.models.sources import Source, SourceCount, SourceSecret
from restante.models.stats import ArrivalMark, InboxHistory, InboxProgress, Sample, TenantHistory


class PrunedBy(StrEnum):
    """A background job that deletes rows. The value is its name in `restante maintain`."""

    CLEANUP = "cleanup"
    RETENTION = "retention"
    TIMERS = "timers"
    BULK_JOBS = "bulk_jobs"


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
    pruning: PrunedBy | NotPruned
    suspends: bool = False


def _via(parent: QueryableAttribute[Any], column: str | None = None) -> tuple[Owner, ...]:
    return (Owner(column or parent.key, parent.table.c[parent.key]),)


_NO_TENANT: tuple[Owner, ...] = ()
_TENANT = _via(Tenant.tenant_id)
_CHAIN = _via(Tenant.tenant_id, "chain_id")
_CLIENT = _via(Client.principal_id)
_AGENT = _via(Client.principal_id, "agent_id")
_RECIPIENT = _via(Client.principal_id, "recipient_id")
_MEMBER = _via(Member.member_id)
_SESSION = _via(MemberSession.session_id)
_ASSIGNMENT = _via(Assignment.assignment_id)
_ROOM = _via(Room.room_id)
_TASK = _via(A2ATask.task_id)
_CALLBACK = _via(Callback.callback_id)
_SOURCE = _via(Source.source_id)
_EVENT = _via(ScheduledEvent.event_id) + _via(InboxEvent.event_id) + _via(ArchivedEvent.event_id)

_CONFIGURATION = NotPruned("It holds configuration, which grows only when somebody adds to it.")
_ONE_PER_AGENT = NotPruned("It has at most one row for each agent.")
_AUDIT_LOG = NotPruned("The audit log is a hash chain, and deleting an entry would break it.")


_BY_MODEL: Mapping[type[Model], Policy] = {
    # Accounts
    Tenant: Policy(_NO_TENANT, _CONFIGURATION),
    Client: Policy(
        _TENANT,
        NotPruned("A removed agent or service keeps its name, because the audit log refers to it."),
        suspends=True,
    ),
    GrantedScope: Policy(_CLIENT, _CONFIGURATION),
    Credential: Policy(_CLIENT, PrunedBy.CLEANUP),
    Member: Policy(_TENANT, _CONFIGURATION),
    SignInLink: Policy(_MEMBER, PrunedBy.CLEANUP),
    Passkey: Policy(_MEMBER, _CONFIGURATION),
    MemberChannel: Policy(_MEMBER, _CONFIGURATION, suspends=True),
    UsedChallenge: Policy(_NO_TENANT, PrunedBy.CLEANUP),
    MemberSession: Policy(_MEMBER, PrunedBy.CLEANUP),
    OidcTransaction: Policy(_SESSION + _via(SignInLink.link_hash), PrunedBy.CLEANUP),
    FormDraft: Policy(_SESSION + _via(Member.member_id, "session_id"), PrunedBy.CLEANUP),
    FailedAttempt: Policy(_NO_TENANT, PrunedBy.CLEANUP),
    ServerKey: Policy(_NO_TENANT, PrunedBy.CLEANUP),
    # OAuth and signatures
    Login: Policy(_CLIENT, PrunedBy.CLEANUP),
    RefreshToken: Policy(_via(Login.family_id), PrunedBy.CLEANUP),
    DeviceAuthorization: Policy(_TENANT, PrunedBy.CLEANUP),
    AuthorizationCode: Policy(_TENANT, PrunedBy.CLEANUP),
    OAuthClient: Policy(_NO_TENANT, PrunedBy.CLEANUP),
    UsedAssertion: Policy(_CLIENT, PrunedBy.CLEANUP),
    RevokedToken: Policy(_CLIENT, PrunedBy.CLEANUP),
    SignatureNonce: Policy(_NO_TENANT, PrunedBy.CLEANUP),
    # Inboxes and events
    Inbox: Policy(_TENANT, _ONE_PER_AGENT, suspends=True),
    ScheduledEvent: Policy(_RECIPIENT, PrunedBy.TIMERS),
    InboxEvent: Policy(_RECIPIENT, PrunedBy.RETENTION),
    EventContent: Policy(_RECIPIENT, PrunedBy.RETENTION),
    ArchivedEvent: Policy(_RECIPIENT, PrunedBy.RETENTION),
    KeptPayload: Policy(_EVENT, PrunedBy.CLEANUP, suspends=True),
    EventRun: Policy(_EVENT, PrunedBy.RETENTION),
    EventStep: Policy(_EVENT, PrunedBy.RETENTION),
    EventCopy: Policy(_EVENT, PrunedBy.RETENTION),
    EventFailure: Policy(_TENANT, PrunedBy.RETENTION),
    EventHistory: Policy(_EVENT, PrunedBy.RETENTION),
    EventCorrelation: Policy(_TENANT, PrunedBy.RETENTION),
    QueueEntry: Policy(_RECIPIENT, PrunedBy.RETENTION),
    LeaseEntry: Policy(_RECIPIENT, PrunedBy.TIMERS),
    TimerEntry: Policy(_RECIPIENT, PrunedBy.TIMERS),
    OrderingKey: Policy(_RECIPIENT, NotPruned("The counters of a key must never start again.")),
    BlockedEvent: Policy(_RECIPIENT, PrunedBy.RETENTION),
    InboxOutage: Policy(_RECIPIENT, _ONE_PER_AGENT),
    AgentRefusal: Policy(_RECIPIENT, _ONE_PER_AGENT),
    Presence: Policy(_RECIPIENT, _ONE_PER_AGENT),
    IdempotencyKey: Policy(
        _CLIENT + _via(Source.source_id, "principal_id") + _via(Member.member_id, "principal_id"),
        PrunedBy.CLEANUP,
    ),
    PublicationKey: Policy(_via(Client.principal_id, "producer_id"), PrunedBy.CLEANUP),
    OutboxReport: Policy(_CLIENT, PrunedBy.CLEANUP),
    ClaimRecord: Policy(_RECIPIENT, PrunedBy.CLEANUP),
    LeaseLapse: Policy(_RECIPIENT, PrunedBy.RETENTION),
    SupersedeKey: Policy(_RECIPIENT, PrunedBy.CLEANUP),
    BulkJob: Policy(_TENANT, PrunedBy.CLEANUP, suspends=True),
    BulkJobItem: Policy(_via(BulkJob.job_id), PrunedBy.BULK_JOBS),
    # Questions
    Answerer: Policy(_AGENT, _CONFIGURATION),
    Answer: Policy(_EVENT, PrunedBy.RETENTION),
    # Coordination
    Assignment: Policy(_TENANT, PrunedBy.CLEANUP, suspends=True),
    AssignmentEvent: Policy(_ASSIGNMENT, PrunedBy.CLEANUP),
    AssignmentRouting: Policy(_ASSIGNMENT, PrunedBy.CLEANUP),
    AssignmentSticky: Policy(_via(Project.project_id), PrunedBy.CLEANUP, suspends=True),
    AgentMemory: Policy(_AGENT, _ONE_PER_AGENT),
    MemoryEntry: Policy(_AGENT, PrunedBy.RETENTION, suspends=True),
    Room: Policy(_TENANT, PrunedBy.CLEANUP, suspends=True),
    RoomMember: Policy(
        _ROOM,
        NotPruned("A row is deleted when its agent leaves the room, and rooms have a size limit."),
    ),
    RoomPost: Policy(_ROOM, PrunedBy.CLEANUP, suspends=True),
    Schedule: Policy(_TENANT, _CONFIGURATION, suspends=True),
    A2ATask: Policy(_TENANT, PrunedBy.CLEANUP, suspends=True),
    A2AEntry: Policy(_TASK, PrunedBy.CLEANUP),
    A2AMessage: Policy(_TASK, PrunedBy.CLEANUP),
    # Webhooks
    Callback: Policy(_TENANT, PrunedBy.CLEANUP, suspends=True),
    CallbackSecret: Policy(_CALLBACK, PrunedBy.CLEANUP),
    CallbackChallenge: Policy(_CALLBACK, PrunedBy.CLEANUP),
    CallbackHost: Policy(_NO_TENANT, PrunedBy.CLEANUP),
    CallbackAttempt: Policy(_CALLBACK, PrunedBy.CLEANUP, suspends=True),
    CallbackResponse: Policy(_CALLBACK, PrunedBy.CLEANUP),
    Source: Policy(_TENANT, _CONFIGURATION),
    SourceSecret: Policy(_SOURCE, PrunedBy.CLEANUP),
    SourceCount: Policy(_SOURCE, NotPruned("Each source has a fixed number of rows.")),
    # Streams and statistics
    Notification: Policy(_RECIPIENT, PrunedBy.CLEANUP),
    OpenStream: Policy(_RECIPIENT, PrunedBy.CLEANUP),
    Node: Policy(_NO_TENANT, PrunedBy.CLEANUP),
    SubscribeTicket: Policy(_RECIPIENT, PrunedBy.CLEANUP),
    Sample: Policy(
        (Owner("scope", Client.__table__.c.principal_id, Prefix.AGENT),), PrunedBy.CLEANUP
    ),
    TenantHistory: Policy(_TENANT, PrunedBy.CLEANUP),
    InboxHistory: Policy(_RECIPIENT, PrunedBy.CLEANUP),
    InboxProgress: Policy(_RECIPIENT, _ONE_PER_AGENT),
    ArrivalMark: Policy(_RECIPIENT, _ONE_PER_AGENT),
    CommitMark: Policy(_NO_TENANT, PrunedBy.CLEANUP),
    DatabaseEpoch: Policy(_NO_TENANT, NotPruned("It has exactly one row.")),
    # A tenant is deleted in this order, and rooms, schedules and sources refer to their project.
    Project: Policy(_TENANT, _CONFIGURATION, suspends=True),
    # The audit log
    AuditEntry: Policy(_CHAIN, _AUDIT_LOG),
    AuditChain: Policy(_CHAIN, _AUDIT_LOG),
}
POLICIES: Mapping[Table, Policy] = {model.__table__: policy for model, policy in _BY_MODEL.items()}
