"""The notification listener, which keeps the event stream open and wakes the worker for new events."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable

from restante_agent._internal.logs import log
from restante_agent.client import AsyncApi, FrameStream
from restante_agent.errors import InsufficientScope, IntermediaryError, RestanteError
from restante_agent.types import Frame, Heartbeat, InboxUpdated, Ready, Reconnect, Revoked
from restante_agent.worker.backoff import AccessLog, BrokenStreamLog, ReconnectBackoff, is_downtime
from restante_agent.worker.journal import Position
from restante_agent.worker.renewer import WATCH_SECONDS
from restante_agent.worker.state import WorkerState

SILENT_HEARTBEATS = 2.5
"""A stream is dead after this many heartbeat intervals without a frame."""


class NotificationListener:
    """Reads the stream and reconnects. `on_update` is awaited when the inbox may have changed."""

    def __init__(
        self,
        client: AsyncApi,
        state: WorkerState,
        *,
        on_update: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        self._client = client.with_options(max_retries=0)
        self._state, self._on_update = state, on_update
        self._backoff = ReconnectBackoff(random=state.random)
        self._access = AccessLog("the live connection")
        self._stream: FrameStream | None = None
        self._broken = BrokenStreamLog()
        self._epoch = ""
        self._silence_seconds = 30.0 * SILENT_HEARTBEATS
        self._silent_at: float | None = None

    async def run(self) -> None:
        """Keep a stream open until the worker is closed."""
        state = self._state
        while not state.closed:
            try:
                delay = await self._read_stream()
            except RestanteError as error:
                delay = self._on_error(error)
            with state.changed:
                self._stream = self._silent_at = None
                state.schedule.stream_lost(state.clock.monotonic())
                state.changed.notify_all()
            await state.sleep(delay)

    async def watch_silence(self) -> None:
        """Close a silent stream. The socket's own timeout does not count time spent in suspend."""
        state = self._state
        while not state.closed:
            with state.changed:
                if self._silent_at is not None and self._silent_at <= state.clock.monotonic():
                    log.info("Closing the stream because no heartbeat arrived")
                    self._silent_at = None
                    self.abort()
            await state.pause(WATCH_SECONDS)

    def abort(self) -> None:
        """Close the current stream from another thread or task."""
        if (stream := self._stream) is not None:
            stream.abort()

    async def _read_stream(self) -> float:
        """Read one stream to its end, and return the seconds to wait before the next."""
        async with self._client.subscribe(silence_seconds=self._silence_seconds) as stream:
            self._stream = stream
            async for frame in stream:
                if isinstance(frame, Reconnect):
                    with self._state.changed:
                        now = self._state.clock.monotonic()
                        self._state.schedule.stream_lost(now, announced=True)
                    delay = self._backoff.after_reconnect_frame(frame)
                    log.debug("Reconnecting the stream in %.1f s reason=%s", delay, frame.reason)
                    return delay
                if isinstance(frame, Revoked):
                    log.warning("The server revoked the stream. Reconnecting with a new token.")
                    self._client.forget_tokens()
                    return self._backoff.after_loss()
                has_news = self._announces_change(frame)
                self._on_frame(frame, has_news=has_news)
                if self._state.closed:
                    break
                if self._on_update is not None and has_news:
                    await self._on_update()
            self._record_loss()
            return self._backoff.after_loss(retry_ms=stream.retry_ms)

    def _announces_change(self, frame: Frame) -> bool:
        """Return whether a frame reports events, or a change of the inbox since the last stream."""
        if isinstance(frame, Ready):
            has_moved = self._state.head not in (None, Position(frame.head, frame.epoch))
            return has_moved or frame.claimable > 0
        return isinstance(frame, InboxUpdated)

    def _on_frame(self, frame: Frame, *, has_news: bool) -> None:
        state, head = self._state, None
        with state.changed:
            state.schedule.frame_received(state.clock.monotonic())
            if isinstance(frame, Ready):
                level = logging.DEBUG if self._epoch else logging.INFO  # Reconnecting is routine.
                log.log(level, "Stream is ready head=%d claimable=%d", frame.head, frame.claimable)
                self._access.granted()
                state.downtime.record_success()
                self._epoch, head = frame.epoch, frame.head
                if frame.heartbeat_seconds > 0:
                    self._silence_seconds = frame.heartbeat_seconds * SILENT_HEARTBEATS
                state.has_authenticated = True
                if token := self._client.session.shared.tokens.get(None):
                    state.schedule.stream_covers_claims = token.reads_claimed_projects
            elif isinstance(frame, InboxUpdated):
                head = frame.cursor_hint
            if has_news:
                state.schedule.wake()
            # The first frames do not reset the backoff, because a proxy may cut each stream after them.
            is_proven = isinstance(frame, InboxUpdated) and state.schedule.trusts_stream
            if is_proven or isinstance(frame, Heartbeat):
                self._backoff.reset()
                self._broken.reset()
            if head is not None and self._epoch:
                state.head = Position(head, self._epoch)
            self._silent_at = state.clock.monotonic() + self._silence_seconds
            state.changed.notify_all()

    def _on_error(self, error: RestanteError) -> float:
        """Return the seconds to wait before reconnecting."""
        if self._state.closed:
            return 0.0
        # An agent that may claim but not read has no stream, and relies on polling.
        if isinstance(error, InsufficientScope) or self._state.should_wait_for_access(error):
            self._access.denied(error)
            return self._backoff.after_denial(error)
        # A proxy may break only the stream, even by dropping its token or changing its path. So the
        # next claim decides whether this is server downtime or a fatal error.
        is_news = isinstance(error, IntermediaryError) and not self._state.downtime.is_ongoing
        level = logging.DEBUG if is_downtime(error) else logging.INFO
        log.log(logging.WARNING if is_news else level, "Stream lost: %s", error)
        self._record_loss()
        return self._backoff.after_loss(error)

    def _record_loss(self) -> None:
        if self._state.closed or self._state.downtime.is_ongoing:
            self._broken.reset()
        else:
            self._broken.record_loss(self._state.clock.monotonic())
