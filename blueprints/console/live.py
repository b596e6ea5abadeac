"""The server-sent event stream that tells open pages which topics have changed.

The stream carries no data. Each browser opens one stream, and its pages then reload their fragments
with the operator's own permissions.
"""

from __future__ import annotations

import random

from flask import Blueprint, Response, request
from orjson import dumps

from blueprints.agents.stream import HEADERS, MEDIA_TYPE, RETRY_MS, FrameIterator, final_frame
from blueprints.api.stream_socket import StreamSocket
from blueprints.console.guard import CsrfFailed, deny, is_same_origin, login_required
from blueprints.console.responses import SECURITY_HEADERS, add_hsts
from blueprints.console.user import current_user
from restante.auth.login.sessions import Watcher
from restante.errors import Overloaded, RestanteError
from restante.notifications.console_feed import ALL_TOPIC_IDS, PLATFORM_ID, ConsoleStream
from restante.notifications.streams import RECONNECT_DELAYS, EndReason, FinalFrame, Stream
from restante.session import Session
from restante_server.extensions import app_state

blueprint = Blueprint("live", __name__)


class TopicFrames(FrameIterator[Watcher]):
    """Sends the changed topics at most once a second."""

    __slots__ = ()
    gap_seconds = 1.0

    def build_notification(self, stream: Stream[Watcher]) -> bytes:
        """Return a frame with the topics that have changed since the last frame."""
        topics = stream.take_topics() if isinstance(stream, ConsoleStream) else []
        return b'event: changed\ndata: {"topics":%b}\n\n' % dumps(topics)

    def wait(self) -> bytes | None:
        """Return the next frame. On shutdown, end the stream at once, because there are few of them."""
        stream = self._stream
        if stream is not None and self._streams.hub.draining:
            self._first = None
            self.close()
            low, high = RECONNECT_DELAYS[EndReason.SHUTDOWN]
            retry_ms = random.randint(round(low * 1000), round(high * 1000))  # noqa: S311 - jitter
            return final_frame(FinalFrame(EndReason.SHUTDOWN, retry_ms))
        return super().wait()


@blueprint.get("/live")
@login_required(polled=True)
def stream(session: Session) -> Response | RestanteError:
    """Open the stream. It ends when the session ends or the operator's role changes."""
    if not is_same_origin():
        return deny(session, CsrfFailed("Another origin tried to open the live stream."))
    if request.method == "HEAD":
        return add_hsts(Response(content_type=MEDIA_TYPE, headers=_headers()))
    state = app_state()
    channel = current_user.operator.tenant_id or PLATFORM_ID
    stream = state.console_streams.open(
        channel, ALL_TOPIC_IDS, tenant_id=channel, subscriber=Watcher.from_session(current_user)
    )
    if stream is None:
        raise Overloaded("The server has too many open streams. The page will poll instead.")
    if (connection := request.environ.get("gunicorn.socket")) is not None:
        stream.connection = StreamSocket(connection)
    first_frame = b"retry: %d\nevent: ready\ndata: %b\n\n" % (
        random.randint(*RETRY_MS),  # noqa: S311 - jitter
        dumps({"heartbeat_seconds": state.settings.heartbeat_seconds}),
    )
    frames = TopicFrames(state.console_streams, stream, first_frame)
    response = Response(
        frames, content_type=MEDIA_TYPE, headers=_headers(), direct_passthrough=True
    )
    return add_hsts(response)


def _headers() -> dict[str, str]:
    return {**SECURITY_HEADERS, **HEADERS, "Cache-Control": "no-store, no-transform"}
