"""Parse JSON bodies while preserving their payloads byte for byte.

orjson parses and validates the whole body. A second, shallow scan of the bytes finds where each raw
field starts and ends. It also rejects duplicate keys in the envelope (everything outside the raw
fields), because RFC 8259, section 4, does not say which one wins. Payloads are not scanned.

Parsing takes up to 40 bytes of memory for each byte of text. A batch with very many values is
therefore reduced to an outline first, and its payloads are validated one at a time.
"""

from __future__ import annotations

import re
from collections import Counter
from contextlib import suppress
from typing import Any, NamedTuple

import orjson
from pydantic_core import from_json

from restante.errors import PayloadTooLarge
from restante.inbox.events.json_text import MAX_DEPTH, STRING, count_values, find_end
from restante_server.fairness.scheduler import pace

# All quantifiers are possessive. The text is valid JSON, so backtracking is never needed.
_FIELD = re.compile(
    rb'[\s,]*+"([^"\\]*+(?>\\.[^"\\]*+)*+)"\s*+:\s*+(?>(' + STRING + rb'|[^\s,\]}"\[{]++)?)'
)
# Typed as Any because these always match valid JSON, so callers need not check for None.
_SCALAR: Any = re.compile(STRING + rb'|[^\s,\]}"\[{]++')
_SPACE: Any = re.compile(rb"[\s,]*+")
_END: Any = re.compile(rb"\s*+}")
_END_OF_ARRAY: Any = re.compile(rb"\s*+\]")
_STRING_OR_NAME = re.compile(rb"(" + STRING + rb")(?>(\s*+:\s*+(?=[\[{]))?)")
_OBJECT, _ARRAY, _ESCAPE = b"{[\\"
_OPENING: dict[type, int] = {dict: _OBJECT, list: _ARRAY}
# No valid envelope is this deep. Anything deeper is rejected later as an unknown field.
_MAX_SCAN_DEPTH = 6


MAX_ENVELOPE_PARTS = 50_000
"""The limit on an envelope's fields and array items. 1,000 publications need fewer than 40,000."""

DENSE_VALUES = 4 * MAX_ENVELOPE_PARTS
"""A batch with more values than this is not parsed in one piece."""


class EnvelopeTooComplex(Exception):
    """The envelope has more fields and array items than any valid body."""


class InvalidJsonObject(Exception):
    """The text is not a JSON object, or has a duplicate key. The message says where."""


class RawJson(NamedTuple):
    """A JSON value, both as the bytes that were received and parsed."""

    text: bytes
    value: Any


def read_object(
    text: bytes, raw: frozenset[str], *, largest_raw: int | None = None
) -> dict[str, Any]:
    """Parse a JSON object, and preserve some of its fields as the bytes that were received.

    Args:
        text: The request body.
        raw: The names of the fields, at any level of the envelope, that become `RawJson` or None.
        largest_raw: For large bodies: the size in bytes above which the caller rejects every raw
            field. The `RawJson.value` of an array or object may then have nothing but its `type`.

    Raises:
        InvalidJsonObject: The text is not a JSON object, repeats a key or is nested too deeply.
        EnvelopeTooComplex: The envelope has more than `MAX_ENVELOPE_PARTS` fields and items.
        PayloadTooLarge: A raw field in a dense batch has not ended after `largest_raw` bytes.
    """
    ends: dict[int, int] = {}
    try:
        if (
            largest_raw is not None
            and len(text) > DENSE_VALUES
            and count_values(text) > DENSE_VALUES
        ):
            value = orjson.loads(_outline(text, raw, largest_raw, ends))
        else:
            value = orjson.loads(text)
    except orjson.JSONDecodeError as error:
        # A position within the outline or a single payload would be misleading, so omit it.
        raise InvalidJsonObject(_explain(error, has_position=not ends)) from None
    if type(value) is not dict:
        raise InvalidJsonObject(
            "The request body must be a JSON object, not an array or a single value."
        )
    # Each part takes at least two bytes. The limit bounds the scan and the number of field errors.
    if len(text) > 2 * MAX_ENVELOPE_PARTS and _has_too_many_parts(value, raw):
        raise EnvelopeTooComplex
    # Fast path: every key is followed by a colon, and parsing drops duplicate keys. So if the text
    # has exactly as many colons as the parsed value has keys, there are no duplicates.
    if not _may_contain_key(text, raw) and text.count(b":") == _count_keys(value, 0):
        return value
    try:
        _Scanner(text, raw, ends).scan_object(text.index(b"{") + 1, value, 0)
    except (KeyError, IndexError, TypeError, AttributeError):
        # The text and the parsed value can only disagree if a key is duplicated.
        raise InvalidJsonObject(
            "A field appears twice in one object of the request body. Send each field once."
        ) from None
    return value


def _explain(error: orjson.JSONDecodeError, *, has_position: bool) -> str:
    if "number is infinity" not in error.msg:
        return f"The request body is not valid JSON: {error if has_position else error.msg}."
    pointer = _build_pointer(error.doc[: error.pos].encode()) if has_position else ""
    return (
        f"A number in {pointer[:200] or 'the request body'} is beyond the limit of about 1.8e308. "
        "Send it as a string."
    )


def _outline(text: bytes, raw: frozenset[str], largest_raw: int, ends: dict[int, int]) -> bytes:
    """Return the text with each raw array or object emptied, and record in `ends` where they end.

    The text has not been validated yet, so the work must stay linear for any input.
    """
    outline: list[bytes] = []
    offset = copied = strings = values = 0
    while (quote := text.find(b'"', offset)) >= 0 and (
        string := _STRING_OR_NAME.match(text, quote)
    ):
        strings, values = strings + 1, values + count_values(text[offset:quote])
        if max(strings, values) > 2 * MAX_ENVELOPE_PARTS:  # A field has at most two strings.
            raise EnvelopeTooComplex
        offset = string.end()
        if string[2] is None or orjson.loads(string[1]) not in raw:
            continue
        pace()
        outline.append(text[copied:offset])
        end = find_end(text, offset, offset + largest_raw)
        if end is None:
            _check_size(text[offset : offset + largest_raw + 1], largest_raw, b"".join(outline))
            raise InvalidJsonObject(
                f"The value of {string[1].decode()} is incomplete or nested deeper than "
                f"{MAX_DEPTH} levels. Check its brackets, or reduce the nesting."
            )
        ends[offset] = end
        outline.append(_validate_and_empty(text[offset:end]))
        offset = copied = end
    if values + count_values(text[offset:]) > 2 * MAX_ENVELOPE_PARTS:
        raise EnvelopeTooComplex
    return b"".join(outline) + text[copied:]


def _check_size(start: bytes, limit: int, before: bytes) -> None:
    """Raise PayloadTooLarge if `start`, which follows `before`, is cut off at the limit."""
    closed = (start + end_of_string + b"]" * MAX_DEPTH for end_of_string in (b"", b' "'))
    if len(start) > limit and any(map(find_end, closed)):  # Otherwise it is nested too deeply.
        raise PayloadTooLarge(
            f"A value has more than {limit} bytes. Send a smaller one, or store the data elsewhere "
            "and send its URL.",
            pointer=_build_pointer(before),
            limit_bytes=limit,
        )


def _build_pointer(before: bytes) -> str:
    """Return the JSON Pointer of the value that follows the start of a body."""
    pointer = ""
    with suppress(ValueError):
        value = from_json(before + b"[]", allow_partial=True)
        while value and type(value) in (dict, list):
            key = next(reversed(value)) if type(value) is dict else len(value) - 1
            pointer, value = f"{pointer}/{key!s:.64}", value[key]
    return pointer


def _validate_and_empty(text: bytes) -> bytes:
    """Validate an array or object, and return it with only its `type`."""
    value = orjson.loads(text)
    if type(value) is dict and type(value.get("type")) is str:
        return orjson.dumps({"type": value["type"]})
    return b"{}" if text[0] == _OBJECT else b"[]"


def _has_too_many_parts(value: dict[str, Any], raw: frozenset[str]) -> bool:
    """Return whether there are too many fields and items outside the raw fields."""
    parts, stack = 0, [value]
    while stack and parts <= MAX_ENVELOPE_PARTS:
        container: Any = stack.pop()
        parts += len(container)
        if parts <= MAX_ENVELOPE_PARTS:
            inner = (
                container
                if type(container) is list
                else (v for name, v in container.items() if name not in raw)
            )
            stack += [item for item in inner if type(item) in (dict, list)]
    return parts > MAX_ENVELOPE_PARTS


def _may_contain_key(text: bytes, raw: frozenset[str]) -> bool:
    """Return whether the text may contain a key from `raw`. Any escape could be hiding one."""
    return _ESCAPE in text or any(b'"%b"' % name.encode() in text for name in raw)


def _count_keys(value: Any, depth: int) -> int:
    """Count the keys of all nested objects. Return -1 if the value is too deep for an envelope."""
    if depth > _MAX_SCAN_DEPTH:
        return -1
    count = 0
    nested = value
    if type(value) is dict:
        count, nested = len(value), value.values()
    for item in nested:
        if type(item) in (dict, list):
            nested_count = _count_keys(item, depth + 1)
            if nested_count < 0:
                return -1
            count += nested_count
    return count


class _Scanner:
    """A single scan of a text that orjson has accepted. It wraps raw fields in `RawJson`."""

    __slots__ = ("ends", "raw", "text")

    def __init__(self, text: bytes, raw: frozenset[str], ends: dict[int, int]) -> None:
        self.text = text
        self.ends = ends  # The end offset of each value that `_outline` skipped, by start offset.
        self.raw = raw

    def scan_object(self, offset: int, value: dict[str, Any], depth: int) -> int:
        """Scan an object from just after its `{`, and return the offset after its `}`."""
        text, raw, names = self.text, self.raw, []
        while (field := _FIELD.match(text, offset)) is not None:
            encoded_name, scalar = field.groups()
            name = (
                encoded_name.decode()
                if b"\\" not in encoded_name
                else orjson.loads(b'"' + encoded_name + b'"')
            )
            names.append(name)
            offset = field.end()
            if name in raw:
                start = field.start(2) if scalar is not None else offset
                offset = offset if scalar is not None else self.skip(offset)
                if value[name] is not None:  # As for any field, null means absent.
                    value[name] = RawJson(text[start:offset], value[name])
            elif scalar is None:
                offset = self.scan_container(offset, value[name], depth)
        if len(names) > len(value):
            duplicate = Counter(names).most_common(1)[0][0]
            raise InvalidJsonObject(
                f"The field {duplicate[:64]!r} appears twice in one object. Send each field once."
            )
        end: int = _END.match(text, offset).end()
        return end

    def scan_array(self, offset: int, value: list[Any], depth: int) -> int:
        """Scan an array from just after its `[`, and return the offset after its `]`."""
        text = self.text
        for item in value:
            offset = _SPACE.match(text, offset).end()
            if type(item) in (dict, list):
                pace()
                offset = self.scan_container(offset, item, depth)
            else:
                offset = _SCALAR.match(text, offset).end()
        end: int = _END_OF_ARRAY.match(text, offset).end()
        return end

    def scan_container(self, offset: int, value: Any, depth: int) -> int:
        """Scan the array or object that starts at `offset`, and return the offset after it."""
        if self.text[offset] != _OPENING[type(value)]:
            raise KeyError  # `value` belongs to a later field with the same key.
        if depth < _MAX_SCAN_DEPTH:
            if type(value) is dict:
                return self.scan_object(offset + 1, value, depth + 1)
            if any(type(item) in (dict, list) for item in value):
                return self.scan_array(offset + 1, value, depth + 1)
        return self.skip(offset)

    def skip(self, offset: int) -> int:
        """Return the offset after an array or object, without scanning its fields."""
        if offset in self.ends:
            return self.ends[offset]
        text = self.text
        closing_bracket = b"}" if text[offset] == _OBJECT else b"]"
        end = text.index(closing_bracket, offset) + 1
        inner = text[offset + 1 : end]
        # Fast path: this bracket closes the value if nothing is nested and the bracket is outside
        # any string, which an even number of unescaped quotes shows.
        if (
            _OBJECT not in inner
            and _ARRAY not in inner
            and inner.count(b'"') % 2 == 0
            and (_ESCAPE not in inner or b'\\"' not in inner)
        ):
            return end
        pace()
        nested_end = find_end(text, offset)
        if nested_end is None:
            raise InvalidJsonObject(
                f"The request body is nested deeper than {MAX_DEPTH} levels. Reduce the "
                "nesting, or encode the deeper part as a string."
            )
        return nested_end
