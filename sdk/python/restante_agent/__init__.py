"""The Python SDK for Restante: an API client and a worker for an agent's inbox."""

from __future__ import annotations

from restante_agent import _safe_path  # noqa: F401 - must run before any library is imported

# isort: split
from importlib import import_module
from typing import TYPE_CHECKING

from restante_agent._internal.logs import install_log_filter
from restante_agent.errors import (
    ApiError,
    AskFailed,
    AskTimedOut,
    BadRequest,
    ConfigurationError,
    Conflict,
    CursorGone,
    EventFinal,
    Forbidden,
    IdempotencyInFlight,
    IdempotencyKeyReused,
    InboxFull,
    InsufficientScope,
    IntermediaryError,
    InvalidClient,
    InvalidScope,
    LoginBusy,
    LoginDenied,
    LoginExpired,
    NotFound,
    OAuthError,
    OutcomeUnknown,
    Overloaded,
    PayloadTooLarge,
    Problem,
    RateLimited,
    RecipientRefused,
    RestanteError,
    RevisionGone,
    ScheduleExists,
    ServerError,
    StaleClaim,
    TimedOut,
    TurnConflict,
    Unauthenticated,
    UnexpectedResponse,
    Unreachable,
    ValidationFailed,
    VersionConflict,
)
from restante_agent.version import __version__

if TYPE_CHECKING:
    from restante_agent._internal.handler_context import caused_by
    from restante_agent._internal.http import NO_RETRY, RetryPolicy, SigningKey
    from restante_agent.auth.store import SavedLogin, find_login
    from restante_agent.client import AsyncClient, Client
    from restante_agent.errors import Stopped
    from restante_agent.memory import MemoryView, catch_up, catch_up_async
    from restante_agent.reader import Reader
    from restante_agent.types.assignments import Assignment
    from restante_agent.types.callbacks import Callback, RemovedCallback
    from restante_agent.types.claims import (
        ActiveClaims,
        Answer,
        Claim,
        ClaimedEvent,
        Renew,
        RunReport,
        Settlement,
        SettleResult,
        StopReason,
        Summary,
        TurnResult,
    )
    from restante_agent.types.inbox import (
        AnsweredBy,
        CommitResult,
        DeliveryReport,
        Event,
        EventDetail,
        EventStatus,
        Page,
        ScheduleOccurrence,
        State,
        Stats,
    )
    from restante_agent.types.memory import MemoryChanges, MemoryEntry, MemoryWrite
    from restante_agent.types.outcomes import (
        Ack,
        Ask,
        AttemptFailed,
        FailureOutcome,
        Outage,
        Reject,
        Release,
        Turn,
    )
    from restante_agent.types.publishing import (
        DirectoryEntry,
        Publication,
        PublishedEvent,
        PublishResult,
        Receipt,
    )
    from restante_agent.types.rooms import Post, PostPage, Room
    from restante_agent.types.schedules import CreatedSchedule, DeletedSchedule, Schedule
    from restante_agent.types.stream import (
        Frame,
        Heartbeat,
        InboxUpdated,
        Ready,
        Reconnect,
        Revoked,
        UnknownFrame,
    )
    from restante_agent.untrusted import render_untrusted
    from restante_agent.worker.agent import Agent, AsyncAgent
    from restante_agent.worker.delivery import Delivery

else:
    # The same modules, with the slowest to import last.
    _LAZY_MODULES = (
        "types.assignments",
        "types.inbox",
        "types.claims",
        "types.memory",
        "types.publishing",
        "types.rooms",
        "types.schedules",
        "types.stream",
        "types.outcomes",
        "types.callbacks",
        "_internal.handler_context",
        "_internal.http",
        "untrusted",
        "auth.store",
        "client",
        "memory",
        "worker.delivery",
        "worker.state",
        "reader",
        "worker.agent",
    )

    _RETRY_REMEDY = (
        "To retry an event later, use Release(delay_seconds=60). To count the attempt as failed,"
        " use AttemptFailed(code, message, delay_seconds=60)."
    )
    _IMPORT_REMEDIES = {
        "Retry": _RETRY_REMEDY,
        "Nack": _RETRY_REMEDY,
        "Worker": "Use Agent.",
        "enqueue": "Import it from restante_agent.outbox.",
        "enqueue_async": "Import it from restante_agent.outbox.",
        "Receiver": "Import it from restante_agent.webhook.",
        "VerificationError": "Import it from restante_agent.webhook.",
        "make_key_fetcher": "Import it from restante_agent.webhook.",
        "AsgiReceiver": "Import it from restante_agent.webhook_adapters.",
        "handle_flask_request": "Import it from restante_agent.webhook_adapters.",
    }

    def __getattr__(name: str) -> object:
        """Import a public name on first use, so that short commands start quickly (PEP 562)."""
        if name in __all__:
            for module_name in _LAZY_MODULES:
                module = import_module(f"{__name__}.{module_name}")
                if hasattr(module, name):
                    return globals().setdefault(name, getattr(module, name))
        if name in _IMPORT_REMEDIES:  # An import would drop the message of an AttributeError.
            raise ImportError(f"restante_agent has no {name}. {_IMPORT_REMEDIES[name]}")
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")

    def __dir__() -> list[str]:
        return sorted({*globals(), *__all__})


install_log_filter()

__all__ = [
    "NO_RETRY",
    "Ack",
    "ActiveClaims",
    "Agent",
    "Answer",
    "AnsweredBy",
    "ApiError",
    "Ask",
    "AskFailed",
    "AskTimedOut",
    "Assignment",
    "AsyncAgent",
    "AsyncClient",
    "AttemptFailed",
    "BadRequest",
    "Callback",
    "Claim",
    "ClaimedEvent",
    "Client",
    "CommitResult",
    "ConfigurationError",
    "Conflict",
    "CreatedSchedule",
    "CursorGone",
    "DeletedSchedule",
    "Delivery",
    "DeliveryReport",
    "DirectoryEntry",
    "Event",
    "EventDetail",
    "EventFinal",
    "EventStatus",
    "FailureOutcome",
    "Forbidden",
    "Frame",
    "Heartbeat",
    "IdempotencyInFlight",
    "IdempotencyKeyReused",
    "InboxFull",
    "InboxUpdated",
    "InsufficientScope",
    "IntermediaryError",
    "InvalidClient",
    "InvalidScope",
    "LoginBusy",
    "LoginDenied",
    "LoginExpired",
    "MemoryChanges",
    "MemoryEntry",
    "MemoryView",
    "MemoryWrite",
    "NotFound",
    "OAuthError",
    "Outage",
    "OutcomeUnknown",
    "Overloaded",
    "Page",
    "PayloadTooLarge",
    "Post",
    "PostPage",
    "Problem",
    "Publication",
    "PublishResult",
    "PublishedEvent",
    "RateLimited",
    "Reader",
    "Ready",
    "Receipt",
    "RecipientRefused",
    "Reconnect",
    "Reject",
    "Release",
    "RemovedCallback",
    "Renew",
    "RestanteError",
    "RetryPolicy",
    "RevisionGone",
    "Revoked",
    "Room",
    "RunReport",
    "SavedLogin",
    "Schedule",
    "ScheduleExists",
    "ScheduleOccurrence",
    "ServerError",
    "SettleResult",
    "Settlement",
    "SigningKey",
    "StaleClaim",
    "State",
    "Stats",
    "StopReason",
    "Stopped",
    "Summary",
    "TimedOut",
    "Turn",
    "TurnConflict",
    "TurnResult",
    "Unauthenticated",
    "UnexpectedResponse",
    "UnknownFrame",
    "Unreachable",
    "ValidationFailed",
    "VersionConflict",
    "__version__",
    "catch_up",
    "catch_up_async",
    "caused_by",
    "find_login",
    "render_untrusted",
]
