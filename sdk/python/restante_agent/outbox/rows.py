"""Turn an outbox row into the JSON that the relay sends, without re-encoding the publication."""

from __future__ import annotations

import hashlib
import json
import re
from dataclasses import dataclass
from typing import Any

from restante_agent.errors import ApiError, BadRequest, Problem, ValidationFailed

_DECODER = json.JSONDecoder(parse_int=float)  # `int` rejects numbers with very many digits.
_SEPARATORS = re.compile(r"[ \t\r\n,:]*")


@dataclass(slots=True)
class Row:
    """An unsent row whose publication is a JSON object.

    Attributes:
        body: The publication as it was stored, with the row's key as its `idempotency_key`.
        fields: The parsed publication. The server has not validated it.

    """

    id: int
    key: str
    body: bytes
    fields: dict[str, Any]

    @property
    def event_count(self) -> int:
        """The number of events that the server creates for the row."""
        recipients = self.fields.get("recipients")
        return len(recipients) if isinstance(recipients, list) else 1

    @property
    def ordering_hash(self) -> str | None:
        """The hash of the ordering key, or None if the row has none."""
        key = self.fields.get("ordering_key")
        return _hash(key) if isinstance(key, str) else None

    @property
    def side_queue(self) -> str:
        """The name of the queue in which the row waits if one of its inboxes is full."""
        # An inbox has one limit for scheduled events and another for pending events.
        is_scheduled = bool(self.fields.get("available_at") or self.fields.get("delay_seconds"))
        recipients = self.fields.get("recipients")
        names = [r for r in recipients if isinstance(r, str)] if type(recipients) is list else []
        return _hash(repr((is_scheduled, sorted(names))))


def parse_row(row_id: int, key: bytes, publication: bytes) -> Row:
    """Check that a publication is one JSON object, and add the row's key to it.

    The check keeps a row from changing the structure of the batch that contains it.

    Raises:
        ApiError: The row is not one publication. The server has the same error for such a body.

    """
    try:
        key_text, text = key.decode(), publication.decode()
        fields = _DECODER.decode(text)
    except ValueError as error:
        raise _build_malformed_error(f"The row is not valid JSON in UTF-8: {error}.") from None
    except RecursionError:
        raise _build_malformed_error("The publication is nested too deeply.") from None
    if not isinstance(fields, dict):
        raise _build_malformed_error("The publication must be a JSON object.")
    if "events" in fields:
        detail = "The publication has the field `events`. Insert one row for each publication."
        raise ValidationFailed(Problem(slug="validation-error", status=422, detail=detail))
    quoted_key, start = json.dumps(key_text), text.index("{") + 1
    if "idempotency_key" in fields:
        text = _replace_key(text, start, quoted_key)
    else:
        text = f'{text[:start]}"idempotency_key":{quoted_key}{"," if fields else ""}{text[start:]}'
    return Row(row_id, key_text, text.encode(), fields)


def _replace_key(text: str, offset: int, quoted_key: str) -> str:
    """Replace the value of `idempotency_key` in a valid object whose members start at `offset`."""
    while True:
        name, offset = _DECODER.raw_decode(text, _skip_separators(text, offset))
        start = _skip_separators(text, offset)
        _, offset = _DECODER.raw_decode(text, start)
        if name == "idempotency_key":  # If it occurs again, the server rejects the row.
            return text[:start] + quoted_key + text[offset:]


def _skip_separators(text: str, offset: int) -> int:
    match = _SEPARATORS.match(text, offset)
    return match.end() if match else offset


def _build_malformed_error(detail: str) -> ApiError:
    return BadRequest(Problem(slug="malformed-json", status=400, detail=detail))


def _hash(text: str) -> str:
    return hashlib.blake2b(text.encode(errors="surrogatepass"), digest_size=16).hexdigest()
