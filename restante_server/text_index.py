"""A full-text index in memory, on SQLite's FTS5 (https://www.sqlite.org/fts5.html)."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Sequence

from markupsafe import Markup, escape

_MATCH_START, _MATCH_END = "\x02", "\x03"
_EXCERPT_WORDS = 40
_TITLE_WEIGHT, _HEADING_WEIGHT = 4, 8
"""How many times a word counts in these places. In the text, it counts once."""


class TextIndex:
    """Documents with a title, a heading and a text. They are numbered from 0, in the given order.

    A search compares the stems of English words, so "retries" finds "retry". A phrase that ends
    with `*` also finds the words that start with it.
    """

    def __init__(self, documents: Iterable[tuple[str, str, str]]) -> None:
        self._database = sqlite3.connect(":memory:", check_same_thread=False)
        self._database.execute(
            "CREATE VIRTUAL TABLE document USING fts5(title, heading, text, tokenize=porter)"
        )
        self._database.executemany(
            "INSERT INTO document (rowid, title, heading, text) VALUES (?, ?, ?, ?)",
            ((number, *document) for number, document in enumerate(documents)),
        )

    def score(self, phrase: str) -> dict[int, float]:
        """Return the BM25 score of each document that has the phrase. Higher is better."""
        rows = self._database.execute(
            "SELECT rowid, -bm25(document, ?, ?) FROM document WHERE document MATCH ?",
            (_TITLE_WEIGHT, _HEADING_WEIGHT, _quote(phrase)),
        )
        return dict(rows)

    def make_excerpt(self, number: int, phrases: Sequence[str]) -> Markup:
        """Return the best part of a matching document's text, with the phrases highlighted."""
        (excerpt,) = self._database.execute(
            "SELECT snippet(document, 2, ?, ?, ' … ', ?) FROM document"
            " WHERE document MATCH ? AND rowid = ?",
            (_MATCH_START, _MATCH_END, _EXCERPT_WORDS, " OR ".join(map(_quote, phrases)), number),
        ).fetchone()
        marked = escape(excerpt).replace(_MATCH_START, Markup("<mark>"))
        return marked.replace(_MATCH_END, Markup("</mark>"))


def _quote(phrase: str) -> str:
    """Return a phrase as an FTS5 query. The quotes keep a user's text from being an operator."""
    text = phrase.removesuffix("*").replace('"', '""')
    return f'"{text}"*' if phrase.endswith("*") else f'"{text}"'
