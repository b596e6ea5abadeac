"""Stream a task's updates as server-sent events (SSE), one JSON-RPC response in each frame.

A stream remembers the number of the last entry that it sent. A notification or a heartbeat makes it
authorize its caller again and read the later entries. In between it holds no database connection,
and the request context has ended.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import ExitStack
from typing import Any

import orjson
from flask import Response

from blueprints.a2a.call import A2ACall, run_authorized
from blueprints.agents.stream import HEADERS, MEDIA_TYPE, FrameIterator
from blueprints.api.call import LATENCY_START_KEY
from blueprints.api.quotas import attach_slots, take_slot
from blueprints.api.stream_socket import StreamSocket
from restante.a2a.agents import Channel
from restante.a2a.errors import A2AError
from restante.a2a.tasks import Task
from restante.a2a.views import Json, list_updates, read_task
from restante.accounts.quotas.limits import Quota
from restante.auth.access_tokens import Claims
from restante.errors import OutcomeUnknown, Overloaded, RateLimited, RestanteError
from restante.notifications.notify import OUTCOME
from restante.notifications.streams import MAX_STREAMS_PER_AGENT, EndReason, Stream
from restante.session import Session

INTERNAL_ERROR = -32603
MAX_FAILED_READS = 3
RETRY_SECONDS = 1.0
CALLER_SHARE = 0.1
"""The part of a process's streams that one caller can hold."""

_KEEP_ALIVE = b": keep-alive\n\n"
# JSON strings may contain these characters, but some clients take them for the end of a line.
_LINE_BREAKS = {character.encode(): b"\\u%04x" % ord(character) for character in "\x85\u2028\u2029"}
_END_CAUSES = {
    EndReason.SHUTDOWN: "The server is shutting down.",
    EndReason.TOKEN_EXPIRED: "The access token is about to expire. Get a new one.",
    EndReason.REPLACED: "The task has too many streams.",
    EndReason.LIFETIME: "The stream has reached its maximum age.",
}
_NO_ROOM = "This server is shutting down or has too many open streams. Retry later, or use GetTask."


def check_stream_limits(call: A2ACall) -> None:
    """Check that this process can open another stream for the caller.

    Raises:
        Overloaded: The process has no room.
        RateLimited: The caller has its share. The rest is for other callers and for inboxes.
    """
    streams, caller_id = call.state.streams, call.request.principal.id
    if not streams.has_room(call.request.principal.tenant_id):
        raise Overloaded(_NO_ROOM)
    limit = max(MAX_STREAMS_PER_AGENT, int(streams.limit * CALLER_SHARE))
    if sum(stream.subscriber.principal_id == caller_id for stream in streams.all()) >= limit:
        raise RateLimited(
            f"You have {limit:,} open streams, which is the limit for one caller. Close one, or "
            "use SendMessage and GetTask.",
            retry_after_seconds=1,
        )


def stream_task(
    call: A2ACall, start: Callable[[], tuple[Task, Json]], *, ends_at_input: bool
) -> Response:
    """Return the stream that starts with a task's snapshot and continues with its updates.

    Args:
        call: The request.
        start: Returns the task as a row and as JSON. It runs only if the limits allow a stream.
        ends_at_input: End the stream when the task needs input, and not only when it has ended.

    Raises:
        Overloaded: This process cannot open another stream.
        RateLimited: The caller has too many streams.
        QuotaExceeded: The tenant has too many streams or held requests.
    """
    check_stream_limits(call)
    state, claims, environ = call.state, call.request.claims, call.request.http_request.environ
    with ExitStack() as on_error:
        slots = [
            on_error.enter_context(take_slot(call.request.caller, quota))
            for quota in (Quota.STREAMS, Quota.HELD_REQUESTS)
        ]
        task, snapshot = start()
        check_stream_limits(call)  # Other streams may have opened in the meantime.
        stream = state.streams.open(
            task.task_id, [OUTCOME], tenant_id=call.request.principal.tenant_id, subscriber=claims
        )
        if stream is None:
            raise Overloaded(_NO_ROOM)
        attach_slots(stream, *slots)
        on_error.pop_all()
    frames = TaskFrames(call, stream, task, snapshot, ends_at_input=ends_at_input)
    state.streams.limit_to_token(stream, claims.expires_at - state.authenticator.estimate_time())
    if (connection := environ.get("gunicorn.socket")) is not None:
        stream.connection = StreamSocket(connection)
    del environ[LATENCY_START_KEY]
    # Without direct_passthrough, Werkzeug would wrap the iterator and keep the request alive.
    return Response(frames, content_type=MEDIA_TYPE, headers=HEADERS, direct_passthrough=True)


class TaskFrames(FrameIterator[Claims]):
    """The frames of one task's stream."""

    __slots__ = (
        "_agent_id",
        "_caller",
        "_ends_at_input",
        "_read_at",
        "_request_id",
        "_state",
        "_task",
    )

    def __init__(
        self,
        call: A2ACall,
        stream: Stream[Claims],
        task: Task,
        snapshot: Json,
        *,
        ends_at_input: bool,
    ) -> None:
        self._state, self._caller, self._agent_id = call.state, call.request.caller, call.agent_id
        self._request_id, self._task, self._ends_at_input = call.message.id, task, ends_at_input
        # Read once at the start, because the task may have changed before the subscription.
        self._read_at: float | None = time.monotonic()
        super().__init__(call.state.streams, stream, self._frame(result={"task": snapshot}))

    def wait(self) -> bytes | None:
        """Block until a frame is due and return it. Return None when the stream has ended."""
        if self._first is not None:
            first, self._first = self._first, None
            return first
        while (stream := self._stream) is not None:
            if self._task.is_terminal or (self._ends_at_input and not self._task.is_active):
                self.close()
            elif stream.ending is not None:
                return self._abort(_END_CAUSES[stream.ending.reason])
            elif stream.consume() or stream.heartbeat_pending or self._seconds_to_read() == 0:
                if frames := self._take_due_frames(stream):
                    return frames
            else:
                stream.sleep(self._seconds_to_read())
        return None

    def _seconds_to_read(self) -> float | None:
        return None if self._read_at is None else max(0, self._read_at - time.monotonic())

    def _take_due_frames(self, stream: Stream[Claims]) -> bytes:
        """Return the frames of the task's new entries, or else a keep-alive if one is due."""
        keep_alive = _KEEP_ALIVE if stream.heartbeat_pending else b""
        stream.heartbeat_pending = self._caller.confirmed = False
        try:
            self._task, updates, seconds = run_authorized(
                self._state, self._caller, self._agent_id, self._read_updates
            )
        except (Overloaded, OutcomeUnknown):
            stream.failed_checks += 1
            if stream.failed_checks >= MAX_FAILED_READS:
                return self._abort("The database is unavailable.")
            self._read_at = time.monotonic() + RETRY_SECONDS
            return keep_alive
        except (RestanteError, A2AError) as error:
            return self._abort(str(error))
        stream.failed_checks = 0
        self._read_at = None if seconds is None else time.monotonic() + seconds
        return b"".join(self._frame(result=update) for update in updates) or keep_alive

    def _read_updates(
        self, session: Session, channel: Channel
    ) -> tuple[Task, list[Json], float | None]:
        task, recheck_seconds = read_task(session, channel, self._task.public_id)
        return task, list_updates(session, task, self._task.last_number), recheck_seconds

    def _abort(self, cause: str) -> bytes:
        """Close the stream with an error, so that the client does not think that the task is over."""
        self.close()
        text = (
            f"The stream has ended before its task. {cause} To follow {self._task.public_id} "
            "again, use SubscribeToTask or GetTask."
        )
        return self._frame(error={"code": INTERNAL_ERROR, "message": text})

    def _frame(self, **outcome: Any) -> bytes:
        data = orjson.dumps({"jsonrpc": "2.0", "id": self._request_id, **outcome})
        for character, escape in _LINE_BREAKS.items():
            data = data.replace(character, escape)
        return b"data: %b\n\n" % data
