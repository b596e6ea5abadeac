"""Follow a task: stream its updates as server-sent events (SSE), or wait for its outcome.

A stream remembers the number of the last entry that it sent. A notification or a heartbeat makes it
authorize its caller again and read the later entries. In between it holds no database connection,
and the request context has ended.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable
from contextlib import ExitStack

from flask import Response
from sqlalchemy.orm import Session

from blueprints.a2a.call import A2ACall, run_authorized
from blueprints.agents.stream import HEADERS, MEDIA_TYPE, FrameIterator
from blueprints.api_common.call import LATENCY_START_KEY
from restante.a2a.agents import Channel
from restante.a2a.errors import A2AError, WaitEnded
from restante.a2a.tasks import Task
from restante.a2a.views import Json, list_updates, read_task, serialize_task
from restante.errors import OutcomeUnknown, Overloaded, RateLimited, RestanteError
from restante.notifications.notify import OUTCOME
from restante_server.client_socket import ClientSocket
from restante_server.streams import EndReason, Stream

MAX_WAIT_SECONDS = 600
"""How long a blocking send waits. An agent can be offline for days."""
KEEP_ALIVE_SECONDS = 3.0
"""The longest silence. Python clients use httpx, whose default read timeout is 5 seconds."""
MAX_FAILED_READS = 3
RETRY_SECONDS = 1.0
MIN_CALLER_STREAMS = 8
CALLER_SHARE = 0.1
"""The part of a process's streams that one caller can hold."""

# JSON strings may contain these characters, but some clients take them for the end of a line.
_LINE_BREAKS = {character.encode(): b"\\u%04x" % ord(character) for character in "\x85\u2028\u2029"}
_END_CAUSES = {
    EndReason.SHUTDOWN: "The server is shutting down.",
    EndReason.TOKEN_EXPIRED: "The access token is about to expire. Get a new one.",
    EndReason.REPLACED: "The task has too many streams.",
    EndReason.LIFETIME: "The request has reached its time limit.",
}
_NO_ROOM = "This server is shutting down or has too many open streams."


def check_stream_limits(call: A2ACall) -> None:
    """Check that this process can open another stream for the caller.

    Raises:
        Overloaded: The process has no room.
        RateLimited: The caller has its share. The rest is for other callers and for inboxes.
    """
    streams, caller_id = call.state.streams, call.request.principal.id
    if not streams.has_room(call.request.principal.tenant_id):
        raise Overloaded(f"{_NO_ROOM} Retry later.")
    limit = max(MIN_CALLER_STREAMS, int(streams.limit * CALLER_SHARE))
    if sum(1 for stream in streams.all() if stream.subscriber.principal_id == caller_id) >= limit:
        raise RateLimited(
            f"You have {limit:,} open streams and blocking sends, which is the limit for one caller. "
            "Close one, or send without waiting and poll the task.",
            retry_after_seconds=1,
        )


def follow_task(
    call: A2ACall,
    start: Callable[[], tuple[Task, Json]],
    build_body: Callable[[A2ACall, Stream, Task, Json], TaskFrames],
) -> Response:
    """Return a response that stays open and follows a task.

    Args:
        call: The request.
        start: Returns the task as a row and as JSON. It runs only if the limits allow a stream.
        build_body: Creates the body from the request, its stream and the result of `start`.

    Raises:
        Overloaded: This process cannot open another stream.
        RateLimited: The caller has too many streams.
        WaitEnded: The last free place was taken while `start` ran.
    """
    check_stream_limits(call)
    state, claims, environ = call.state, call.request.claims, call.request.http_request.environ
    task, snapshot = start()
    try:
        check_stream_limits(call)  # Other streams may have opened in the meantime.
    except (Overloaded, RateLimited):
        raise WaitEnded(task.ids, _NO_ROOM) from None
    stream = state.streams.open(
        task.task_id, [OUTCOME], tenant_id=call.request.principal.tenant_id, subscriber=claims
    )
    if stream is None:
        raise WaitEnded(task.ids, _NO_ROOM)
    with ExitStack() as on_error:
        on_error.callback(state.streams.close, stream)
        frames = build_body(call, stream, task, snapshot)
        on_error.pop_all()
    state.streams.limit_to_token(stream, claims.expires_at - state.authenticator.estimate_time())
    if (connection := environ.get("gunicorn.socket")) is not None:
        stream.connection = ClientSocket(connection)
    del environ[LATENCY_START_KEY]
    # Without direct_passthrough, Werkzeug would wrap the iterator and keep the request alive.
    return Response(
        frames, content_type=frames.media_type, headers=HEADERS, direct_passthrough=True
    )


class TaskFrames(FrameIterator):
    """The frames of a task's stream. With `ends_at_input`, it also ends when the task needs input."""

    media_type, keep_alive = MEDIA_TYPE, b": keep-alive\n\n"

    def __init__(
        self,
        call: A2ACall,
        stream: Stream,
        task: Task,
        snapshot: Json,
        *,
        ends_at_input: bool = True,
    ) -> None:
        self._state, self._caller, self._agent_id = call.state, call.request.caller, call.agent_id
        self._encoder, self._task, self._ends_at_input = call.encoder, task, ends_at_input
        # Read once at the start, because the task may have changed before the subscription.
        self._read_at = time.monotonic()
        super().__init__(call.state.streams, stream, b"")  # `__del__` runs even if encoding fails.
        self._first = self._encode([{"task": snapshot}])

    def wait(self) -> bytes | None:
        """Block until a frame is due and return it. Return None when the stream has ended."""
        if self._first is not None:
            first, self._first = self._first, None
            return first or self.keep_alive
        keep_alive_at = time.monotonic() + KEEP_ALIVE_SECONDS
        while (stream := self._stream) is not None:
            now = time.monotonic()
            if self._is_finished():
                self.close()
            elif stream.ending is not None:
                return self._abort(_END_CAUSES[stream.ending.reason])
            elif stream.consume() or stream.heartbeat_pending or self._read_at <= now:
                if frames := self._take_due_frames(stream):
                    return frames
            elif keep_alive_at <= now:
                return self.keep_alive
            else:
                stream.sleep(min(self._read_at, keep_alive_at) - now)
        return None

    def _is_finished(self) -> bool:
        return self._task.is_terminal or (self._ends_at_input and not self._task.is_active)

    def _take_due_frames(self, stream: Stream) -> bytes:
        """Return the frames of the task's new entries, or else a keep-alive if one is due."""
        keep_alive = self.keep_alive if stream.heartbeat_pending else b""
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
        self._read_at = math.inf if seconds is None else time.monotonic() + seconds
        return self._encode(updates) or keep_alive

    def _read_updates(
        self, session: Session, channel: Channel
    ) -> tuple[Task, list[Json], float | None]:
        task, recheck_seconds = read_task(session, channel, self._task.public_id)
        return task, self._list_results(session, task), recheck_seconds

    def _list_results(self, session: Session, task: Task) -> list[Json]:
        return list_updates(session, task, self._task.last_number)

    def _encode(self, results: list[Json]) -> bytes:
        last = results[-1] if results and self._is_finished() else None
        encoded = (self._encoder.encode_result(item, is_final=item is last) for item in results)
        return b"".join(map(self._frame, encoded))

    def _abort(self, cause: str) -> bytes:
        """Close the stream with an error, so that the client does not think that the task is over."""
        self.close()
        return self._frame(self._encoder.encode_error(WaitEnded(self._task.ids, cause)))

    def _frame(self, data: bytes) -> bytes:
        return build_frame(data)


class BlockingResponse(TaskFrames):
    """The body of a blocking send: one JSON-RPC response, once the task ends or needs input.

    Until then it sends whitespace, which JSON allows before a value (RFC 8259, section 2).
    """

    media_type, keep_alive = "application/json", b" "

    def __init__(
        self,
        call: A2ACall,
        stream: Stream,
        task: Task,
        snapshot: Json,
        *,
        history_length: int | None,
    ) -> None:
        self._history_length = history_length
        stream.ends_at = stream.opened_at + MAX_WAIT_SECONDS
        super().__init__(call, stream, task, snapshot)

    def _list_results(self, session: Session, task: Task) -> list[Json]:
        if task.is_active:
            return []
        return [{"task": serialize_task(session, task, self._history_length)}]

    def _encode(self, results: list[Json]) -> bytes:
        return b"" if self._task.is_active else super()._encode(results)

    def _frame(self, data: bytes) -> bytes:
        return data


def build_frame(data: bytes) -> bytes:
    """Return the server-sent event that carries an encoded response."""
    for character, escape in _LINE_BREAKS.items():
        data = data.replace(character, escape)
    return b"data: %b\n\n" % data
