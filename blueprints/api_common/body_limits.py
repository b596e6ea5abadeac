"""The largest request body that each kind of route accepts."""

from __future__ import annotations

from enum import Enum, auto

from restante.context import MAX_STEP_BYTES
from restante_server.config import Settings

SMALL_BODY_BYTES = 64 * 1024


class BodyLimit(Enum):
    """What a route's body can carry. A route that declares nothing gets `SMALL`."""

    SMALL = auto()
    """No payload, result, post or memory value."""
    PAYLOAD = auto()
    """One payload, result, post or memory value."""
    STEP = auto()
    """The result of one step, whatever the payload limit is."""
    PAYLOAD_FORM = auto()
    """One payload in an HTML form, where URL encoding and CRLF line ends multiply its size."""
    BATCH = auto()
    """A list of publications, settlements or event ids."""

    def size(self, settings: Settings) -> int:
        """Return the limit in bytes."""
        match self:
            case BodyLimit.SMALL:
                return SMALL_BODY_BYTES
            case BodyLimit.PAYLOAD:
                wanted = SMALL_BODY_BYTES + settings.payload_limit_bytes
                return min(wanted, settings.body_limit_bytes)
            case BodyLimit.STEP:
                return SMALL_BODY_BYTES + min(MAX_STEP_BYTES, settings.body_limit_bytes)
            case BodyLimit.PAYLOAD_FORM:
                return SMALL_BODY_BYTES + 4 * settings.payload_limit_bytes
            case BodyLimit.BATCH:
                return settings.body_limit_bytes
