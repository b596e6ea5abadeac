"""Search the documentation.

A page needs only one word of the query, or a synonym, and ranks higher for more and rarer words.
Its rank depends on the whole page and on its best section, to which the result links.
"""

from __future__ import annotations

import re
import time
from collections import Counter, defaultdict
from dataclasses import dataclass
from functools import cache
from itertools import pairwise
from math import sqrt
from typing import NamedTuple

from markupsafe import Markup

from blueprints.public import manual_pages
from blueprints.public.manual_pages import ManualPage, ManualSection
from blueprints.public.manual_words import FILLER_WORDS, SYNONYMS
from restante_server.text_index import TextIndex

MAX_RESULTS = 20
MAX_QUERY_LENGTH = 200
MAX_QUERY_WORDS = 12
_WORD = re.compile(r"[^\W_]+")
"""Underscores separate words, so that "rate_limit" finds "rate limit"."""
_PAIR_WEIGHT = 0.5
_GROUP_WEIGHTS = {"reference": 0.9, "explanation": 0.75}
"""If two pages match equally well, the guide comes first."""
_DECISIONS = "explanation/decisions"


@dataclass(frozen=True, slots=True)
class ManualSearchResult:
    """A page that matches a search, with its best section and a highlighted excerpt."""

    page: ManualPage
    section: ManualSection
    excerpt: Markup


class _Term(NamedTuple):
    """A word of a query, and the words that count in its place."""

    word: str
    similar: list[str]


class _Index(NamedTuple):
    """The manual's sections, each with the number of its page, and the indexes that a search uses."""

    pages: list[ManualPage]
    sections: list[tuple[int, ManualSection]]
    by_page: TextIndex
    by_section: TextIndex
    synonyms: TextIndex


def search(query: str) -> list[ManualSearchResult]:
    """Return the 20 best pages. Design decisions come after all other pages."""
    if not (terms := _list_terms(query)):
        return []
    index = _build_index()
    page_scores, section_scores = _score(index.by_page, terms), _score(index.by_section, terms)
    best_sections: dict[int, int] = {}
    for number in sorted(section_scores, key=section_scores.__getitem__, reverse=True):
        best_sections.setdefault(index.sections[number][0], number)

    def rank(page: int) -> tuple[bool, float]:
        name = index.pages[page].name
        score = page_scores[page] + section_scores[best_sections[page]]
        return name == _DECISIONS, -score * _GROUP_WEIGHTS.get(name.partition("/")[0], 1)

    phrases = [phrase for term in terms for phrase in (term.word, *term.similar)]
    return [
        ManualSearchResult(
            index.pages[page],
            index.sections[best_sections[page]][1],
            index.by_section.make_excerpt(best_sections[page], phrases),
        )
        for page in sorted(best_sections, key=rank)[:MAX_RESULTS]
    ]


def _score(index: TextIndex, terms: list[_Term]) -> dict[int, float]:
    """Return the score of each document that has any of the terms."""
    totals, counts = defaultdict[int, float](float), Counter[int]()
    for term in terms:
        best = index.score(term.word)
        for phrase in term.similar:
            for number, score in index.score(phrase).items():
                best[number] = max(best.get(number, 0), score)
        counts.update(best.keys())
        for number, score in best.items():
            totals[number] += score
    for first, second in pairwise(terms):  # "rate limit" is a better match than both words apart.
        for number, score in index.score(f"{first.word} {second.word}").items():
            totals[number] += _PAIR_WEIGHT * score
    return {number: total * sqrt(counts[number]) for number, total in totals.items()}


def _list_terms(query: str) -> list[_Term]:
    typed = dict.fromkeys(_WORD.findall(query[:MAX_QUERY_LENGTH].lower()))
    words = [word for word in typed if word not in FILLER_WORDS][:MAX_QUERY_WORDS]
    return [_Term(word, _list_similar(word)) for word in words]


def _list_similar(word: str) -> list[str]:
    """Return the manual's words for a word. An unknown word may be the start of a longer one."""
    index = _build_index()
    synonyms = [each for row in index.synonyms.score(word) for each in SYNONYMS[row][1].split()]
    return synonyms if synonyms or index.by_page.score(word) else [f"{word}*"]


@cache
def _build_index() -> _Index:
    pages = []
    for name in manual_pages.list_page_names():
        if name != manual_pages.INDEX:
            pages.append(manual_pages.load_page(name))
            time.sleep(0.001)  # Rendering all pages takes seconds, so let other requests run.
    sections = [(number, section) for number, page in enumerate(pages) for section in page.sections]
    return _Index(
        pages,
        sections,
        by_page=TextIndex(map(_describe_page, pages)),
        by_section=TextIndex(
            (pages[page].title, section.title, section.text) for page, section in sections
        ),
        synonyms=TextIndex(("", "", typed) for typed, _ in SYNONYMS),
    )


def _describe_page(page: ManualPage) -> tuple[str, str, str]:
    headings = " ".join(section.title for section in page.sections)
    return page.title, headings, " ".join(section.text for section in page.sections)
