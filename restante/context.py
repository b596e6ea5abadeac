"""The limits, caches and listeners that engine operations reach through their session.

The engine reads no settings and no global state. The server builds one `EngineContext` per process
and passes it to `Database`, which attaches it to every session. Operations call `context(session)`.
Caches and listeners are declared as protocols here, so that this module imports no higher layer.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Hashable, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any, Protocol

from sqlalchemy.orm import Session

MAX_CLAIM_SECONDS = 86_400
"""The longest time for which an event can stay claimed, including renewals."""

PAGE_BYTES = 4 * 1024 * 1024
"""The payload bytes after which a page or a claim ends. It always holds at least one event."""

PROGRESS_BYTES = 4 * 1024
"""The maximum size of the progress that a renewal reports."""

MAX_STEPS = 1_000
"""The maximum number of steps that an event can save."""

MAX_FAILURE_RECORDS = 5_000
"""The maximum number of times that an event can save failed calls of its steps."""

MAX_STEP_BYTES = 8 * 1024 * 1024
"""The size of an event's step results, questions and answers together. Only an answer can exceed it."""

PAGE_EXAMINED = 2_000
"""The number of events that one page scans at most, whether or not they match its filter."""

_PROCESS_KEY = os.urandom(32)


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """The limits and defaults of an installation. docs/reference/settings.md describes each of them."""

    lease_seconds: int = 60
    max_attempts: int = 5
    max_releases: int = 100
    max_pending: int = 100_000
    max_delay_days: float = 366
    max_in_flight: int = 1_000
    max_payload_bytes: int = 256 * 1024
    retention_seconds: float = 30 * 86_400
    retention_keeps_unsettled: bool = False
    archive_seconds: float = 365 * 86_400


@dataclass(frozen=True, slots=True)
class SessionTimeouts:
    """How long a member's console session lasts.

    Attributes:
        idle: The time without activity after which it expires.
        lifetime: The time after sign-in at which it expires in any case.
        sudo: How long sudo mode lasts after the member has authenticated.
    """

    idle: timedelta = timedelta(minutes=30)
    lifetime: timedelta = timedelta(hours=12)
    sudo: timedelta = timedelta(minutes=10)


@dataclass(frozen=True, slots=True)
class KeySchedule:
    """How often the server keys rotate, and the secret keys that encrypt new ones."""

    secret_keys: Sequence[str] = field(repr=False)
    every: timedelta


class InFlightEstimates(Protocol):
    """Estimates of how many events each agent holds, which let most claims skip the count."""

    def try_reserve(self, recipient_id: bytes, count: int) -> int | None:
        """Add `count` to the estimate. Return the limit that it is far below, or None to count."""

    def subtract(self, recipient_id: bytes, count: int) -> None:
        """Lower the estimate by the number of events that were completed."""

    def record(self, recipient_id: bytes, in_flight: int, limit: int) -> None:
        """Replace the estimate with an exact count."""


class PendingCounts(Protocol):
    """Recent counts of an inbox's events, which let most publishes skip the count."""

    def get(self, key: Hashable) -> tuple[int, datetime] | None:
        """Return how many events had left the inbox and when that count expires, or None."""

    def put(self, key: Hashable, value: tuple[int, datetime]) -> None:
        """Store a count and its expiry."""


class AuditRepeats(Protocol):
    """Counts of recent audit entries, by which repeated ones are summarized."""

    def is_repeat(self, entry: Any) -> bool:
        """Return whether an entry belongs in a summary instead of the log."""

    def count(self, entry: Any, *, written: bool) -> None:
        """Count an entry that was written or held back."""


class UserCodeHasher(Protocol):
    """Generates and hashes the user codes of the OAuth device flow."""

    def make(self) -> str:
        """Return a new code."""

    def hashed(self, code: str) -> bytes:
        """Return the hash to store for a new code."""

    def hashes(self, code: str) -> list[bytes]:
        """Return the hashes under which a code may be stored, one for each secret key."""


@dataclass(slots=True, kw_only=True)
class EngineContext:
    """Everything that engine operations need besides the database. All fields are optional.

    Attributes:
        limits: The installation's limits.
        session_timeouts: How long console sessions last.
        has_identity_provider: Whether members must sign in through an identity provider.
        page_token_keys: The keys that sign page tokens, newest first. By default, tokens are valid
            only in this process.
        key_schedule: When server keys rotate. Without it, they never do.
        user_codes: Required only by the device flow.
        in_flight: Without it, every claim counts the agent's events in flight.
        pending_counts: The latest counts of unsettled events, with the time of each.
        audit_repeats: Without it, every audit entry is written.
        on_notify: Called after a commit with the notifications that it wrote.
        followers: Called with the `transitions.Change`s of the events of assignments and
            A2A tasks, in the transaction that makes them.
        on_removal: Ends a batch of a removed agent's A2A tasks once it has no events left. It takes
            the ids of the tenant and the agent and a limit, and returns whether it found any.
        on_metrics: Called after a commit with the measurements that it recorded.
        clock_offset: Added to the database's clock, so that tests can advance time.

    """

    limits: Limits = Limits()
    session_timeouts: SessionTimeouts = SessionTimeouts()
    has_identity_provider: bool = False
    page_token_keys: Sequence[bytes] = field(default=(_PROCESS_KEY,), repr=False)
    key_schedule: KeySchedule | None = None
    user_codes: UserCodeHasher | None = None
    in_flight: InFlightEstimates | None = None
    pending_counts: PendingCounts | None = None
    audit_repeats: AuditRepeats | None = None
    on_notify: Callable[[Sequence[Any]], None] | None = None
    followers: Sequence[Callable[[Session, Sequence[Any]], None]] = ()
    on_removal: Callable[[Session, bytes, bytes, int], bool] | None = None
    on_metrics: Callable[[Sequence[Any]], None] | None = None
    clock_offset: timedelta = timedelta(0)


_DEFAULT = EngineContext()


def context(session: Session) -> EngineContext:
    """Return the context attached to the session, or the defaults if it has none."""
    attached: EngineContext = session.info.get(EngineContext, _DEFAULT)
    return attached
