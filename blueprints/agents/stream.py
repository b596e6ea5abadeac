"""A server-sent event (SSE) stream that tells an agent when its inbox changes.

The stream never carries the events themselves. An open stream costs only a greenlet, a socket and a
flag. The request context and the transaction have ended by the first frame, so do not use
`stream_with_context` here.

A browser's EventSource cannot send an access token, so a page subscribes with a single-use ticket.
"""

from __future__ import annotations

import random
import time
from typing import Any, Self

from flask import Request, Response, request
from orjson import dumps
from pydantic import Field
from sqlalchemy.orm import Session

from blueprints.agents.blueprint import agents
from blueprints.api_common import ApiRequest, Router, auth
from blueprints.api_common.body_limits import SMALL_BODY_BYTES
from blueprints.api_common.fields import QueryCursor, QueryModel
from blueprints.api_common.idempotency import reject_idempotency_key
from blueprints.api_common.parsing import read_content, read_query
from blueprints.api_common.responses import ResponseModel
from restante.accounts.names import ME
from restante.auth.authenticator import Caller
from restante.auth.tickets import TICKET_SECONDS, consume_ticket, find_ticket, issue_ticket
from restante.errors import AmbiguousCredentials, Overloaded, Unauthenticated
from restante.ids import Prefix, decode_id
from restante.inbox.reading.summary import InboxSummary, load_initial_state
from restante.notifications.notify import InboxSignal
from restante.permissions.principal import Principal
from restante.permissions.scopes import ScopeAction
from restante.storage.clock import to_unix_time
from restante_server.client_socket import ClientSocket
from restante_server.extensions import app_state
from restante_server.streams import EndReason, FinalFrame, OpenStreams, Stream

router = Router(agents, tag="Notifications")


TICKET_PARAMETER = "ticket"

MEDIA_TYPE = "text/event-stream"
HEADERS = {"Cache-Control": "no-cache, no-transform", "X-Accel-Buffering": "no"}
RETRY_MS = (2_000, 10_000)

ACCESS = auth.own_agent(ScopeAction.READ)
_HEARTBEAT = b"event: heartbeat\ndata: {}\n\n"
_REVOKED = b"event: revoked\ndata: {}\n\n"


class StreamTicket(ResponseModel):
    """A single-use ticket that opens a notification stream."""

    ticket: str = Field(description="The value for the stream's `ticket` query parameter.")
    expires_in_seconds: int = Field(description="How long the ticket is valid, in seconds.")


@router.post(
    "/subscribe-tickets",
    access=auth.own_agent(ScopeAction.READ),
    summary="Create a stream ticket",
    description="Creates a ticket for a browser's `EventSource`, which cannot send an "
    "`Authorization` header. Pass it to `GET /api/v1/agents/{agent_id}/subscribe?ticket=` within "
    "30 seconds. The stream covers the same projects as your access token, and closes when that "
    "token expires or is revoked.\n\n"
    "A ticket works only once, so create a new one each time you reconnect. This endpoint does "
    "not accept an `Idempotency-Key`, because the response contains a secret.",
    empty_body=True,
    examples={"basic": {}},
    response_examples={
        "basic": {
            "ticket": "rstt_4kQyT0cJm1x8VbN2sWfLz7RdPe6HgA9uYoKiXqC3MnE",
            "expires_in_seconds": TICKET_SECONDS,
        }
    },
    status=201,
)
def create_stream_ticket(session: Session, call: ApiRequest) -> StreamTicket:
    """Issue a single-use ticket that stands in for the caller's access token."""
    reject_idempotency_key(call)
    ticket = issue_ticket(session, call.claims)
    return StreamTicket(ticket=ticket, expires_in_seconds=TICKET_SECONDS)


def _authenticate_subscriber(http_request: Request, agent_id: str) -> tuple[Caller, str | None]:
    """Authenticate a subscriber by access token or by ticket, without consuming the ticket.

    Returns:
        The caller, and the ticket if the request used one.

    Raises:
        Unauthenticated: The credentials are invalid. The error is the same for a ticket that is
            used, expired, unknown or issued to another agent.
        AmbiguousCredentials: The request has both a ticket and a token.
    """
    ticket = http_request.args.get(TICKET_PARAMETER)
    if ticket is None:
        return auth.identify(http_request), None
    if (
        http_request.environ.get("HTTP_AUTHORIZATION", "").strip()
        or "access_token" in http_request.args
    ):
        raise AmbiguousCredentials(
            "The request has more than one credential. Send one access token or one stream ticket."
        )
    state = app_state()
    recipient_id = None if agent_id == ME else decode_id(Prefix.AGENT, agent_id) or b""
    claims = state.database.run(lambda session: find_ticket(session, recipient_id, ticket))
    if claims is None:
        raise Unauthenticated("ticket", presented=True)
    return auth.authenticate_claims(http_request, claims), ticket


class SubscribeQuery(QueryModel):
    """The subscriber's cursor and, for a browser, its ticket."""

    after_cursor: QueryCursor | None = None
    ticket: str | None = None


class FrameIterator:
    """The body of an SSE response: an iterator that blocks until the next frame is due."""

    def __init__(self, streams: OpenStreams, stream: Stream, first: bytes) -> None:
        self._streams = streams
        self._stream: Stream | None = stream
        self._first: bytes | None = first
        self._awaits_turn = False

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> bytes:
        frame = self.wait()
        if frame is None:
            raise StopIteration
        return frame

    def wait(self) -> bytes | None:
        """Block until a frame is due and return it. Return None when the stream has ended."""
        if self._first is not None:
            first, self._first = self._first, None
            return first
        while (stream := self._stream) is not None:
            if stream.ending is not None:
                self.close()
                return final_frame(stream.ending)
            if frame := self._take_due_frames(stream):
                return frame
            stream.sleep(stream.turn_at - time.monotonic() if self._awaits_turn else None)
        return None

    def move_to(self, connection: Any) -> None:
        """Continue the stream on another socket object. See `restante_server.serving.stream_handoff`."""
        if self._stream is not None:
            self._stream.connection = ClientSocket(connection)

    def hang_up_if_gone(self) -> None:
        """End the stream if its client has closed the connection."""
        if self._stream is not None and self._stream.is_gone():
            self._stream.hang_up()

    def _take_due_frames(self, stream: Stream) -> bytes:
        """Return the notification and heartbeat frames that are due, if any."""
        frame = b""
        if stream.notified and not self._awaits_turn:
            self._streams.reserve_turn(stream, time.monotonic())
            self._awaits_turn = True
        if self._awaits_turn and stream.turn_at <= time.monotonic():
            self._awaits_turn = False
            stream.consume()
            frame = notification_frame(stream.head)
        if stream.heartbeat_pending:
            stream.heartbeat_pending = False
            frame += _HEARTBEAT
        return frame

    def close(self) -> None:
        """Unregister the stream. Calling this again has no effect."""
        stream, self._stream = self._stream, None
        if stream is not None:
            self._streams.close(stream)

    # A WSGI server that fails before it reads the first frame never calls close().
    __del__ = close


@agents.get("/subscribe")
@auth.requires(ACCESS)
def subscribe(agent_id: str) -> Response:
    """Open an agent's SSE stream."""
    state = app_state()
    caller, ticket = _authenticate_subscriber(request, agent_id)
    if auth.is_signed(request.environ):
        auth.check_signature(request, caller, lambda: read_content(request, SMALL_BODY_BYTES))
    auth.confirm_now(caller)
    claims, principal = caller.claims, caller.principal
    path = {"agent_id": agent_id}
    auth.resolve_own_agent(principal, path)
    ACCESS.authorize(principal, path)
    query = read_query(request, SubscribeQuery)
    if request.method == "HEAD":
        return Response(content_type=MEDIA_TYPE, headers=HEADERS)
    projects = [project.id for project in principal.require_any(ScopeAction.READ)]
    stream = state.streams.open(
        principal.id, projects, tenant_id=principal.tenant_id, subscriber=claims
    )
    if stream is None:
        if state.hub.draining:
            raise Overloaded("This server is shutting down. Reconnect to open a new stream.")
        raise Overloaded(
            "This server has no room for another stream of your tenant. Retry later, or poll instead."
        )
    try:
        # The stream is already subscribed, so an event that commits during this query is not
        # missed.
        initial = state.database.run(
            lambda session: _start_stream(session, principal, ticket), delivery=True
        )
        stream.head = max(stream.head, initial.head)
        state.streams.limit_to_token(stream, claims.expires_at - to_unix_time(initial.now))
        is_behind = query.after_cursor is not None and query.after_cursor < initial.head
        if is_behind or initial.claimable():
            stream.deliver(InboxSignal(principal.id, projects[0], initial.head))
        else:
            stream.back_off_fully(state.streams.clock())
        if (connection := request.environ.get("gunicorn.socket")) is not None:
            stream.connection = ClientSocket(connection)
    except BaseException:
        state.streams.close(stream)
        raise
    state.presence.record(principal.id)
    state.presence.record_success(principal.id)
    frames = FrameIterator(
        state.streams, stream, ready_frame(initial, state.settings.heartbeat_seconds)
    )
    # Without direct_passthrough, Werkzeug would wrap the iterator and keep the request alive.
    return Response(frames, content_type=MEDIA_TYPE, headers=HEADERS, direct_passthrough=True)


def _start_stream(session: Session, principal: Principal, ticket: str | None) -> InboxSummary:
    """Load the inbox's initial state, and consume the ticket in the same transaction.

    A request that fails before this point therefore leaves its ticket usable.
    """
    initial = load_initial_state(session, principal)
    if ticket is not None and not consume_ticket(session, ticket):
        raise Unauthenticated("ticket_spent", presented=True)
    return initial


def ready_frame(initial: InboxSummary, heartbeat_seconds: float) -> bytes:
    """Return the first frame. Its `retry` delay is random, so that clients do not reconnect together."""
    retry_ms = random.randint(*RETRY_MS)  # noqa: S311 - Jitter is not a secret.
    seconds = int(heartbeat_seconds) if heartbeat_seconds.is_integer() else heartbeat_seconds
    data = dumps(
        {
            "epoch": initial.epoch.hex(),
            "head": initial.head,
            "claimable": initial.claimable(),
            "heartbeat_seconds": seconds,
        }
    )
    return b"retry: %d\nevent: ready\ndata: %b\n\n" % (retry_ms, data)


def notification_frame(head: int) -> bytes:
    """Return an `inbox_updated` frame with the inbox's latest sequence number."""
    return b'event: inbox_updated\ndata: {"cursor_hint":%d}\n\n' % head


def final_frame(ending: FinalFrame) -> bytes:
    """Return the last frame, which is either `revoked` or `reconnect`."""
    if ending.reason is EndReason.REVOKED:
        return _REVOKED
    data = dumps({"reason": ending.reason.value, "retry_after_ms": ending.retry_after_ms})
    return b"event: reconnect\ndata: %b\n\n" % data
