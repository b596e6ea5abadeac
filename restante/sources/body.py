"""Make a payload from any body that a provider has signed, and look up its fields.

Only the start and the end of a large body are kept. Providers put the type and the id there: GitHub
before the event's data, and Stripe and Slack partly after it.
"""

from __future__ import annotations

import hashlib
import json
import re
from base64 import b64encode
from binascii import a2b_qp
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import cached_property
from itertools import chain
from typing import Any
from urllib.parse import parse_qs, unquote_to_bytes

import orjson
from jsonpointer import JsonPointer, JsonPointerException

from restante.accounts.redaction import iter_token_paths
from restante.inbox.events.json_text import MAX_DEPTH, find_end

MAX_BODY_BYTES = 25 * 1024 * 1024
"""GitHub sends up to 25 MB, which is the most of any supported provider."""
START_BYTES = 256 * 1024
END_BYTES = 64 * 1024
HEAD_BYTES = 16 * 1024
"""How much of the body a truncated payload quotes."""

FORM_PREFIX = b"payload="
"""Starts the form in which GitHub and Slack can wrap their JSON."""

_MAX_FORM_FIELDS = 10_000
_TOKENS_PER_PACE = 1_000
_REVERSED_TOKEN = re.compile(rb'"(?>[^"]++|"\\)*+"?|[\[\]{},]')
"""Matches a string, bracket or comma in JSON text that is read backwards."""


class DeliveryBody:
    """A request body. Nothing is parsed until it is used, so a forged body is only hashed.

    Args:
        start: The whole body if it may fit into a payload. Otherwise, its start.
        payload_limit: The size of the largest payload, in bytes.
        pace: Called often during a search, so that a server can run other requests.
        is_form: Whether the sender has declared the body a URL-encoded form.
    """

    def __init__(
        self,
        start: bytes,
        payload_limit: int,
        pace: Callable[[], None] = lambda: None,
        *,
        is_form: bool = False,
    ) -> None:
        self._pace, self._is_form = pace, is_form
        self.start, self._end, self._limit = start, start[-END_BYTES:], payload_limit
        self.size, self.sha256 = len(start), hashlib.sha256(start)

    def append(self, piece: bytes) -> None:
        """Add the next piece of a body that is too large for a payload."""
        self.size += len(piece)
        self.sha256.update(piece)
        self._end = (self._end + piece)[-END_BYTES:]

    def _decode(self, part: bytes) -> bytes:
        if not self.start.startswith(FORM_PREFIX):
            return part
        return unquote_to_bytes(part.removeprefix(FORM_PREFIX).replace(b"+", b" "))

    @cached_property
    def _json(self) -> bytes:
        return self._decode(self.start)

    @cached_property
    def _payload(self) -> bytes | None:
        """The whole body as a JSON object, or None if the body is too large."""
        if self.size > len(self.start):
            return None
        with suppress(orjson.JSONDecodeError):
            kind = type(orjson.loads(self._json)) if len(self._json) <= self._limit else None
            payload = b'{"items":%b}' % self._json if kind is list else self._json
            if kind in (dict, list) and find_end(payload.lstrip()):
                return payload
        with suppress(ValueError):
            text = self.start.decode()
            payload = orjson.dumps((self._is_form and _parse_form(text)) or {"text": text})
            # Escapes do not count against the limit, unless they show that the body is not text.
            if min(self.size, len(payload)) <= self._limit and len(payload) <= 2 * self._limit:
                return payload
        return b'{"base64":"%b"}' % b64encode(self.start) if self.size <= self._limit else None

    @cached_property
    def _content(self) -> Any:
        return orjson.loads(self._payload or b"null")

    @property
    def is_partly_read(self) -> bool:
        """Whether the body can have fields that `find` does not see."""
        return self._payload is None and self.size > START_BYTES

    def explain_truncation(self) -> str:
        """Return a note for the member if the body cannot be a payload, or else empty text."""
        if self._payload is not None:
            return ""
        return f" (truncated: {self.size:,} bytes exceed RESTANTE_PAYLOAD_LIMIT_BYTES)"

    def build_payload(self) -> bytes:
        """Return the body's JSON, or a description of it if it cannot be a payload."""
        if self._payload is not None:
            return self._payload
        # Escaping makes up to six bytes of one, and the other fields take less than 150.
        head = self._json[: min(HEAD_BYTES, (self._limit - 150) // 6)].decode(errors="replace")
        digest = self.sha256.hexdigest()
        return orjson.dumps({"truncated": True, "bytes": self.size, "sha256": digest, "head": head})

    def find_text(self, pointer: str, *, or_number: bool = False) -> str | None:
        """Return the string at a JSON Pointer, or None if there is none or it is empty."""
        value = self.find(pointer, numbers_as_text=or_number)
        return value if value and isinstance(value, str) else None

    def find(self, pointer: str, *, numbers_as_text: bool = False) -> object:
        """Return the value at a JSON Pointer, or None. A number as text keeps all its digits."""
        path = JsonPointer(pointer)
        with suppress(JsonPointerException, ValueError):
            value = _walk(self._content, path)
            if value is None and self._payload is not self._json:
                scalar = orjson.loads(token := self._read_token(path.parts))
                return token if numbers_as_text and type(scalar) in (int, float) else scalar
            if numbers_as_text and type(value) in (int, float):
                return _walk(json.loads(self.build_payload(), parse_int=str, parse_float=str), path)
            return value
        return None

    @cached_property
    def _edges(self) -> tuple[bytes, bytes]:
        # A number at the cut may be incomplete.
        start = self._json[:START_BYTES].rstrip(b"0123456789.eE+-")
        return start, _extract_last_members(self._decode(self._end))

    def _read_token(self, parts: list[str]) -> str:
        """Search the start and the end of a body that may be cut or invalid."""
        names = [f'"{part}"'.encode() for part in parts if part.isascii() and part.isidentifier()]
        for text in self._edges:
            if not all(name in text for name in names):  # Most places are absent, so skip the scan.
                continue
            tokens = iter_token_paths(text.decode(errors="surrogateescape"))
            for number, (token, path) in enumerate(tokens):
                if number % _TOKENS_PER_PACE == 0:
                    self._pace()
                if len(path) > 2 * MAX_DEPTH:  # The cost of a token grows with its depth.
                    break
                if len(path) == len(parts) and list(map(str, path)) == parts:
                    return token
        return "null"


def unwrap_form(start: bytes, rest: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the decoded value of a form's only field, `payload`, piece by piece."""
    cut_escape = b""
    for piece in chain([start.removeprefix(FORM_PREFIX)], rest):
        text = cut_escape + piece
        end = text.index(b"%", -2) if b"%" in text[-2:] else len(text)
        cut_escape = text[end:]
        # The body may be forged, and decoding it as quoted-printable is much cheaper than `unquote`.
        yield a2b_qp(text[:end].replace(b"=", b"%3D").replace(b"%", b"=").replace(b"+", b" "))


def _parse_form(text: str) -> dict[str, Any] | None:
    """Return a form's fields, or None for other text, which `curl -d` also declares a form."""
    with suppress(ValueError):
        fields = parse_qs(
            text,
            keep_blank_values=True,
            strict_parsing=True,
            errors="strict",
            max_num_fields=_MAX_FORM_FIELDS,
        )
        if not re.search(r'(?:^|&)[^=&]*[\s"]', text):
            return {name: found if found[1:] else found[0] for name, found in fields.items()}
    return None


def _walk(value: Any, path: JsonPointer) -> object:
    # The library would index into a string, and format a whole object that lacks a member.
    for part in path.parts:
        if isinstance(value, dict):
            value = value.get(part)
        else:
            value = path.walk(value, part) if isinstance(value, list) else None
    return value


def _extract_last_members(end: bytes) -> bytes:
    """Return an object with the complete top-level members in the end of a JSON object."""
    depth = length = 0
    for token in _REVERSED_TOKEN.finditer(end[::-1]):
        if token[0] in b"]}":
            depth += 1
        elif token[0] in b"[{":
            depth -= 1
        if depth == 1 and token[0] == b",":
            length = token.start()
    return b"{" + end[len(end) - length :]
