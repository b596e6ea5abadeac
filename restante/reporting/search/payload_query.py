"""Match a payload against text, or against `path = value`."""

from __future__ import annotations

import json
import re
import unicodedata
from functools import cache

from restante.accounts.redaction import MARK, RedactedJson, iter_token_paths, split_pointer
from restante.inbox.events.json_text import count_values

# The cost of each kind of work, as the number of bytes of plain text that take as long to search.
VALUE_COST = 64
ESCAPE_COST = 16
NON_ASCII_BYTE_COST = 4
REDACTED_BYTE_COST = 4

_ESCAPES = re.compile(r'((?:\\u[0-9a-fA-F]{4}|\\["\\/bfnrt])+)')
_PIECE = re.compile(r".{1,64}(?:[^\w\0-\x7f]|[\u1160-\u11ff]){0,30}", re.DOTALL)
"""Some text, with the combining marks or Hangul vowels and finals that follow it.

Normalizing takes quadratic time in a run of marks. No real text has more than 30 in a row
(Unicode UAX 15, section 13), so the text is normalized in such pieces.
"""
_ASCII = bytes(range(128))
_PLACEHOLDER = re.compile(f"{MARK}[^{MARK}]*{MARK}")
_AFTER_NAME = re.compile(r'" ?: ?')
_CONDITION = re.compile(r"([^=]+?)\s*==?\s*(.+)", re.DOTALL)
_PATH_PART = re.compile(r"""\[['"]([^'"]*)['"]\]|\[(\d+|\*)\]|([^.\[\]]+)""")
_ANY = "*"


def decode_escapes(text: str) -> str:
    r"""Replace JSON escapes such as `\u00fc` and `\"` with their characters, except for NUL."""
    parts = _ESCAPES.split(text)
    if escapes := '","'.join(parts[1::2]):
        parts[1::2] = [part.replace(MARK, " ") for part in json.loads(f'["{escapes}"]')]
    return "".join(parts)


def _fold(text: str) -> str:
    """Remove differences of case, Unicode composition and white space."""
    if not text.isascii():
        text = "".join([unicodedata.normalize("NFC", piece) for piece in _PIECE.findall(text)])
    return _AFTER_NAME.sub('":', " ".join(text.casefold().split()))


class PayloadQuery:
    """What a member typed into the payload search.

    A payload matches if it contains the text. If the text has the form `path = value`, a payload
    also matches if it has that value there. The path is `lines[0].sku`, `$.lines[*].sku` or
    `/lines/*/sku`. Case and JSON escapes are ignored.

    Attributes:
        cost: The work of all calls of `match`, as the bytes of plain text that take as long.
    """

    def __init__(self, text: str) -> None:
        text = text.replace(MARK, " ")
        self._needles = {_fold(text), _fold(decode_escapes(text))} - {""}
        self.cost = 0
        self._path: tuple[str, ...] = ()
        self.value = text.strip()
        """The text to point out in a matching payload."""
        if condition := _CONDITION.fullmatch(self.value):
            self._path = tuple(_fold(part) for part in _parse_path(condition[1]))
            self.value = _unquote(condition[2])

    def match(self, payload: RedactedJson) -> bytes | None:
        """Return the redacted payload if it matches, or else None. Placeholders never match."""
        visible = payload.read()
        text = _PLACEHOLDER.sub(MARK * 2, visible.decode(errors="replace"))
        self.cost += len(payload) + NON_ASCII_BYTE_COST * len(visible.translate(None, _ASCII))
        self.cost += ESCAPE_COST * text.count("\\")
        if payload.rules:
            self.cost += VALUE_COST * count_values(visible) + REDACTED_BYTE_COST * len(payload)
        folded = _fold(decode_escapes(text))
        if any(needle in folded for needle in self._needles):
            return visible
        if not self._path or _fold(self.value) not in folded:
            return None
        self.cost += VALUE_COST * count_values(visible)
        return visible if self._has_value(text) else None

    def _has_value(self, text: str) -> bool:
        value, fold = _fold(self.value), cache(_fold)  # A long name can be in many paths.
        names = [(depth, name) for depth, name in enumerate(self._path) if name != _ANY]
        return any(
            len(path) == len(self._path)
            and fold(_unquote(token)) == value
            and all(fold(str(path[depth])) == name for depth, name in reversed(names))
            for token, path in iter_token_paths(text)
        )


def _parse_path(text: str) -> tuple[str, ...]:
    if text.startswith("/"):
        return split_pointer(text)
    return tuple(
        "".join(groups) for groups in _PATH_PART.findall(re.sub(r"^\$(?=[.\[])", "", text))
    )


def _unquote(text: str) -> str:
    is_quoted = len(text) > 1 and text[0] == text[-1] and text[0] in "\"'"
    return decode_escapes(text[1:-1]) if is_quoted else text
