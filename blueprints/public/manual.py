"""What each page of the index answers, in a line: titles alone do not tell them apart."""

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

from blueprints.api.auth import public, states
from blueprints.public import problems
from restante.errors import NotFound
from restante_server.app_root import APP_ROOT

# MERGED blueprints/manual/answers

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


# MERGED blueprints/manual/shelf
# Which pages there are, and for whom: the index in the order in which a reader needs them.

FOLDER = APP_ROOT / "docs"
BESIDE = ("sdk/python/README", "sdk/js/README")
"""Pages that lie with what they are about, and not in `docs/`."""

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
def names() -> tuple[str, ...]:
    """The pages that are there, those of the index first."""
    there = {
        path.relative_to(FOLDER).with_suffix("").as_posix() for path in FOLDER.glob("**/*.md")
    } | {name for name in BESIDE if (APP_ROOT / f"{name}.md").exists()}
    listed = [name for pages in READERS.values() for name in pages if name in there]
    return (*listed, *sorted(there - set(listed)))


def file_of(name: str) -> str:
    """Where a page lies, from the root."""
    return f"{name}.md" if name in BESIDE else f"docs/{name}.md"


# MERGED blueprints/manual/markdown
# A page's Markdown as HTML, and its sections as text. What is HTML in it is shown as it is written.

_PARSER = MarkdownIt("commonmark", {"html": False}).enable("table")
_REACHABLE = {
    "<pre>": '<pre tabindex="0">',
    "<table>": '<div class="table-scroll" tabindex="0"><table>',
    "</table>": "</table></div>",
    "<th></th>": "<td></td>",
}
"""What is wider than the page can be scrolled by keys, and no head of a column is empty."""
_NO_WORD = re.compile(r"[^\w\- ]")


@dataclass(frozen=True, slots=True)
class Section:
    """From a heading to the next. `level`: 1 for the page's title; `text`: without any marks."""

    title: str
    anchor: str
    level: int
    text: str


@dataclass(frozen=True, slots=True)
class Page:
    name: str
    title: str
    html: Markup
    sections: tuple[Section, ...]


@cache
def page(name: str) -> Page:
    """One of `names()`."""
    tokens = _PARSER.parse((APP_ROOT / file_of(name)).read_text())
    sections = _sections(tokens)
    for token in tokens:
        for part in token.children or ():
            if part.type == "link_open":
                _lead(part, name, names())
    html = _PARSER.renderer.render(tokens, _PARSER.options, {})
    for tag, reachable in _REACHABLE.items():
        html = html.replace(tag, reachable)
    # the parser escapes whatever the pages hold
    return Page(name, sections[0].title, Markup(html), sections)  # noqa: S704 - our own pages


def _sections(tokens: Sequence[Token]) -> tuple[Section, ...]:
    """With the anchor of each set at its heading, as code hosts make them."""
    found: list[Section] = []
    title, anchor, level, texts = "", "", 1, [""]
    seen: dict[str, int] = {}
    for at, token in enumerate(tokens):
        if token.type == "heading_open":
            if title:
                found.append(Section(title, anchor, level, " ".join(texts)))
            title, level, texts = _text(tokens[at + 1]), int(token.tag[1]), []
            anchor = _NO_WORD.sub("", title.lower()).replace(" ", "-")
            seen[anchor] = seen.get(anchor, -1) + 1
            if seen[anchor]:
                anchor += f"-{seen[anchor]}"
            token.attrSet("id", anchor)
        elif token.type in ("inline", "fence") and tokens[at - 1].type != "heading_open":
            texts.append(_text(token))
    found.append(Section(title, anchor, level, " ".join(texts)))
    return tuple(found)


def _text(token: Token) -> str:
    if token.children is None:
        return token.content
    return "".join(
        " " if part.type == "softbreak" else part.content
        for part in token.children
        if part.type in ("text", "code_inline", "softbreak")
    )


def _lead(link: Token, name: str, there: Collection[str]) -> None:
    """Lead a link between files to the page here; one to what is not here is none."""
    target = str(link.attrGet("href") or "")
    path, mark, anchor = target.partition("#")
    if "://" in target or not path:
        return
    found = normpath(join(file_of(name), "..", path)).removesuffix(".md").removeprefix("docs/")
    for page_name in (found, f"{found}/README"):
        if page_name in there:
            link.attrSet("href", f"/docs/{page_name}{mark}{anchor}")
            return
    link.attrs = {"class": "not-here"}


# MERGED blueprints/manual/search
# Finding words in the pages, by section: each has to begin a word there, in whatever order.

MOST_FOUND = 30
MOST_LETTERS = 100
MOST_WORDS = 8
_WORD = re.compile(r"\w+")
_AROUND = 90
_MOST_IN_TEXT = 5
_TITLE_WEIGHT = 10


@dataclass(frozen=True, slots=True)
class Found:
    page: Page
    section: Section
    excerpt: Markup


def search(asked: str) -> list[Found]:
    """The best sections, at most thirty. Anybody may ask, so words are looked up and no page is read."""
    words = list(_counted(asked[:MOST_LETTERS]))[:MOST_WORDS]
    if not words:
        return []
    weights = [_weights(word) for word in words]
    with_all = set(weights[0]).intersection(*weights[1:])
    ranked = sorted(with_all, key=lambda number: (-sum(one[number] for one in weights), number))
    best = [_sections__search()[number] for number in ranked[:MOST_FOUND]]
    beginnings = re.compile(rf"\b({'|'.join(words)})", re.IGNORECASE)
    return [Found(one, section, _excerpt(section, beginnings)) for one, section in best]


def _weights(beginning: str) -> dict[int, int]:
    """By section, of the words that begin so: `lease` is in `leases`, and not in `release`."""
    index = _index()
    first, end = (bisect_left(index, (bound,)) for bound in (beginning, beginning + "\U0010ffff"))
    titles, texts = Counter[int](), Counter[int]()
    for _, number, in_title, in_text in index[first:end]:
        titles[number] += in_title
        texts[number] += in_text
    return {n: _TITLE_WEIGHT * titles[n] + min(texts[n], _MOST_IN_TEXT) for n in texts}


@cache
def _sections__search() -> list[tuple[Page, Section]]:
    return [(one, section) for one in map(page, names()) for section in one.sections]


@cache
def _index() -> list[tuple[str, int, int, int]]:
    """(word, a section that has it, how often in its title, how often in its text), ascending."""
    entries = []
    for number, (_, section) in enumerate(_sections__search()):
        title, text = _counted(section.title), _counted(section.text)
        entries += [(word, number, title[word], text[word]) for word in title | text]
    return sorted(entries)


def _counted(text: str) -> Counter[str]:
    return Counter(_WORD.findall(text.lower()))


def _excerpt(section: Section, beginnings: re.Pattern[str]) -> Markup:
    """What stands around the first of the words, with all of them marked."""
    text = " ".join(section.text.split())
    at = first.start() if (first := beginnings.search(text)) else 0
    start = max(0, at - _AROUND)
    cut = text[start : at + 2 * _AROUND]
    shown = f"{'… ' if start else ''}{cut}{' …' if len(text) > at + 2 * _AROUND else ''}"
    parts = beginnings.split(shown)
    marked = [
        Markup("<mark>%s</mark>") % part if place % 2 else escape(part)
        for place, part in enumerate(parts)
    ]
    return Markup("").join(marked)


# MERGED blueprints/manual/views
# The index, one page, and the search.

blueprint = Blueprint("manual", __name__)


@blueprint.get("/docs")
@states(public("documentation"))
def index() -> Response:
    """Who reads what."""
    there = set(names())
    readers = {
        reader: [page(name) for name in pages if name in there] for reader, pages in READERS.items()
    }
    return _page("index.html", readers=readers, answers=ANSWERS)


@blueprint.get("/docs/search")
@states(public("documentation"))
def find() -> Response:
    """The sections with the words of `q`."""
    asked = request.args.get("q", "")[:MOST_LETTERS].strip()
    return _page("search.html", asked=asked, found=search(asked))


@blueprint.get("/docs/<path:name>")
@states(public("documentation"))
def read(name: str) -> Response:
    """One page."""
    if name not in names():
        raise NotFound
    return _page("page.html", shown=page(name))


def _page(template: str, **shown: object) -> Response:
    return problems.page(render_template(f"manual/{template}", **shown))
