"""Compiled statements check their row type against the columns that they select."""

from __future__ import annotations

from typing import NamedTuple

import pytest
from sqlalchemy import Select, bindparam, select

from restante.storage.mysql.statements import CompiledStatement
from restante.storage.tables.inbox import inbox
from restante.storage.types import not_null
from tests.support.databases import TestDatabase


class HeadRow(NamedTuple):
    recipient_id: bytes
    head: int


@pytest.mark.parametrize(
    "columns", [("head",), ("head", "recipient_id"), ("recipient_id", "head", "epoch")]
)
def test_statement_rejects_row_type_with_other_fields(columns: tuple[str, ...]) -> None:
    with pytest.raises(TypeError, match="HeadRow has the fields"):
        CompiledStatement(select(*(inbox.c[name] for name in columns)), HeadRow)


def test_not_null_rejects_only_null() -> None:
    assert not_null(0) == 0
    with pytest.raises(ValueError, match="NULL"):
        not_null(None)


HEADS = select(inbox.c.head).where(inbox.c.head == bindparam("head"))


@pytest.mark.servers_only
@pytest.mark.parametrize(
    "query", [select(inbox.c.head).where(inbox.c.head.in_(HEADS)), HEADS.order_by(inbox.c.head)]
)
def test_merging_rejects_a_subquery_or_a_later_clause(
    database: TestDatabase, query: Select[int]
) -> None:
    statement = CompiledStatement(query)
    with pytest.raises(ValueError, match="final WHERE clause"):
        database.run(lambda session: statement.rows_merged(session, [{"head": 1}]))
