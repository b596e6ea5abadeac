"""Finding words in the pages, by section: each has to begin a word there, in whatever order."""

from __future__ import annotations

import re
from bisect import bisect_left
from collections import Counter
from dataclasses import dataclass
from functools import cache

from markupsafe import Markup, escape

from blueprints.manual.markdown import Page, Section, page
from blueprints.manual.shelf import names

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
    best = [_sections()[number] for number in ranked[:MOST_FOUND]]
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
def _sections() -> list[tuple[Page, Section]]:
    return [(one, section) for one in map(page, names()) for section in one.sections]


@cache
def _index() -> list[tuple[str, int, int, int]]:
    """(word, a section that has it, how often in its title, how often in its text), ascending."""
    entries = []
    for number, (_, section) in enumerate(_sections()):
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
