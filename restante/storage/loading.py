"""Load single rows and objects, and count the rows that a statement reads or changes."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, TypeVar, cast

from sqlalchemy import (
    ColumnElement,
    CursorResult,
    Row,
    Select,
    SelectBase,
    UpdateBase,
    func,
    insert,
    select,
)
from sqlalchemy.orm import Session

from restante.errors import NotFound
from restante.models import Model
from restante.models.types import AnySelect

T = TypeVar("T")


def fetch_one(session: Session, query: AnySelect) -> Row[Any]:
    """Return the first row of a query, or raise NotFound."""
    row = session.execute(query).first()
    if row is None:
        raise NotFound
    return row


def load_detached(session: Session, query: Select[T], parameters: Any = None) -> list[T]:
    """Return objects that keep the values that were read, even if an UPDATE then changes their rows."""
    found = list(session.scalars(query, parameters))
    for instance in found:
        session.expunge(instance)
    return found


def select_count(query: SelectBase) -> Select[int]:
    """Build the statement of `count_rows`. Frequent counts build it once, at module level."""
    return select(func.count()).select_from(query.subquery())


def take_turns(owner: Any, *order: Any) -> tuple[ColumnElement[Any], ...]:
    """Return an ORDER BY in which each owner's first row comes before anyone's second.

    Use it for a limited list that clients share, so that no client can fill the list.
    """
    return func.row_number().over(partition_by=owner, order_by=order), *order


def count_rows(session: Session, query: SelectBase) -> int:
    """Count the rows of a query. Give the query a limit to bound the cost."""
    return session.execute(select_count(query)).scalar_one()


def get_or_raise(session: Session, query: Select[T]) -> T:
    """Return the first object of a query, or raise NotFound."""
    found = session.scalar(query)
    if found is None:
        raise NotFound
    return found


def change_rows(session: Session, statement: UpdateBase, parameters: Any = None) -> int:
    """Run an INSERT, UPDATE or DELETE, and return the number of rows that it matched."""
    return cast("CursorResult[Any]", session.execute(statement, parameters)).rowcount


def insert_many(session: Session, model: type[Model], rows: Iterable[Mapping[str, Any]]) -> None:
    """Insert rows that all have the same columns. Without rows, nothing is sent."""
    if parameters := list(rows):
        session.execute(insert(model), parameters)
