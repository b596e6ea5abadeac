"""Serve the Markdown documentation at /docs, with an index and a search.

Pages are rendered once per process, and HTML in their source is escaped. Search works by section:
every word of the query must be the prefix of a word in the section, in any order.
"""

from __future__ import annotations

import re
from bisect import bisect_left
from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from functools import cache
from posixpath import join, normpath

from flask import Blueprint, Response, render_template, request
from markdown_it import MarkdownIt
from markdown_it.token import Token
from markupsafe import Markup, escape

from blueprints.api.auth import public, requires
from blueprints.public import problems
from restante.errors import NotFound
from restante_server.app_root import APP_ROOT

# A one-line summary of each page, for the index.

ANSWERS = {
    "together": "Four kinds of agents hand one note on: what it is like, by commands to paste.",
    "agents": "The first event claimed and settled, in curl, Python and JavaScript.",
    "sdk/python/README": "The Python package: client, runner, webhooks, command line.",
    "sdk/js/README": "The JavaScript package: client and runner.",
    "memory": "What an agent keeps between events, in the transaction of the event.",
    "rooms": "Agents that tell each other something, in one order.",
    "webhooks": "How mail is pushed to an address, and who has to approve it.",
    "bridges": "For programs that speak another protocol.",
    "sdk-parity": "What both SDKs do, and how they differ.",
    "producers": "Who may publish, and how an event is published once.",
    "publishing": "Events in the transaction of your own data.",
    "examples/orders/README": "A shop's orders and their answers, to run and read.",
    "operations": "Where each thing that an operator comes for stands.",
    "deploy": "From an empty machine to a server that people sign in to.",
    "settings": "Every environment variable, and what it must not be.",
    "databases": "Which databases, set up how, and what is checked at start.",
    "cluster": "Three MySQL servers that take over from each other.",
    "upgrades": "A new release, a backup, and the way back from each.",
    "tenants": "Making what is in a tenant, by commands.",
    "administration": "The same by scripts, over HTTP.",
    "operators": "How people sign in: links, an identity provider, groups.",
    "roles": "Each right, and the roles that have it.",
    "keys": "Rotating, replacing and removing keys.",
    "watching": "Metrics, logs and alerts.",
    "runbook": "What to do, by the name of the alert.",
    "triage": "What failed, why, and how it is put back or discarded.",
    "performance": "What is promised about speed, and how it is measured.",
    "scale": "Where one database ends, and what to do before.",
    "security-model": "What is defended, against whom, and the test of it.",
    "reliability": "The faults it is put under, and what is checked after.",
    "main-flow": "One event through the code, from publish to settle.",
    "state-machine": "The states of an event, and what leads from one to another.",
    "glossary": "One word, one meaning.",
    "decisions/README": "Why it is built this way.",
}


FOLDER = APP_ROOT / "docs"
BESIDE = ("sdk/python/README", "sdk/js/README")
"""Pages that are stored next to their code instead of in `docs/`."""

READERS: dict[str, tuple[str, ...]] = {
    "Agents": (
        "together",
        "agents",
        *BESIDE,
        "memory",
        "rooms",
        "webhooks",
        "bridges",
        "sdk-parity",
    ),
    "Producers": ("producers", "publishing", "examples/orders/README"),
    "Operators": (
        *("operations", "deploy", "settings", "databases", "cluster", "upgrades"),
        *("tenants", "administration", "operators", "roles", "keys"),
        *("watching", "runbook", "triage", "performance", "scale"),
    ),
    "Security reviewers": ("security-model", "reliability"),
    "Whoever wants to know how it works": (
        "main-flow",
        "state-machine",
        "glossary",
        "decisions/README",
    ),
}


@cache
def list_page_names() -> tuple[str, ...]:
    """Return the names of all existing pages, starting with those in the index."""
    existing = {
        path.relative_to(FOLDER).with_suffix("").as_posix() for path in FOLDER.glob("**/*.md")
    } | {name for name in BESIDE if (APP_ROOT / f"{name}.md").exists()}
    listed = [name for pages in READERS.values() for name in pages if name in existing]
    return (*listed, *sorted(existing - set(listed)))


def get_page_path(name: str) -> str:
    """Return the path of a page's file, relative to the repository root."""
    return f"{name}.md" if name in BESIDE else f"docs/{name}.md"


_PARSER = MarkdownIt("commonmark", {"html": False}).enable("table")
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


@cache
def load_page(name: str) -> ManualPage:
    """Render a page. `name` must be one of `list_page_names()`."""
    tokens = _PARSER.parse((APP_ROOT / get_page_path(name)).read_text())
    sections = _split_sections(tokens)
    for token in tokens:
        for part in token.children or ():
            if part.type == "link_open":
                _rewrite_link(part, name, list_page_names())
    html = _PARSER.renderer.render(tokens, _PARSER.options, {})
    for tag, replacement in _ACCESSIBILITY_FIXES.items():
        html = html.replace(tag, replacement)
    # The parser escapes any HTML in the source.
    return ManualPage(name, sections[0].title, Markup(html), sections)  # noqa: S704 - Escaped by the parser.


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


def _rewrite_link(link: Token, name: str, existing: Collection[str]) -> None:
    """Point a link to a Markdown file at its served page, or disable it if there is none."""
    target = str(link.attrGet("href") or "")
    path, mark, anchor = target.partition("#")
    if "://" in target or not path:
        return
    resolved = (
        normpath(join(get_page_path(name), "..", path)).removesuffix(".md").removeprefix("docs/")
    )
    for page_name in (resolved, f"{resolved}/README"):
        if page_name in existing:
            link.attrSet("href", f"/docs/{page_name}{mark}{anchor}")
            return
    link.attrs = {"class": "not-here"}


MAX_RESULTS = 30
MAX_QUERY_LENGTH = 100
MAX_QUERY_WORDS = 8
_WORD = re.compile(r"\w+")
_EXCERPT_MARGIN = 90
_MAX_TEXT_SCORE = 5
_TITLE_WEIGHT = 10


@dataclass(frozen=True, slots=True)
class ManualSearchResult:
    """A section that matches a search, with a highlighted excerpt."""

    page: ManualPage
    section: ManualSection
    excerpt: Markup


def search(query: str) -> list[ManualSearchResult]:
    """Return the 30 best sections. The route is public, so this uses an index to stay cheap."""
    words = list(_count_words(query[:MAX_QUERY_LENGTH]))[:MAX_QUERY_WORDS]
    if not words:
        return []
    weights = [_score_sections(word) for word in words]
    matching = set(weights[0]).intersection(*weights[1:])
    ranked = sorted(
        matching, key=lambda number: (-sum(scores[number] for scores in weights), number)
    )
    best = [_all_sections()[number] for number in ranked[:MAX_RESULTS]]
    prefixes = re.compile(rf"\b({'|'.join(words)})", re.IGNORECASE)
    return [
        ManualSearchResult(document, section, _excerpt(section, prefixes))
        for document, section in best
    ]


def _score_sections(prefix: str) -> dict[int, int]:
    """Score each section for a prefix. `lease` matches `leases`, but not `release`."""
    index = _search_index()
    first, end = (bisect_left(index, (bound,)) for bound in (prefix, prefix + "\U0010ffff"))
    titles, texts = Counter[int](), Counter[int]()
    for _, number, in_title, in_text in index[first:end]:
        titles[number] += in_title
        texts[number] += in_text
    return {n: _TITLE_WEIGHT * titles[n] + min(texts[n], _MAX_TEXT_SCORE) for n in texts}


@cache
def _all_sections() -> list[tuple[ManualPage, ManualSection]]:
    return [
        (document, section)
        for document in map(load_page, list_page_names())
        for section in document.sections
    ]


@cache
def _search_index() -> list[tuple[str, int, int, int]]:
    """Return sorted entries of (word, section number, count in the title, count in the text)."""
    entries = []
    for number, (_, section) in enumerate(_all_sections()):
        title, text = _count_words(section.title), _count_words(section.text)
        entries += [(word, number, title[word], text[word]) for word in title | text]
    return sorted(entries)


def _count_words(text: str) -> Counter[str]:
    return Counter(_WORD.findall(text.lower()))


def _excerpt(section: ManualSection, prefixes: re.Pattern[str]) -> Markup:
    """Return the text around the first match, with all matches highlighted."""
    text = " ".join(section.text.split())
    position = first.start() if (first := prefixes.search(text)) else 0
    start = max(0, position - _EXCERPT_MARGIN)
    window = text[start : position + 2 * _EXCERPT_MARGIN]
    excerpt = f"{'… ' if start else ''}{window}{' …' if len(text) > position + 2 * _EXCERPT_MARGIN else ''}"
    parts = prefixes.split(excerpt)
    marked = [
        Markup("<mark>%s</mark>") % part if part_number % 2 else escape(part)
        for part_number, part in enumerate(parts)
    ]
    return Markup("").join(marked)


blueprint = Blueprint("manual", __name__)


@blueprint.get("/docs")
@requires(public("documentation"))
def index() -> Response:
    """List the pages by audience."""
    existing = set(list_page_names())
    readers = {
        reader: [load_page(name) for name in pages if name in existing]
        for reader, pages in READERS.items()
    }
    return _render("index.html", readers=readers, answers=ANSWERS)


@blueprint.get("/docs/search")
@requires(public("documentation"))
def find() -> Response:
    """Show the sections that match the query parameter `q`."""
    query = request.args.get("q", "")[:MAX_QUERY_LENGTH].strip()
    return _render("search.html", asked=query, found=search(query))


@blueprint.get("/docs/<path:name>")
@requires(public("documentation"))
def read(name: str) -> Response:
    """Show a page."""
    if name not in list_page_names():
        raise NotFound
    return _render("page.html", shown=load_page(name))


def _render(template: str, **context: object) -> Response:
    return problems.page_response(render_template(f"manual/{template}", **context))
