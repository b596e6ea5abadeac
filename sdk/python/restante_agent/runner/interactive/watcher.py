"""Waiting until an inbox has events that justify a wake, without claiming or reading them.

The pauses between wakes grow while the agent claims nothing. They survive restarts.
"""

from __future__ import annotations

import json
import math
import secrets
import time
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import asdict, dataclass, fields, replace
from pathlib import Path
from random import Random

import anyio

from restante_agent._internal import clock
from restante_agent._internal.files import FileLock, read_private, write_private
from restante_agent.client import AsyncApi
from restante_agent.errors import TRANSIENT_ERRORS, IntermediaryError, get_retry_after
from restante_agent.types import Stats
from restante_agent.worker.state import AsyncCondition, WorkerState
from restante_agent.worker.stream import NotificationListener

POLL_SECONDS = 2.0
"""The time between counts while the notification stream is down."""
STREAMING_POLL_SECONDS = 30.0
"""The time between counts while it is up. This covers a connection that died silently."""
MIN_GAP_SECONDS = 0.1
QUIET_SECONDS = 5.0
"""An agent that has held no lease for this long has stopped working through its inbox."""
STALLED_SECONDS = 600.0
"""So has an agent that has claimed nothing for this long, even if it holds a lease."""
_READ_SECONDS = 10.0
_FAILURES_BEFORE_REPORT = 60


def is_from_gate(error: BaseException) -> bool:
    """Return whether an intermediary responded as an access gate does if it wants a login."""
    return isinstance(error, IntermediaryError) and error.status < 404


class WakeWatcher:
    """Decides when to wake one agent. On a machine, only the agent's newest watcher is active.

    Args:
        client: A client with the `read` scope.
        directory: The agent's state directory.
        projects: Count only the events of these projects. Empty means all.
        on_outage: Called once for each outage that outlasts 60 requests.
        wall: Replaces the wall clock in tests.

    """

    def __init__(
        self,
        client: AsyncApi,
        directory: Path,
        *,
        projects: Sequence[str] = (),
        on_outage: Callable[[Exception], None] = lambda _: None,
        wall: Callable[[], float] = time.time,
    ) -> None:
        self._client = client.with_options(max_retries=0, timeout=_READ_SECONDS)
        self._directory, self._projects, self._on_outage = directory, projects, on_outage
        self._pauses = WakePauses(directory / "wake.json", wall)
        self._lock, self._owner_file = FileLock(directory / "wake.lock"), directory / "wake.owner"
        self._id = secrets.token_hex(16).encode()
        self._state = WorkerState(
            clock=clock.SystemClock(),
            random=Random(),  # noqa: S311 - used only for jitter
            changed=AsyncCondition(),
        )
        self._stream = NotificationListener(self._client, self._state, on_update=self._on_ring)
        self._has_rung = False
        self._previous: tuple[int, int] | None = None  # The head and the claimable count.
        self._has_new_events = True
        self._claimed_at = self._busy_at = -math.inf

    async def take_over(self) -> None:
        """Replace the agent's previous watcher. Call this first."""
        self._directory.mkdir(parents=True, exist_ok=True, mode=0o700)
        async with self._locked():
            write_private(self._owner_file, self._id)

    def is_replaced(self) -> bool:
        """Return whether a newer watcher has taken over. `wait` then never returns."""
        return read_private(self._owner_file) != self._id

    async def listen(self) -> None:
        """Keep the notification stream open until cancelled. Without it, `wait` polls."""
        async with anyio.create_task_group() as group:
            group.start_soon(self._stream.run)
            group.start_soon(self._stream.watch_silence)
            steps = clock.count_steps()
            while True:
                await anyio.sleep(clock.SLICE_SECONDS)
                clock.elapsed_seconds()
                if steps != (steps := clock.count_steps()):  # A suspend usually kills the stream.
                    self._stream.abort()

    async def wait(self) -> int:
        """Wait until a wake is due, start the next pause, and return the number of claimable events.

        Raises:
            RestanteError: The server rejects the credentials or the request. Connection errors are retried.
            IntermediaryError: An access gate responds, and the server has never been reached.
            OSError: The state directory cannot be written.

        """
        failures = 0
        while True:
            self._has_rung = False
            gap_seconds = MIN_GAP_SECONDS
            try:
                if claimable := await self.check():
                    return claimable
                failures = 0
            except TRANSIENT_ERRORS as error:
                if self._previous is None and is_from_gate(error):
                    raise
                if (failures := failures + 1) == _FAILURES_BEFORE_REPORT:
                    self._on_outage(error)
                self._has_rung = True
                gap_seconds = max(POLL_SECONDS / 2, get_retry_after(error) or 0.0)
            await clock.sleep_async(gap_seconds)
            await self._sleep()

    async def check(self) -> int:
        """Do one round of `wait`. Return 0 if no wake is due, and raise errors of server downtime too."""
        # Statistics are the only counts that do not depend on a cursor.
        stats = await self._client.inbox.stats(last_claim=True)
        claimed_at = stats.last_claimed_at.timestamp() if stats.last_claimed_at else 0.0
        claimable = stats.claimable
        if self._projects and (claimable or self._previous is None):  # Report a wrong name at once.
            claimable = (await self._client.inbox.stats(projects=self._projects)).claimable
        async with self._locked():
            if self.is_replaced():
                return 0
            self._pauses.reset_if_claimed(claimed_at)
            if self._is_working(stats, claimable) or not claimable or self._pauses.seconds_left():
                return 0
        # An answer's report is claimable for a moment even if a waiting `ask` takes it.
        await anyio.sleep(MIN_GAP_SECONDS)
        state = await self._client.inbox.state(limit=1)
        if state.claimable == 0:  # The statistics also count the events of a paused agent.
            return 0
        async with self._locked():
            if self.is_replaced():
                return 0
            self._pauses.record_wake(claimed_at)
        self._has_new_events = False
        return claimable

    def _is_working(self, stats: Stats, claimable: int) -> bool:
        """Return whether the agent is still claiming the events of this watcher's last wake."""
        now = clock.elapsed_seconds()
        head, count = self._previous or (stats.head, claimable)
        self._previous = stats.head, claimable
        if claimable < count:
            self._claimed_at = self._busy_at = now
        elif stats.claimed and now < self._claimed_at + STALLED_SECONDS:
            self._busy_at = now
        if self._pauses.pause_seconds:
            return False
        if stats.head > head or claimable > count:
            self._has_new_events = True
        return not self._has_new_events and now < self._busy_at + QUIET_SECONDS

    async def _sleep(self) -> None:
        """Sleep until a notification arrives, the stream opens or closes, or the next count is due."""
        schedule = self._state.schedule
        was_streaming = schedule.is_streaming
        seconds = (
            STREAMING_POLL_SECONDS if was_streaming and schedule.trusts_stream else POLL_SECONDS
        )
        if self._previous is not None and self._previous[1]:
            # Claims send no notification. Look for them, less often as the pause grows.
            seconds = min(seconds, max(1.0, self._pauses.pause_seconds / FIRST_PAUSE_SECONDS))
        await self._state.sleep(
            seconds, unless=lambda: self._has_rung or schedule.is_streaming != was_streaming
        )

    async def _on_ring(self) -> None:
        self._has_rung = True
        self._state.changed.notify_all()

    @asynccontextmanager
    async def _locked(self) -> AsyncIterator[None]:
        while not self._lock.try_acquire():  # noqa: ASYNC110 - another process holds it
            await anyio.sleep(0.01)
        try:
            yield
        finally:
            self._lock.release()


FIRST_PAUSE_SECONDS = 30.0
MAX_PAUSE_SECONDS = 3600.0


@dataclass(frozen=True, slots=True)
class _LastWake:
    """The latest wake that no claim has followed, and the server's time of the claim before it."""

    unix_time: float
    pause_seconds: float
    claimed_at: float


class WakePauses:
    """The pause of one agent, saved in `path`. `wall` returns the Unix time.

    `claimed_at` is the server's Unix time of the agent's last claim, or 0 if there is none. Methods
    raise OSError if the file cannot be written.
    """

    def __init__(self, path: Path, wall: Callable[[], float]) -> None:
        self._path, self._wall = path, wall

    @property
    def pause_seconds(self) -> float:
        """The length of the current pause, or 0 if something was claimed since the last wake."""
        last = self._load()
        return 0.0 if last is None else last.pause_seconds

    def seconds_left(self) -> float:
        """Return the seconds until the next wake is allowed, or 0."""
        if (last := self._load()) is None:
            return 0.0
        now = self._wall()
        if now < last.unix_time:  # The clock was set back, which must not extend the pause.
            self._save(last := replace(last, unix_time=now))
        return max(0.0, last.unix_time + last.pause_seconds - now)

    def reset_if_claimed(self, claimed_at: float) -> None:
        """End the pause if the agent has claimed an event since the last wake."""
        if (last := self._load()) is not None and claimed_at > last.claimed_at:
            self._path.unlink(missing_ok=True)

    def record_wake(self, claimed_at: float) -> None:
        """Start the next pause."""
        pause = min(MAX_PAUSE_SECONDS, max(FIRST_PAUSE_SECONDS, 2 * self.pause_seconds))
        self._save(_LastWake(self._wall(), pause, claimed_at))

    def _load(self) -> _LastWake | None:
        try:
            saved = json.loads(self._path.read_bytes())
            return _LastWake(*(float(saved[field.name]) for field in fields(_LastWake)))
        except (FileNotFoundError, ValueError, KeyError, TypeError):
            return None

    def _save(self, last: _LastWake) -> None:
        write_private(self._path, json.dumps(asdict(last)).encode())
