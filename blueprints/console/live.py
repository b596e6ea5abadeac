"""The server-sent event stream that tells open pages which topics have changed.

The stream carries no data. Each browser opens one stream, and its pages then reload their fragments
with the operator's own permissions.
"""

from __future__ import annotations

import random

from flask import Blueprint, Response, request
from orjson import dumps

from blueprints.agents.stream import HEADERS, MEDIA_TYPE, RETRY_MS, Frames, Line, ending_frame
from blueprints.console.guard import (
    CsrfFailed,
    deny,
    is_same_origin,
    login_required,
)
from blueprints.console.responses import SECURITY_HEADERS, add_hsts
from blueprints.console.user import current_user
from restante.auth.login.sessions import Watcher
from restante.errors import Overloaded, RestanteError
from restante.notifications.console_feed import ALL, PLATFORM, Watch
from restante.notifications.streams import STAY_AWAY, End, Ending, Stream
from restante.storage.transaction import Session
from restante_server.extensions import house

blueprint = Blueprint("live", __name__)


class TopicFrames(Frames[Watcher]):
    """Sends the changed topics at most once a second."""

    __slots__ = ()
    gap_seconds = 1.0

    def rung(self, stream: Stream[Watcher]) -> bytes:
        """Return a frame with the topics that have changed since the last frame."""
        topics = stream.take_topics() if isinstance(stream, Watch) else []
        return b'event: changed\ndata: {"topics":%b}\n\n' % dumps(topics)

    def wait(self) -> bytes | None:
        """Return the next frame. On shutdown, end the stream at once, because there are few of them."""
        stream = self._stream
        if stream is not None and self._streams.hub.draining:
            self._first = None
            self.close()
            low, high = STAY_AWAY[End.SHUTDOWN]
            retry_ms = random.randint(round(low * 1000), round(high * 1000))  # noqa: S311 - jitter
            return ending_frame(Ending(End.SHUTDOWN, retry_ms))
        return super().wait()


@blueprint.get("/live")
@login_required(polled=True)
def stream(session: Session) -> Response | RestanteError:
    """Open the stream. It ends when the session ends or the operator's role changes."""
    if not is_same_origin():
        return deny(session, CsrfFailed("Another origin tried to open the live stream."))
    if request.method == "HEAD":
        return add_hsts(Response(content_type=MEDIA_TYPE, headers=_headers()))
    state = house()
    channel = current_user.operator.tenant_id or PLATFORM
    stream = state.watches.open(channel, ALL, standing=Watcher.of(current_user))
    if stream is None:
        raise Overloaded("This server has as many streams open as it may: the page asks by itself.")
    if (connection := request.environ.get("gunicorn.socket")) is not None:
        stream.line = Line(connection)
    first_frame = b"retry: %d\nevent: ready\ndata: %b\n\n" % (
        random.randint(*RETRY_MS),  # noqa: S311 - jitter
        dumps({"heartbeat_seconds": state.settings.heartbeat_seconds}),
    )
    frames = TopicFrames(state.watches, stream, first_frame)
    response = Response(
        frames, content_type=MEDIA_TYPE, headers=_headers(), direct_passthrough=True
    )
    return add_hsts(response)


def _headers() -> dict[str, str]:
    return {**SECURITY_HEADERS, **HEADERS, "Cache-Control": "no-store, no-transform"}
