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

    A search compares the stems of English words, so "retries" finds "retry".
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

    def score(self, phrases: Sequence[str]) -> dict[int, float]:
        """Return the BM25 score of each document that has any of the phrases. Higher is better."""
        rows = self._database.execute(
            "SELECT rowid, -bm25(document, ?, ?) FROM document WHERE document MATCH ?",
            (_TITLE_WEIGHT, _HEADING_WEIGHT, _match_any(phrases)),
        )
        return dict(rows)

    def make_excerpt(self, number: int, phrases: Sequence[str]) -> Markup:
        """Return the best part of a matching document's text, with the phrases highlighted."""
        (excerpt,) = self._database.execute(
            "SELECT snippet(document, 2, ?, ?, ' … ', ?) FROM document"
            " WHERE document MATCH ? AND rowid = ?",
            (_MATCH_START, _MATCH_END, _EXCERPT_WORDS, _match_any(phrases), number),
        ).fetchone()
        marked = escape(excerpt).replace(_MATCH_START, Markup("<mark>"))
        return marked.replace(_MATCH_END, Markup("</mark>"))


def _match_any(phrases: Sequence[str]) -> str:
    """Return an FTS5 query. The quotes keep a user's text from being read as an operator."""
    return " OR ".join('"{}"'.format(phrase.replace('"', '""')) for phrase in phrases)
