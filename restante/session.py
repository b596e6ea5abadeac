"""The database session that every engine operation takes as its first argument."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, TypeVar, TypeVarTuple, overload

from sqlalchemy import Connection, CursorResult, Executable, ScalarResult, Table
from sqlalchemy.sql.selectable import TypedReturnsRows

T = TypeVar("T")
Ts = TypeVarTuple("Ts")
Parameters = Mapping[str, Any] | Sequence[Mapping[str, Any]] | None


class Session(ABC):
    """One open transaction, in which an operation can run statements but cannot commit.

    Statements go directly to the connection, so they never trigger an application's ORM flushes or
    hooks. The implementations are in `storage.session` and `storage.application`.
    """

    info: dict[Any, Any]
    """The `EngineContext` and the `TransactionState`, with their classes as keys."""

    @abstractmethod
    def connection(self) -> Connection:
        """Send any deferred statements and return the connection, with its transaction begun."""

    @overload
    def execute(
        self, statement: TypedReturnsRows[*Ts], parameters: Parameters = None
    ) -> CursorResult[*Ts]: ...

    @overload
    def execute(
        self, statement: Executable, parameters: Parameters = None
    ) -> CursorResult[*tuple[Any, ...]]: ...

    def execute(self, statement: Executable, parameters: Parameters = None) -> Any:
        """Run a statement, once for each item if `parameters` is a sequence."""
        return self.connection().execute(statement, parameters)

    def scalar(self, statement: TypedReturnsRows[T], parameters: Parameters = None) -> T | None:
        """Run a query of one column and return its first value, or None if it has no rows."""
        return self.execute(statement, parameters).scalar()

    def scalars(
        self, statement: TypedReturnsRows[T], parameters: Parameters = None
    ) -> ScalarResult[T]:
        """Run a query of one column and return its values."""
        return self.connection().scalars(statement, parameters)

    def insert(self, table: Table, /, **values: Any) -> None:
        """Insert one row, whose values are given by column name."""
        self.execute(table.insert().values(values))

    def insert_many(self, table: Table, rows: Iterable[Mapping[str, Any]]) -> None:
        """Insert rows that all have the same columns. Without rows, nothing is sent."""
        if parameters := list(rows):
            self.execute(table.insert(), parameters)
