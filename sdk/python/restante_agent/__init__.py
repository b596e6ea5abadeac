"""The Python SDK for Restante: an API client and a worker for an agent's inbox.

Start with `Client` and `Agent`. Responses and less common arguments are in `restante_agent.types`,
and all exceptions are in `restante_agent.errors`.
"""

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
    ConfigurationError,
    CursorGone,
    InboxFull,
    NotFound,
    RateLimited,
    RestanteError,
    StaleClaim,
    Unreachable,
    VersionConflict,
)
from restante_agent.version import __version__

if TYPE_CHECKING:
    from restante_agent._internal.handler_context import caused_by
    from restante_agent.client import AsyncClient, Client
    from restante_agent.job.delivery import Delivery, current_delivery
    from restante_agent.memory import MemoryView, catch_up, catch_up_async
    from restante_agent.reader import Reader
    from restante_agent.types import Answer, Event, Publication
    from restante_agent.types.outcomes import Ack, AttemptFailed, Outage, Reject, Release, Turn
    from restante_agent.untrusted import render_untrusted
    from restante_agent.worker.agent import Agent, AsyncAgent

else:
    # The same modules, with the slowest to import last.
    _LAZY_MODULES = (
        "types",
        "types.outcomes",
        "_internal.handler_context",
        "untrusted",
        "client",
        "memory",
        "reader",
        "job.delivery",
        "worker.agent",
    )
    _OTHER_MODULES = ("errors", "types", "outbox", "callbacks", "testing")
    _SYNONYMS = {
        "Worker": "Agent",
        "Nack": "Release",
        "Retry": "Release or AttemptFailed",
    }

    def __getattr__(name: str) -> object:
        """Import a public name on first use, so that short commands start quickly (PEP 562)."""
        if name in _OTHER_MODULES:
            return import_module(f"{__name__}.{name}")
        if name in __all__:
            return globals().setdefault(name, getattr(_find_module(name, _LAZY_MODULES), name))
        # An import would drop the message of an AttributeError.
        if name in _SYNONYMS:
            raise ImportError(f"restante_agent has no {name}. Use {_SYNONYMS[name]}.")
        is_guess = name[:1].isupper() or name.startswith(("enqueue", "make_"))
        if is_guess and (module := _find_module(name, _OTHER_MODULES)):
            raise ImportError(f"Import {name} from {module.__name__}.")
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")

    def _find_module(name: str, candidates: tuple[str, ...]) -> object:
        modules = (import_module(f"{__name__}.{candidate}") for candidate in candidates)
        return next((m for m in modules if name in getattr(m, "__all__", vars(m))), None)

    def __dir__() -> list[str]:
        return sorted({*globals(), *__all__})


install_log_filter()

__all__ = [
    "Ack",
    "Agent",
    "Answer",
    "ApiError",
    "AskFailed",
    "AskTimedOut",
    "AsyncAgent",
    "AsyncClient",
    "AttemptFailed",
    "Client",
    "ConfigurationError",
    "CursorGone",
    "Delivery",
    "Event",
    "InboxFull",
    "MemoryView",
    "NotFound",
    "Outage",
    "Publication",
    "RateLimited",
    "Reader",
    "Reject",
    "Release",
    "RestanteError",
    "StaleClaim",
    "Turn",
    "Unreachable",
    "VersionConflict",
    "__version__",
    "catch_up",
    "catch_up_async",
    "caused_by",
    "current_delivery",
    "render_untrusted",
]
