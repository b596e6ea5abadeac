"""Cut a list to the size of a page, without loading large values that it does not return."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator
from typing import Any, TypeVar

from sqlalchemy import ColumnElement, func, literal
from sqlalchemy.orm import QueryableAttribute, Session

from restante.context import PAGE_BYTES
from restante.models.types import AnySelect

T = TypeVar("T")

ITEM_OVERHEAD_BYTES = 512
"""Allowance for the ids, times and field names that a response adds to each stored item."""

CONTENT_COLUMNS = ("payload", "result", "progress")
"""The names of an event's large columns."""

_FIRST_CHUNK = 32


def fit_page(items: Iterable[T], size: Callable[[T], int]) -> list[T]:
    """Return the leading items that fit into `PAGE_BYTES`, and always at least the first one.

    Args:
        items: Consumed only up to the first item that does not fit, so it can be a lazy generator.
        size: Returns an item's size in bytes.

    """
    page: list[T] = []
    total = 0
    for item in items:
        total += size(item)
        if page and total > PAGE_BYTES:
            break
        page.append(item)
    return page


def stored_size(*blobs: QueryableAttribute[Any]) -> ColumnElement[int]:
    """Build the SQL expression `size`: the bytes that a row with these columns adds to a page.

    Select it with the keys of a list, apply `fit_page`, and only then load the rows that fit.
    """
    total: ColumnElement[int] = literal(ITEM_OVERHEAD_BYTES)
    for blob in blobs:
        total = total + func.coalesce(func.length(blob), 0)
    return total.label("size")


def iter_sizes(
    session: Session, query: AnySelect, key: QueryableAttribute[int], limit: int
) -> Iterator[Any]:
    """Yield up to `limit` rows of a query that selects `stored_size`, ascending by its unique `key`.

    InnoDB reads a whole blob to measure it. The rows are therefore fetched in growing chunks, and
    `fit_page` stops the measuring soon after the page is full.
    """
    chunk, rest = _FIRST_CHUNK, query
    while limit > 0:
        rows = session.execute(rest.order_by(key).limit(min(chunk, limit))).all()
        yield from rows
        if len(rows) < chunk:
            return
        limit, chunk = limit - chunk, 2 * chunk
        rest = query.where(key > getattr(rows[-1], str(key.key)))


def without_columns(query: AnySelect, names: Collection[str]) -> AnySelect:
    """Return the query without the selected columns that have these names."""
    remaining = [column for column in query.selected_columns if column.key not in names]
    return query.with_only_columns(*remaining, maintain_column_froms=True)
