"""Hide the payload values that a tenant does not want its operators to see.

A rule is a JSON Pointer (RFC 6901) in which `*` matches every field or array element. Redaction
works on the JSON text, so all other tokens stay exactly as they were received.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Sequence
from typing import Any

import orjson

from restante.errors import ValidationFailed

MARK = "\0"
"""The delimiter around the rule that replaces a redacted value. JSON text cannot contain NUL."""
MAX_RULES = 50
MAX_RULE_LENGTH = 200
ANY = "*"
TOKEN = re.compile(r'"(?>[^"\\]++|\\.)*+"?|\0[^\0]*\0|[\[\]{},:]|[^\s\[\]{},:"\0]+|\0')
"""Matches a JSON token or the placeholder for a redacted value."""


def check_rules(rules: Sequence[str], *, pointer: str) -> tuple[str, ...]:
    """Return the rules sorted and without duplicates, or raise ValidationFailed."""
    if len(rules) > MAX_RULES:
        raise ValidationFailed.at(
            pointer, f"must have at most {MAX_RULES} paths, but has {len(rules)}"
        )
    for index, rule in enumerate(rules):
        if (
            not re.fullmatch(r"(/([^~/\0]|~[01])+)+", rule)
            or len(rule) > MAX_RULE_LENGTH
            or not rule.isprintable()
        ):
            raise ValidationFailed.at(
                f"{pointer}/{index}",
                f"must be a JSON Pointer of at most {MAX_RULE_LENGTH} characters, such as "
                "/customer/iban or /lines/*/price",
            )
    return tuple(sorted(set(rules)))


def split_pointer(pointer: str) -> tuple[str, ...]:
    """Split a JSON Pointer into its unescaped parts."""
    return tuple(p.replace("~1", "/").replace("~0", "~") for p in pointer.split("/")[1:])


def redact(payload: bytes, rules: Sequence[str]) -> bytes:
    """Replace each matching value with its rule. A payload that is not JSON is redacted entirely."""
    if not rules:
        return payload
    try:
        orjson.loads(payload)
        text = payload.decode()
    except (orjson.JSONDecodeError, UnicodeDecodeError):
        return f"{MARK}{rules[0]}{MARK}".encode()
    output: list[str] = []
    # For each open array or object: the rules that can match inside it, and the array index.
    containers: list[_Matcher] = []
    indexes: list[int | None] = []
    # The matcher for the next value.
    matcher = _Matcher([(rule, split_pointer(rule)) for rule in rules])
    tokens = (match[0] for match in TOKEN.finditer(text))
    previous = ""
    for token in tokens:
        if token in "]}":
            del containers[-1], indexes[-1]
        elif token not in ",:":
            starts_item = previous in ("[", "{", ",")
            if starts_item and (index := indexes[-1]) is not None:
                matcher, indexes[-1] = containers[-1].enter(str(index)), index + 1
            if starts_item and indexes[-1] is None:
                matcher = containers[-1].enter(_decode_name(token))
            elif matcher.matched is not None:
                _skip_value(token, tokens)
                output.append(previous := f"{MARK}{matcher.matched}{MARK}")
                continue
            elif token in "[{":
                containers.append(matcher)
                indexes.append(0 if token == "[" else None)
        output.append(previous := token)
    return "".join(output).encode()


class _Matcher:
    """The rules that match the path so far, each with its remaining parts.

    Steps are cached, so a value costs one lookup instead of a comparison of its path with every rule.
    """

    def __init__(self, rules: list[tuple[str, tuple[str, ...]]]) -> None:
        self.matched = next((rule for rule, parts in rules if not parts), None)
        self._rules = [(rule, parts) for rule, parts in rules if parts]
        self._names = {parts[0] for _, parts in self._rules}
        self._steps: dict[str, _Matcher] = {}

    def enter(self, name: str) -> _Matcher:
        """Return the matcher for the field or array index `name`."""
        if not self._rules:
            return self
        name = name if name in self._names else ANY
        if name not in self._steps:
            self._steps[name] = _Matcher(
                [(rule, parts[1:]) for rule, parts in self._rules if parts[0] in (ANY, name)]
            )
        return self._steps[name]


def _skip_value(first: str, tokens: Iterator[str]) -> None:
    depth = int(first in "[{")
    while depth:
        token = next(tokens)
        depth += (token in "[{") - (token in "]}")


def find_patched_rule(patch: Any, rules: Sequence[str]) -> str | None:
    """Return the first rule whose values a merge patch (RFC 7396) could change, or None.

    The patch can write at, above or below the rule's path. An object that is merged into an array
    replaces the whole array.
    """
    return next(
        (rule for rule in rules if _patch_touches(patch, split_pointer(rule), nested=False)), None
    )


def _patch_touches(patch: Any, parts: Sequence[str], *, nested: bool) -> bool:
    if not parts or type(patch) is not dict:
        return True
    name, rest = parts[0], parts[1:]
    if nested and (name == ANY or name.isdecimal()):
        return True  # The value may be an array in some payloads.
    children = patch.values() if name == ANY else [patch[name]] if name in patch else []
    return any(_patch_touches(value, rest, nested=True) for value in children)


def iter_token_paths(text: str) -> Iterator[tuple[re.Match[str], tuple[str, ...] | None]]:
    """Yield each token of JSON text with the path of the value that it starts, or with None."""
    stack: list[tuple[str, str | int]] = []
    is_name = False
    for match in TOKEN.finditer(text):
        token = match[0]
        if token in "]}":
            if stack:
                stack.pop()
            yield match, None
        elif token in (",", ":"):
            if stack and token == ",":
                kind, key = stack[-1]
                stack[-1] = (kind, key + 1 if isinstance(key, int) else key)
            is_name = token == "," and bool(stack) and stack[-1][0] == "{"
            yield match, None
        elif is_name and stack:
            stack[-1] = ("{", _decode_name(token))
            yield match, None
        else:
            yield match, tuple(str(key) for _, key in stack)
            if token in "[{":
                stack.append((token, 0 if token == "[" else ""))
        is_name = is_name if token in (",", ":") else token == "{"


def _decode_name(token: str) -> str:
    try:
        return str(json.loads(token))
    except ValueError:
        return token
