"""Build the `EngineContext` from the settings.

The web server, `restante maintain` and all other commands use this one builder, so an operation
has the same limits and side effects wherever it runs.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from datetime import timedelta
from typing import Any

from restante.a2a.progress import cancel_idle_tasks, update_tasks
from restante.auth.oauth.device_approval import UserCodes
from restante.cache import LRUCache
from restante.context import EngineContext, KeySchedule, Limits
from restante.coordination.rerouting import update_assignments
from restante.crypto import derive_key
from restante.inbox.leasing.in_flight import InFlightEstimator
from restante.inbox.state.capacity import MAX_CACHED_COUNTS
from restante_server.config import Settings

FOLLOWERS = (update_assignments, update_tasks)
"""The features that follow the state of their events."""


def build_engine_context(
    settings: Settings,
    *,
    on_notify: Callable[[Sequence[Any]], None] | None = None,
    on_metrics: Callable[[Sequence[Any]], None] | None = None,
) -> EngineContext:
    """Return the context for the engine operations of one process.

    Args:
        settings: The server's settings.
        on_notify: Delivers notifications directly. Without it, the servers read them from the
            notification table.
        on_metrics: Receives the measurements of committed transactions.
    """
    return EngineContext(
        limits=limits_from_settings(settings),
        session_timeouts=settings.timeouts,
        has_identity_provider=bool(settings.oidc_issuer),
        page_token_keys=[derive_key(key, "page tokens") for key in settings.secret_keys],
        user_codes=UserCodes(settings.secret_keys),
        key_schedule=KeySchedule(settings.secret_keys, timedelta(days=settings.key_rotation_days)),
        in_flight=InFlightEstimator(),
        pending_counts=LRUCache(MAX_CACHED_COUNTS),
        on_notify=on_notify,
        followers=FOLLOWERS,
        on_removal=cancel_idle_tasks,
        on_metrics=on_metrics,
    )


def limits_from_settings(settings: Settings) -> Limits:
    """Return the inbox limits that the settings specify."""
    return Limits(
        lease_seconds=settings.lease_seconds,
        max_attempts=settings.max_attempts,
        max_releases=settings.max_releases,
        max_pending=settings.max_pending,
        max_delay_days=settings.max_delay_days,
        max_in_flight=settings.max_in_flight,
        max_payload_bytes=settings.payload_limit_bytes,
        retention_seconds=settings.retention_days * 86_400,
        archive_seconds=settings.archive_days * 86_400,
        retention_keeps_unsettled=settings.retention_unsettled == "keep",
    )
