"""Search the documentation by section.

Every word of the query must be the prefix of a word in the section or in its page's title. The
route is public, so the search uses an index to stay cheap.
"""

from __future__ import annotations

import re
import textwrap
import time
from bisect import bisect_left
from collections import Counter
from dataclasses import dataclass
from functools import cache

from markupsafe import Markup, escape

from blueprints.public import manual_pages

MAX_RESULTS = 30
MAX_QUERY_LENGTH = 100
MAX_QUERY_WORDS = 8
_WORD = re.compile(r"[^\W_]+")
"""Underscores separate words, so that "rate_limit" finds "rate limit"."""
_WORD_START = r"(?<![^\W_])"
_SUFFIX = re.compile(r"(?<=\w{4})(ies|ing|ed|es|cy|s|y)$")
"""Removed from query words, so that "retries" finds "retry" and "monitoring" finds "monitor"."""
_EXCERPT_MARGIN = 90
_MAX_TEXT_SCORE = 5
_PAGE_TITLE_SCORE = 4
_HEADING_SCORE = 10
_EXACT_HEADING_SCORE = 5
_PHRASE_SCORE = 10
_INTRODUCTION_SCORE = 3
_DECISIONS = "explanation/decisions"


@dataclass(frozen=True, slots=True)
class ManualSearchResult:
    """A section that matches a search, with a highlighted excerpt."""

    page: manual_pages.ManualPage
    section: manual_pages.ManualSection
    excerpt: Markup


def search(query: str) -> list[ManualSearchResult]:
    """Return the 30 best sections. Design decisions come after all other pages."""
    words = dict.fromkeys(_WORD.findall(query[:MAX_QUERY_LENGTH].lower()))
    wording = " ".join(list(words)[:MAX_QUERY_WORDS])
    stems = [_SUFFIX.sub("", word) for word in words][:MAX_QUERY_WORDS]
    if not stems:
        return []
    scores = [_score_sections(stem) for stem in stems]
    phrase = re.compile(_WORD_START + r"[^\W_]*[\W_]".join(stems), re.IGNORECASE)

    def rank(number: int) -> tuple[bool, int, int]:
        page, section = _all_sections()[number]
        score = sum(by_section[number] for by_section in scores)
        if wording in section.title.lower():
            score += _EXACT_HEADING_SCORE
        if section.level == 1:
            score += _INTRODUCTION_SCORE
        if len(stems) > 1 and phrase.search(f"{section.title} {section.text}"):
            score += _PHRASE_SCORE
        return page.name == _DECISIONS, -score, number

    ranked = sorted(set(scores[0]).intersection(*scores[1:]), key=rank)
    best = [_all_sections()[number] for number in ranked[:MAX_RESULTS]]
    matches = re.compile(rf"{_WORD_START}((?:{'|'.join(stems)})\w*)", re.IGNORECASE)
    return [ManualSearchResult(page, section, _excerpt(section, matches)) for page, section in best]


def _score_sections(prefix: str) -> dict[int, int]:
    """Score each section for a prefix. `lease` matches `leases`, but not `release`."""
    index = _search_index()
    first, end = (bisect_left(index, (bound,)) for bound in (prefix, prefix + "\U0010ffff"))
    titles, texts = Counter[int](), Counter[int]()
    for _, number, title_score, count_in_text in index[first:end]:
        titles[number] = max(titles[number], title_score)
        texts[number] += count_in_text
    return {n: titles[n] + min(texts[n], _MAX_TEXT_SCORE) for n in texts}


@cache
def _all_sections() -> list[tuple[manual_pages.ManualPage, manual_pages.ManualSection]]:
    sections = []
    for name in manual_pages.list_page_names():
        if name != manual_pages.INDEX:
            page = manual_pages.load_page(name)
            sections += [(page, section) for section in page.sections]
            time.sleep(0.001)  # Rendering all pages takes seconds, so let other requests run.
    return sections


@cache
def _search_index() -> list[tuple[str, int, int, int]]:
    """Return sorted entries of (word, section number, score for titles, count in the text)."""
    entries = []
    for number, (page, section) in enumerate(_all_sections()):
        title, heading, text = map(_count_words, (page.title, section.title, section.text))
        for word in title | heading | text:
            score = _PAGE_TITLE_SCORE if word in title else 0
            if word in heading:
                score += _HEADING_SCORE
            entries.append((word, number, score, text[word]))
    return sorted(entries)


def _count_words(text: str) -> Counter[str]:
    return Counter(_WORD.findall(text.lower()))


def _excerpt(section: manual_pages.ManualSection, prefixes: re.Pattern[str]) -> Markup:
    """Return the text around the first match, with all matches highlighted."""
    text = " ".join(section.text.split())
    position = first.start() if (first := prefixes.search(text)) else 0
    start = text.rfind(" ", 0, max(0, position - _EXCERPT_MARGIN)) + 1
    excerpt = ("… " if start else "") + textwrap.shorten(
        text[start : start + 4 * _EXCERPT_MARGIN], 3 * _EXCERPT_MARGIN, placeholder=" …"
    )
    parts = prefixes.split(excerpt)
    marked = [
        Markup("<mark>%s</mark>") % part if part_number % 2 else escape(part)
        for part_number, part in enumerate(parts)
    ]
    return Markup("").join(marked)
