"""Search the documentation.

A page needs only one word of the query, and ranks higher for more and rarer words. Its score adds
that of the whole page to that of its best section, which the result links to.
"""

from __future__ import annotations

import re
import time
from dataclasses import dataclass
from functools import cache
from itertools import pairwise
from typing import NamedTuple

from markupsafe import Markup

from blueprints.public import manual_pages
from blueprints.public.manual_pages import ManualPage, ManualSection
from restante_server.text_index import TextIndex

MAX_RESULTS = 20
MAX_QUERY_LENGTH = 200
MAX_QUERY_WORDS = 16
_WORD = re.compile(r"[^\W_]+")
"""Underscores separate words, so that "rate_limit" finds "rate limit"."""
_QUESTION_WORD = re.compile(
    r"a|an|and|are|be|can|could|did|do|does|for|from|how|i|if|in|is|it|me|my|of|on|or|our|s|should"
    r"|so|t|that|the|there|this|to|us|want|was|way|we|what|when|where|which|why|will|with|would"
)
"""Words that say nothing about a question's subject. Some are rare in a manual, and would count most."""
_DECISIONS = "explanation/decisions"


@dataclass(frozen=True, slots=True)
class ManualSearchResult:
    """A page that matches a search, with its best section and a highlighted excerpt."""

    page: ManualPage
    section: ManualSection
    excerpt: Markup


class _Index(NamedTuple):
    """The manual's sections, each with the number of its page, and an index of each kind."""

    pages: list[ManualPage]
    sections: list[tuple[int, ManualSection]]
    by_page: TextIndex
    by_section: TextIndex


def search(query: str) -> list[ManualSearchResult]:
    """Return the 20 best pages. Design decisions come after all other pages."""
    if not (phrases := _list_phrases(query)):
        return []
    index = _build_index()
    page_scores, section_scores = index.by_page.score(phrases), index.by_section.score(phrases)
    best_sections: dict[int, int] = {}
    for number in sorted(section_scores, key=section_scores.__getitem__, reverse=True):
        best_sections.setdefault(index.sections[number][0], number)

    def rank(page: int) -> tuple[bool, float]:
        score = page_scores[page] + section_scores[best_sections[page]]
        return index.pages[page].name == _DECISIONS, -score

    return [
        ManualSearchResult(
            index.pages[page],
            index.sections[best_sections[page]][1],
            index.by_section.make_excerpt(best_sections[page], phrases),
        )
        for page in sorted(best_sections, key=rank)[:MAX_RESULTS]
    ]


def _list_phrases(query: str) -> list[str]:
    """Return a query's words, and each pair of neighbors, so that "rate limit" counts as a term."""
    typed = dict.fromkeys(_WORD.findall(query[:MAX_QUERY_LENGTH].lower()))
    words = [word for word in typed if not _QUESTION_WORD.fullmatch(word)][:MAX_QUERY_WORDS]
    return [*words, *map(" ".join, pairwise(words))]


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
    )


def _describe_page(page: ManualPage) -> tuple[str, str, str]:
    headings = " ".join(section.title for section in page.sections)
    return page.title, headings, " ".join(section.text for section in page.sections)
