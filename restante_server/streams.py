"""Track the open SSE streams of one process, and the frames that each should send next."""

from __future__ import annotations

import random
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import KW_ONLY, dataclass
from enum import StrEnum

from restante.auth.access_tokens import Claims
from restante.ids import new_id
from restante.notifications.hub import Hub, Subscription
from restante.notifications.notify import NEW_GRANTS, OUTCOME, InboxSignal
from restante.notifications.registry import MAX_STREAMS_PER_AGENT
from restante_server.client_socket import ClientSocket

STREAMS_PER_FREE_PLACE = 4
"""A tenant leaves one place free for each four that it holds, so the first can take 80%."""
NOTIFICATION_GAP_SECONDS = 0.02
"""The time between two notifications to the streams of one agent. See `reserve_turn`."""
LIFETIME_SECONDS = 3600.0
MIN_SWEEP_SECONDS = 1.0
MAX_SWEEP_SECONDS = 60.0
GROUPS_PER_INTERVAL = 10


def align_deadline(now: float, seconds: float) -> float:
    """Return a time up to `seconds` from now. It is rounded down, so that streams share queries."""
    latest = now + seconds
    return latest - latest % (seconds / GROUPS_PER_INTERVAL)


class EndReason(StrEnum):
    """The reason why a stream ends. REVOKED has its own frame, and the others use `reconnect`."""

    SHUTDOWN = "shutdown"
    TOKEN_EXPIRED = "token_expired"
    REPLACED = "replaced"
    LIFETIME = "lifetime"
    REVOKED = "revoked"


# The range of seconds before a client should reconnect. A random delay spreads out reconnections.
RECONNECT_DELAYS = {
    EndReason.SHUTDOWN: (0.5, 10.0),
    EndReason.TOKEN_EXPIRED: (0.0, 1.0),
    EndReason.REPLACED: (10.0, 60.0),
    EndReason.LIFETIME: (0.5, 10.0),
    EndReason.REVOKED: (0.0, 0.0),
}


@dataclass(frozen=True, slots=True)
class FinalFrame:
    """The contents of a stream's last frame."""

    reason: EndReason
    retry_after_ms: int


class Stream(Subscription):
    """An open stream. All times are monotonic.

    Attributes:
        subscriber: The token with which the stream is periodically authorised again.
        ends_at: When the stream expires.
        expiry_reason: The reason to send at `ends_at`.
        heartbeat_at: When the next heartbeat is due.
        heartbeat_pending: Whether a heartbeat is waiting to be sent.
        failed_checks: How many times in a row the authorisation could not be checked.
        ending: The last frame, once the stream has been told to end.
        sweep_at: When the sweep should next check the inbox for claimable events.
        turn_at: When the stream may send its pending notification, or sent its last one.
    """

    def __init__(
        self,
        hub: Hub,
        recipient_id: bytes,
        project_ids: Iterable[bytes],
        *,
        tenant_id: bytes,
        subscriber: Claims,
        now: float,
    ) -> None:
        super().__init__(hub, recipient_id, project_ids)
        self.stream_id = new_id()
        self.tenant_id = tenant_id
        self.subscriber = subscriber
        self.opened_at = now
        # Add jitter, so that streams opened together do not all end together.
        self.ends_at = now + LIFETIME_SECONDS * random.uniform(0.9, 1.0)  # noqa: S311 - jitter
        self.expiry_reason = EndReason.LIFETIME
        self.heartbeat_at = now
        self.heartbeat_pending = False
        self.failed_checks = 0
        self.ending: FinalFrame | None = None
        self.sweep_interval_seconds = MIN_SWEEP_SECONDS
        self.sweep_at = now + self.sweep_interval_seconds
        self.turn_at = float("-inf")
        self.connection: ClientSocket | None = None

    @property
    def follows_task(self) -> bool:
        """Whether the stream follows an A2A task. It then checks its own authorisation."""
        return OUTCOME in self.project_ids

    def deliver(self, notification: InboxSignal) -> bool:
        """Handle a notification. New grants bring forward the heartbeat, which reads the scopes."""
        if notification.project_id == NEW_GRANTS and self.subscriber.follows_grants:
            self.heartbeat_at = min(self.heartbeat_at, time.monotonic())
            self.request_recheck()
        return super().deliver(notification)

    def is_gone(self) -> bool:
        """Return whether the client has closed the connection."""
        return self.connection is not None and self.connection.is_gone()

    def hang_up(self) -> None:
        """Close the connection, and end the stream with a write that fails."""
        if self.connection is not None:
            self.connection.hang_up()
        self.request_heartbeat()

    def request_heartbeat(self) -> None:
        """Ask the stream to send a heartbeat."""
        self.heartbeat_pending = True
        self.wake()

    def end(self, reason: EndReason) -> None:
        """Ask the stream to send its last frame. Only the first call has an effect."""
        if self.ending is None:
            low, high = RECONNECT_DELAYS[reason]
            self.ending = FinalFrame(reason, round(random.uniform(low, high) * 1000))  # noqa: S311 - jitter
            self.wake()

    def request_recheck(self) -> None:
        """Schedule an immediate sweep, so that the client is notified only if events are waiting."""
        self.sweep_at = float("-inf")

    def back_off(self, now: float) -> None:
        """Schedule the next sweep, and double the interval up to one minute."""
        self.sweep_at = align_deadline(now, self.sweep_interval_seconds)
        self.sweep_interval_seconds = min(self.sweep_interval_seconds * 2, MAX_SWEEP_SECONDS)

    def back_off_fully(self, now: float) -> None:
        """Sweep only once a minute, because there is no notification to repeat."""
        self.sweep_interval_seconds = MAX_SWEEP_SECONDS
        self.back_off(now)

    def reset_backoff(self, now: float) -> None:
        """Sweep again in a second, which repeats the notification if the events are not claimed."""
        self.sweep_interval_seconds = MIN_SWEEP_SECONDS
        self.back_off(now)


@dataclass(eq=False, repr=False)
class OpenStreams:
    """The open streams of this process, up to `limit`."""

    hub: Hub
    _: KW_ONLY
    limit: int
    heartbeat_seconds: float
    clock: Callable[[], float] = time.monotonic

    def __post_init__(self) -> None:
        self._lock = threading.Lock()
        self._streams: dict[bytes, Stream] = {}
        self._by_tenant: Counter[bytes] = Counter()
        self.hub.on_wake = self._on_wake

    def __len__(self) -> int:
        return len(self._streams)

    def has_room(self, tenant_id: bytes) -> bool:
        """Return whether the process accepts another stream of this tenant."""
        free = self.limit - len(self._streams)
        return self._by_tenant[tenant_id] < STREAMS_PER_FREE_PLACE * free and not self.hub.draining

    def open(
        self,
        recipient_id: bytes,
        project_ids: Iterable[bytes],
        *,
        tenant_id: bytes,
        subscriber: Claims,
    ) -> Stream | None:
        """Open and subscribe a stream. Return None if `has_room` is false.

        Call `limit_to_token` next. If the agent now has too many streams in this process, the oldest
        is ended. `registry` enforces the same limit across processes.
        """
        now = self.clock()
        stream = Stream(
            self.hub, recipient_id, project_ids, tenant_id=tenant_id, subscriber=subscriber, now=now
        )
        # Add jitter, so that streams opened together are not all checked together.
        self.schedule_heartbeat(stream, now - self.heartbeat_seconds * random.uniform(0, 0.3))  # noqa: S311 - jitter
        with self._lock:
            if not self.has_room(tenant_id):
                return None
            self._by_tenant[tenant_id] += 1
            self._streams[stream.stream_id] = stream
        self.hub.add(stream)
        self._close_oldest(stream)
        return stream

    def reserve_turn(self, stream: Stream, now: float) -> None:
        """Schedule a stream's notification after those of the agent's other streams.

        Each notification causes a claim, so taking turns keeps the rate of claims the same for any
        number of replicas. Turns depend only on the clock, so a replica that does not claim holds
        back no other. Changes that arrive during the wait merge into one notification.
        """
        with self._lock:
            turns = [each.turn_at for each in self._list_streams(stream.recipient_id)]
            next_turn = max(turns, default=now) + NOTIFICATION_GAP_SECONDS
            # Closed streams leave unused turns, which must not add up to more than one round.
            stream.turn_at = min(max(now, next_turn), now + len(turns) * NOTIFICATION_GAP_SECONDS)

    def schedule_heartbeat(self, stream: Stream, checked_at: float) -> None:
        """Schedule a heartbeat early, so that no stream goes unchecked for a whole interval."""
        stream.heartbeat_at = align_deadline(checked_at, 0.9 * self.heartbeat_seconds)

    def limit_to_token(self, stream: Stream, token_seconds: float) -> None:
        """Make the stream end shortly before its token, which expires in `token_seconds`."""
        end = self.clock() + token_seconds - min(2.0, token_seconds / 10)
        if end < stream.ends_at:
            stream.ends_at, stream.expiry_reason = end, EndReason.TOKEN_EXPIRED

    def close(self, stream: Stream) -> None:
        """Remove a stream whose connection has ended."""
        self.hub.remove(stream)
        with self._lock:
            if self._streams.pop(stream.stream_id, None) is not None:
                self._by_tenant[stream.tenant_id] -= 1

    def all(self) -> list[Stream]:
        """Return all open streams."""
        with self._lock:
            return list(self._streams.values())

    def get_ids(self) -> set[bytes]:
        """Return the ids of all open streams."""
        with self._lock:
            return set(self._streams)

    def find(self, stream_ids: Iterable[bytes]) -> list[Stream]:
        """Return those of the streams that are open in this process."""
        return [stream for stream in map(self._streams.get, stream_ids) if stream is not None]

    def _on_wake(self, subscription: Subscription) -> None:
        if isinstance(subscription, Stream):
            subscription.reset_backoff(self.clock())

    def _list_streams(self, recipient_id: bytes) -> list[Stream]:
        subscriptions = self.hub.get_subscriptions(recipient_id)
        return [each for each in subscriptions if isinstance(each, Stream) and each.ending is None]

    def _close_oldest(self, new: Stream) -> None:
        streams = sorted(self._list_streams(new.recipient_id), key=lambda s: s.opened_at)
        for stream in streams[:-MAX_STREAMS_PER_AGENT]:
            stream.end(EndReason.REPLACED)
