"""Cut a list to the size of a page."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, TypeVar

from sqlalchemy import ColumnElement, func, literal

from restante.inbox.rules import PAGE_BYTES

T = TypeVar("T")

ITEM_OVERHEAD_BYTES = 512
"""Allowance for the ids, times and field names that a response adds to each stored item."""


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


def stored_size(*blobs: ColumnElement[Any]) -> ColumnElement[int]:
    """Build the SQL expression `size`: the bytes that a row with these columns adds to a page.

    Select it with the keys of a list, apply `fit_page`, and only then load the rows that fit.
    """
    total: ColumnElement[int] = literal(ITEM_OVERHEAD_BYTES)
    for blob in blobs:
        total = total + func.coalesce(func.length(blob), 0)
    return total.label("size")
