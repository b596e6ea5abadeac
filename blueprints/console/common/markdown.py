"""Render a result as Markdown, without hiding anything that would be posted.

Only punctuation turns into formatting. Links, images, HTML, entities and escapes stay as written.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence

from markdown_it import MarkdownIt
from markdown_it.rules_inline import StateInline
from markdown_it.token import Token
from markupsafe import Markup

from blueprints.console.common.filters import escape_code, untrusted_block

_MAX_LENGTH = 20_000
_MAX_CELLS = 10_000
_MAX_COLUMNS = 8
_MAX_LIST_DIGITS = 3
_RULES = [
    "heading",
    "list",
    "blockquote",
    "fence",
    "code",
    "hr",
    "emphasis",
    "backticks",
    "newline",
]
_VERBATIM = re.compile(
    r"""
    \\.                            # An escape.
    | <[!/a-zA-Z][^<>\n]*          # A tag, a comment or a URL in angle brackets.
    | \]\([^)\n]* | \]:.*          # The target and title of a link or a definition.
    | ://\S*[^\s*]                 # The rest of a URL.
    | __+ | (?<=/)[*_]+            # Names such as __init__, and paths with wildcards.
    | (?<=\w)\*+(?=\w)             # A product such as 2*3*4.
    """,
    re.VERBOSE,
)
_ROW_SYNTAX = re.compile(r"[\s|\\]")


def render_markdown(text: str) -> Markup:
    """Render untrusted Markdown. Text that is slow to parse or would lose a part stays plain."""
    safe = untrusted_block(text.replace("\r\n", "\n"), exact=True, prose=True)
    source = safe.unescape()
    lines = source.split("\n")
    # The parser fills up short rows, so a small text can make a huge table.
    most_cells = len(lines) * max(line.count("|") for line in lines)
    if len(source) <= _MAX_LENGTH:
        for parser in (_WITH_TABLES, _BASIC) if most_cells <= _MAX_CELLS else (_BASIC,):
            if _shows_everything(tokens := parser.parse(source), lines):
                html = parser.renderer.render(list(_adapt(tokens)), parser.options, {})
                return Markup(html)  # noqa: S704 - The renderer escapes all text.
    return Markup('<p class="plain-text">{}</p>').format(safe)


def _shows_everything(tokens: Sequence[Token], lines: Sequence[str]) -> bool:
    """Return False if the parser dropped a deep block or a cell, or something is too wide to show."""
    cells: list[str] = []
    row = ""
    for token in tokens:
        is_long_number = token.tag == "li" and len(token.info) > _MAX_LIST_DIGITS
        if is_long_number or token.level >= _BASIC.options["maxNesting"] - 1:
            return False
        if token.type == "tr_open" and token.map:
            cells, row = [], _ROW_SYNTAX.sub("", lines[token.map[0]].lstrip("> "))
        cells += [token.content] if token.type == "inline" else []
        if token.type == "tr_close" and (
            len(cells) > _MAX_COLUMNS or _ROW_SYNTAX.sub("", "".join(cells)) != row
        ):
            return False
    return True


def _adapt(tokens: Sequence[Token]) -> Iterator[Token]:
    """Keep each list item's number, show code exactly and with its info, and drop inline styles."""
    for token in tokens:
        for part in (token, *(token.children or ())):
            if part.tag == "code":
                part.content = escape_code(part.content)
        token.attrs = {"value": token.info} if token.tag == "li" and token.info else {}
        if token.type.startswith("heading"):
            token.tag = "h3"
        if token.type == "fence" and token.info:
            label = Markup('<div class="meta">{}</div>').format(token.info)
            yield Token("html_block", "", 0, content=str(label))
            token.info = ""
        yield token


def _keep_verbatim(state: StateInline, silent: bool) -> bool:  # noqa: FBT001 - markdown-it calls this.
    """Consume text in which `*`, `_` and backticks are content, and not formatting."""
    if found := _VERBATIM.match(state.src, state.pos, state.posMax):
        state.pending += "" if silent else found[0]
        state.pos = found.end()
    return found is not None


def _build_parser(*extra_rules: str) -> MarkdownIt:
    parser = MarkdownIt("zero", {"breaks": True}).enable([*_RULES, *extra_rules])
    parser.inline.ruler.after("text", "verbatim", _keep_verbatim)
    return parser


_BASIC, _WITH_TABLES = _build_parser(), _build_parser("table")
