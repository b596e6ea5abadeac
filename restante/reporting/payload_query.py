"""Match a payload against text, or against `path = value`."""

from __future__ import annotations

import json
import re
import unicodedata

from restante.accounts.redaction import MARK, iter_token_paths, split_pointer
from restante.cooperation import cooperative

_ESCAPES = re.compile(r'(?:\\u[0-9a-fA-F]{4}|\\["\\/bfnrt])+')
_PLACEHOLDER = re.compile(f"{MARK}[^{MARK}]*{MARK}")
_AFTER_NAME = re.compile(r'" ?: ?')
_CONDITION = re.compile(r"([^=]+?)\s*==?\s*(.+)", re.DOTALL)
_PATH_PART = re.compile(r"""\[['"]([^'"]*)['"]\]|\[(\d+|\*)\]|([^.\[\]]+)""")
_ANY = "*"


def decode_escapes(text: str) -> str:
    r"""Replace JSON escapes such as `\u00fc` and `\"` with their characters, except for NUL."""
    return _ESCAPES.sub(lambda match: json.loads(f'"{match[0]}"').replace(MARK, " "), text)


def _fold(text: str) -> str:
    """Remove differences of case, Unicode composition and white space."""
    spaced = " ".join(unicodedata.normalize("NFC", text).casefold().split())
    return _AFTER_NAME.sub('":', spaced)


class PayloadQuery:
    """What an operator typed into the payload search.

    A payload matches if it contains the text. If the text has the form `path = value`, a payload
    also matches if it has that value there. The path is `lines[0].sku`, `$.lines[*].sku` or
    `/lines/*/sku`. Case and JSON escapes are ignored.
    """

    def __init__(self, text: str) -> None:
        text = text.replace(MARK, " ")
        self._needles = {_fold(text), _fold(decode_escapes(text))} - {""}
        self._path: tuple[str, ...] = ()
        self.value = text.strip()
        """The text to point out in a matching payload."""
        if condition := _CONDITION.fullmatch(self.value):
            self._path = tuple(_fold(part) for part in _parse_path(condition[1]))
            self.value = _unquote(condition[2])

    def matches(self, payload: bytes) -> bool:
        """Return whether a payload matches. Redact it first: its placeholders never match."""
        text = _PLACEHOLDER.sub(MARK * 2, payload.decode(errors="replace"))
        folded = _fold(decode_escapes(text))
        if any(needle in folded for needle in self._needles):
            return True
        value = _fold(self.value)
        if not self._path or value not in folded:
            return False
        return any(
            path is not None and self._is_at(path) and _fold(_unquote(token[0])) == value
            for token, path in cooperative(iter_token_paths(text))
        )

    def _is_at(self, path: tuple[str, ...]) -> bool:
        return len(path) == len(self._path) and all(
            wanted in (_ANY, _fold(part)) for wanted, part in zip(self._path, path, strict=True)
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
