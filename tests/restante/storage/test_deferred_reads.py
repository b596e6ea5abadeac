"""A deferred read runs before any result is returned and before the transaction commits."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

import pytest
from sqlalchemy import func, literal_column, select
from sqlalchemy.exc import DBAPIError
from sqlalchemy.orm import Session

from restante.storage.clock import database_now
from restante.storage.statements import CompiledStatement
from tests.support.databases.per_worker import TestDatabase

pytestmark = pytest.mark.servers_only
ONE = CompiledStatement(select(literal_column("1")))
FAILING = CompiledStatement(select(func.no_such_function()))


def reject(rows: Sequence[object]) -> None:
    raise PermissionError


def test_rows_arrive_with_the_next_statement_and_only_once(database: TestDatabase) -> None:
    def work(session: Session) -> None:
        ONE.defer_read(session, {}, received.extend)
        assert received == []
        database_now(session)
        assert received == [(1,)]

    received: list[object] = []
    database.run(work, delivery=True)
    assert received == [(1,)]


@pytest.mark.parametrize("statement", [None, ONE, FAILING], ids=["none", "succeeds", "fails"])
def test_rejecting_read_prevents_the_commit_even_if_errors_are_caught(
    database: TestDatabase, statement: CompiledStatement[tuple[object, ...]] | None
) -> None:
    def work(session: Session) -> None:
        ONE.defer_read(session, {}, reject)
        if statement is not None:
            with suppress(DBAPIError, PermissionError):
                statement.rows(session, {})

    with pytest.raises(PermissionError):
        database.run(work, delivery=True)
