"""The frames of the notification stream."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from restante_agent import _json
from restante_agent.types.decoding import decode


@dataclass(frozen=True, slots=True, kw_only=True)
class Ready:
    """The stream's first frame. Treat 2.5 times `heartbeat_seconds` of silence as a dead stream."""

    epoch: str = ""
    head: int = 0
    claimable: int = 0
    heartbeat_seconds: float = 30.0


@dataclass(frozen=True, slots=True, kw_only=True)
class InboxUpdated:
    """The ``inbox_updated`` frame: the inbox may have new events."""

    cursor_hint: int = 0


@dataclass(frozen=True, slots=True)
class Heartbeat:
    """A frame that shows that the stream is alive."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Reconnect:
    """The last frame of a stream. `reason` is shutdown, token_expired, replaced or lifetime."""

    reason: str = ""
    retry_after_ms: int = 0


@dataclass(frozen=True, slots=True)
class Revoked:
    """A frame that reports that the credential, the grants or the agent are no longer valid."""


@dataclass(frozen=True, slots=True)
class UnknownFrame:
    """A frame that this version does not know. Ignore it."""

    name: str


Frame = Ready | InboxUpdated | Heartbeat | Reconnect | Revoked | UnknownFrame
_FRAME_TYPES: dict[str, type[Any]] = {
    "ready": Ready,
    "inbox_updated": InboxUpdated,
    "heartbeat": Heartbeat,
    "reconnect": Reconnect,
    "revoked": Revoked,
}


def parse_frame(name: str, data: str) -> Frame:
    """Return the frame for a server-sent event. Raises UnexpectedResponse for invalid data."""
    kind = _FRAME_TYPES.get(name)
    if kind is None:
        return UnknownFrame(name)
    try:
        fields = _json.loads(data) if data else {}
    except ValueError:
        fields = None
    frame: Frame = decode(kind, fields)
    return frame
