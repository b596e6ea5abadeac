"""Search text columns."""

from __future__ import annotations

from sqlalchemy import ColumnElement, SQLColumnExpression, func


def contains_text(column: SQLColumnExpression[str], text: str) -> ColumnElement[bool]:
    """Return the condition that a Unicode column contains `text`, ignoring case.

    It uses INSTR and not LIKE, so no character is a wildcard.
    """
    return func.instr(func.lower(column), func.lower(text)) > 0


def equals_text(column: SQLColumnExpression[str], text: str) -> ColumnElement[bool]:
    """Return the condition that a column is exactly `text`. MySQL's `=` ignores trailing spaces."""
    return (column == text) & (func.char_length(column) == len(text))
