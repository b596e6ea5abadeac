"""Render JSON as a foldable tree for the `json_block` macro, or as indented text for editors.

The viewer works on JSON text, so numbers, key order and duplicate keys stay as they were received.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator, Sized
from dataclasses import dataclass, field
from typing import Any

from markupsafe import Markup

from blueprints.console.common.filters import escape_invisible, plural, untrusted_block
from restante.accounts.redaction import MARK, TOKEN, RedactedJson, split_pointer
from restante.inbox.events.json_text import count_values
from restante_server.escaping import make_readable

MAX_RAW_BYTES = 256 * 1024
"""The raw view shows this much. Longer JSON can be downloaded."""
MAX_MESSAGE_BYTES = 16 * 1024
MAX_MESSAGES_BYTES = 96 * 1024
"""A page with many messages shows this much of them in total."""
MAX_TREE_BYTES = 64 * 1024
MAX_TREE_TOKENS = 6_000
"""The tree stops after this many keys, values and brackets."""
MAX_TREE_DEPTH = 16
"""Deeper values are shown on one line."""
MAX_UNFOLDED_TOKENS = 400
"""In a larger tree, nested objects and arrays start folded."""
_BYTES_PER_TOKEN = 16
_CLOSING = {"{": "}", "[": "]"}
_POINTER = re.compile(r"(?<![\w/~.-])(?:/[\w~.-]+)+")
_MAX_POINTERS = 32
_REDACTED = re.compile(f"{MARK}([^{MARK}]*){MARK}")
_ASTRAL_ESCAPE = re.compile(r"\\\\|\\U([0-9a-f]{8})")
MAX_INDENTED = 512 * 1024
"""Characters of indented text. Indentation can make deeply nested JSON 60 times as long."""
MAX_INDENTED_VALUES = 20_000


@dataclass(frozen=True, slots=True)
class JsonView:
    """JSON that is ready for a template.

    Attributes:
        tree: The HTML of the tree.
        raw: The JSON text. A redacted value is the string `[redacted: RULE]`, and an invisible
            character is a JSON escape, so a copy is valid JSON.
        can_fold: The tree has nested objects or arrays.
        is_tree_complete: The tree shows all of `raw`.
        is_raw_complete: `raw` is the whole text.
    """

    tree: Markup
    raw: str
    can_fold: bool
    is_tree_complete: bool
    is_raw_complete: bool


@dataclass(slots=True)
class _Node:
    token: str
    key: str | None = None
    children: list[_Node] = field(default_factory=list)
    is_closed: bool = False
    is_error: bool = False
    contains_error: bool = False


def choose_message_bytes(messages: Iterable[Sized | None]) -> int:
    """Return how many bytes of each message a page can show within its budget."""
    sizes, max_bytes = [len(message) for message in messages if message], MAX_MESSAGE_BYTES
    while sum(min(size, max_bytes) for size in sizes) > MAX_MESSAGES_BYTES:
        max_bytes //= 2
    return max_bytes


def read_json(value: Any, max_bytes: int) -> bytes:
    """Return the text of a value that `view_json` accepts. It may end at any point after `max_bytes`."""
    if isinstance(value, RedactedJson):
        return value.read(max_bytes)
    if isinstance(value, bytes):
        return value
    return json.dumps(value, ensure_ascii=False, default=str).encode(errors="backslashreplace")


def view_json(value: Any, error: str | None = None, max_bytes: int = MAX_RAW_BYTES) -> JsonView:
    """Prepare JSON for display.

    Args:
        value: JSON text as bytes or `RedactedJson`, or any value that `json.dumps` accepts.
        error: An error message. The first value that a JSON Pointer in it names is highlighted.
        max_bytes: The amount of text to show.
    """
    value = read_json(value, max_bytes)
    text = _decode_start(value, min(max_bytes, MAX_TREE_BYTES))
    tokens = (match[0] for match in TOKEN.finditer(text) if match[0] not in (",", ":"))
    roots, count = _parse(tokens, min(MAX_TREE_TOKENS, max_bytes // _BYTES_PER_TOKEN))
    for pointer in _POINTER.findall(error or "")[:_MAX_POINTERS]:
        if roots and _mark_error(roots[0], split_pointer(pointer)):
            break
    fold = count > MAX_UNFOLDED_TOKENS
    raw = _format_raw(_decode_start(value, max_bytes))
    fits = next(tokens, None) is None and min(len(value), max_bytes) <= MAX_TREE_BYTES
    return JsonView(
        tree=Markup("").join(_render(root, 0, comma="", fold=fold) for root in roots),
        raw=raw,
        can_fold=any(child.children for root in roots for child in root.children),
        is_tree_complete=fits,
        is_raw_complete=len(value) <= max_bytes,
    )


def read_json_string(value: bytes, max_bytes: int) -> str | None:
    """Return the start of the text if the JSON is a string, and None for any other value."""
    text = _decode_start(value, max_bytes).strip()
    return _decode(text) if text.startswith('"') else None


def _decode_start(value: bytes, max_bytes: int) -> str:
    text = value[:max_bytes].decode(errors="ignore" if value[max_bytes:] else "backslashreplace")
    is_cut_inside_mark = text.count(MARK) % 2
    return text.rpartition(MARK)[0] if is_cut_inside_mark else text


def _parse(tokens: Iterator[str], max_tokens: int) -> tuple[list[_Node], int]:
    """Build the tree from up to `max_tokens` tokens. The text may be incomplete or invalid."""
    top = _Node("[")
    stack, key, count = [top], None, 0
    for token in tokens:
        count += 1
        parent = stack[-1]
        if token in ("]", "}"):
            if parent is not top:
                stack.pop().is_closed = True
        elif parent.token == "{" and key is None:
            key = token
        else:
            node, key = _Node(token, key), None
            parent.children.append(node)
            if token in _CLOSING:
                stack.append(node)
        if count >= max_tokens:
            break
    return top.children, count


def _mark_error(root: _Node, path: tuple[str, ...]) -> bool:
    """Mark the value at `path` and its ancestors. Return whether the value exists."""
    nodes = [root]
    for part in path:
        named = {
            str(index) if child.key is None else _decode(child.key): child
            for index, child in enumerate(nodes[-1].children)
        }
        if part not in named:
            return False
        nodes.append(named[part])
    for node in nodes:
        node.contains_error = True
    nodes[-1].is_error = True
    return True


def _render(node: _Node, depth: int, *, comma: str, fold: bool) -> Markup:
    key = "" if node.key is None else _span("json-key", _format_string(node.key)) + ": "
    attributes = Markup(' class="error-line"') if node.is_error else ""
    if not node.children or depth >= MAX_TREE_DEPTH:
        return Markup("<div{}>{}{}</div>").format(attributes, key, _render_value(node, comma))
    last = node.children[-1]
    children = Markup("").join(
        _render(child, depth + 1, comma="" if child is last else ",", fold=fold)
        for child in node.children
    )
    closing = _CLOSING[node.token] + comma if node.is_closed else "…"
    size = plural(len(node.children), "field" if node.token == "{" else "item")
    return Markup(
        '<details{}><summary{}>{}{}<span class="json-folded"> {} {}</span></summary>'
        '<div class="json-children">{}</div><div>{}</div></details>'
    ).format(
        "" if fold and depth and not node.contains_error else " open",
        attributes,
        key,
        node.token,
        size if node.is_closed else f"at least {size}",
        closing,
        children,
        closing,
    )


def _render_value(node: _Node, comma: str) -> Markup:
    token = node.token
    if token in _CLOSING:
        return untrusted_block(_format_raw(_join_tokens(node)) + comma)
    if token.startswith(MARK):
        chip = Markup('<span class="redacted" title="{}">redacted</span>')
        return chip.format(token.strip(MARK)) + comma
    if not token.startswith('"'):
        kind = "json-literal" if token in ("true", "false", "null") else "json-number"
        return _span(kind, escape_invisible(token)) + comma
    if "\n" in (text := _decode(token)).strip():
        return _span("json-string json-lines", untrusted_block(text))
    return _span("json-string", _format_string(token)) + comma


def _join_tokens(root: _Node) -> str:
    """Return a value as text on one line. It uses no recursion, because the depth is not limited."""
    parts: list[str] = []
    pending: list[_Node | str] = [root]
    while pending:
        item = pending.pop()
        if isinstance(item, str):
            parts.append(item)
            continue
        parts.append(item.token if item is root or not item.key else f"{item.key}: {item.token}")
        if item.token in _CLOSING:
            pending.append(_CLOSING[item.token] if item.is_closed else "")
            pending += [part for child in reversed(item.children) for part in (child, ", ")][:-1]
    return "".join(parts)


def _span(kind: str, text: str) -> Markup:
    return Markup('<span class="{}">{}</span>').format(kind, text)


def _decode(token: str) -> str:
    """Return the text of a string token, even if the size limit has cut it."""
    for candidate in (token, token + '"', token.rpartition("\\")[0] + '"'):
        try:
            return str(json.loads(candidate)) if token.startswith('"') else token
        except ValueError:
            continue
    return token


def _format_string(token: str) -> Markup:
    """Return a string token with letters in place of their Unicode escapes."""
    readable = json.dumps(_decode(token), ensure_ascii=False) if "\\u" in token else token
    return untrusted_block(readable)


def _format_raw(text: str) -> str:
    labelled = _REDACTED.sub(lambda match: json.dumps(f"[redacted: {match[1]}]"), text)
    visible = escape_invisible(re.sub("\r\n?", "\n", labelled).replace("\t", "  "), keep="\n")
    # JSON writes a character above U+FFFF as two escapes.
    return _ASTRAL_ESCAPE.sub(
        lambda match: (
            json.dumps(chr(min(int(match[1], 16), 0x10FFFF)))[1:-1] if match[1] else match[0]
        ),
        visible,
    )


def format_json(payload: bytes) -> str:
    """Indent JSON by two spaces, keeping the order of keys and the digits of numbers.

    Invalid UTF-8 is shown as hexadecimal escapes. JSON that would grow beyond MAX_INDENTED, or has
    more than MAX_INDENTED_VALUES values, is returned without indentation.
    """
    text = payload.decode("utf-8", "backslashreplace")
    if count_values(payload) > MAX_INDENTED_VALUES:
        return text
    parts: list[str] = []
    depth, length, previous = 0, 0, ""
    for match in TOKEN.finditer(text):
        token = make_readable(match[0])
        if token in "]}":
            depth -= 1
            parts.append(token if previous in ("[", "{") else _newline(depth) + token)
        elif token in (",", ":"):
            parts.append(token + (" " if token == ":" else ""))
        else:
            parts.append(_newline(depth) + token if previous in ("[", "{", ",") else token)
            if token in "[{":
                depth += 1
        length, previous = length + len(parts[-1]), token
        if length > MAX_INDENTED:
            return text
    return "".join(parts)


def with_redaction_labels(text: str) -> str:
    """Return the text with each redacted value written as `[redacted: RULE]`."""
    return _REDACTED.sub(r"[redacted: \1]", text)


def _newline(depth: int) -> str:
    return "\n" + "  " * depth
