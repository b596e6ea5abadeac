"""Load and render the Markdown pages in `docs/`.

`docs/README.md` is the table of contents: its headings are the sidebar's groups, and the links in
its lists are the entries. Pages are rendered once per process, and HTML in their source is escaped.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cache
from posixpath import join, normpath

from markdown_it import MarkdownIt
from markdown_it.token import Token
from markupsafe import Markup
from pygments import highlight
from pygments.formatters import HtmlFormatter
from pygments.lexers import get_lexer_by_name
from pygments.util import ClassNotFound

from restante_server.config import DEFAULT_PUBLIC_URL
from restante_server.release import DOCS

INDEX = "README"


def _highlight(code: str, language: str, _attributes: str) -> str:
    """Return code as HTML with syntax classes, or an empty string if the language is unknown."""
    try:
        return str(highlight(code, get_lexer_by_name(language), HtmlFormatter(nowrap=True)))
    except ClassNotFound:
        return ""


_PARSER = MarkdownIt("commonmark", {"html": False, "highlight": _highlight}).enable("table")
_ACCESSIBILITY_FIXES = {
    "<pre>": '<pre tabindex="0">',
    "<table>": '<div class="table-scroll" tabindex="0"><table>',
    "</table>": "</table></div>",
    "<th></th>": "<td></td>",
}
"""Replacements that make wide content scrollable by keyboard and avoid empty column headers."""
_NON_ANCHOR_CHARACTERS = re.compile(r"[^\w\- ]")


@dataclass(frozen=True, slots=True)
class ManualSection:
    """The plain text between one heading and the next. The page's title has `level` 1."""

    title: str
    anchor: str
    level: int
    text: str


@dataclass(frozen=True, slots=True)
class ManualPage:
    """A rendered documentation page."""

    name: str
    title: str
    html: Markup
    sections: tuple[ManualSection, ...]


@dataclass(frozen=True, slots=True)
class SidebarGroup:
    """A heading of the table of contents, with its links as (text, URL). Subgroups have `level` 3."""

    title: str
    level: int
    links: list[tuple[str, str]]


@cache
def list_page_names() -> tuple[str, ...]:
    """Return the path of every page below `docs/`, without `.md`."""
    return tuple(path.removesuffix(".md") for path in DOCS if path.endswith(".md"))


@cache
def load_page(name: str) -> ManualPage:
    """Render a page. `name` must be one of `list_page_names()`."""
    tokens = _parse(name)
    sections = _split_sections(tokens)
    html = _PARSER.renderer.render(tokens, _PARSER.options, {})
    for tag, replacement in _ACCESSIBILITY_FIXES.items():
        html = html.replace(tag, replacement)
    return ManualPage(name, sections[0].title, Markup(html), sections)  # noqa: S704 - Escaped by the parser.


@cache
def load_sidebar() -> tuple[SidebarGroup, ...]:
    """Return the groups and links of the table of contents."""
    groups: list[SidebarGroup] = []
    tokens = _parse(INDEX)
    for position, token in enumerate(tokens):
        if token.type == "heading_open" and token.tag != "h1":
            groups.append(SidebarGroup(_plain_text(tokens[position + 1]), int(token.tag[1]), []))
        elif token.type == "list_item_open" and groups:
            link, text, *_ = tokens[position + 2].children or []
            groups[-1].links.append((text.content, str(link.attrGet("href"))))
    return tuple(groups)


def _parse(name: str) -> list[Token]:
    """Parse a page, and point its relative links and images at their served URLs."""
    tokens = _PARSER.parse(DOCS[f"{name}.md"].decode())
    for token in tokens:
        for part in token.children or ():
            if part.type == "link_open":
                _rewrite_link(part, name)
            elif part.type == "image":
                part.attrSet("src", f"/docs/{normpath(join(name, '..', str(part.attrGet('src'))))}")
    return tokens


def _split_sections(tokens: Sequence[Token]) -> tuple[ManualSection, ...]:
    """Split a page into sections, and give each heading an anchor in GitHub's format."""
    sections: list[ManualSection] = []
    title, anchor, level, texts = "", "", 1, [""]
    anchor_counts: dict[str, int] = {}
    for position, token in enumerate(tokens):
        if token.type == "heading_open":
            if title:
                sections.append(ManualSection(title, anchor, level, " ".join(texts)))
            title, level, texts = _plain_text(tokens[position + 1]), int(token.tag[1]), []
            anchor = _NON_ANCHOR_CHARACTERS.sub("", title.lower()).replace(" ", "-")
            anchor_counts[anchor] = anchor_counts.get(anchor, -1) + 1
            if anchor_counts[anchor]:
                anchor += f"-{anchor_counts[anchor]}"
            token.attrSet("id", anchor)
        elif token.type in ("inline", "fence") and tokens[position - 1].type != "heading_open":
            texts.append(_plain_text(token))
    sections.append(ManualSection(title, anchor, level, " ".join(texts)))
    return tuple(sections)


def _plain_text(token: Token) -> str:
    if token.children is None:
        return token.content
    return "".join(
        " " if part.type == "softbreak" else part.content
        for part in token.children
        if part.type in ("text", "code_inline", "softbreak")
    )


def _rewrite_link(link: Token, name: str) -> None:
    """Point a link at the served page. A link to a file outside `docs/` becomes plain text."""
    target = str(link.attrGet("href") or "")
    path, mark, anchor = target.partition("#")
    if target.startswith(f"{DEFAULT_PUBLIC_URL}/"):  # The server may run at another URL.
        link.attrSet("href", target.removeprefix(DEFAULT_PUBLIC_URL))
    if "://" in target or not path:
        return
    resolved = normpath(join(name, "..", path)).removesuffix(".md")
    if resolved in list_page_names():
        link.attrSet("href", f"/docs/{resolved}{mark}{anchor}")
    else:
        link.attrs = {"class": "not-served"}
