"""Compiled statements read and write the same values as SQLAlchemy, on every database."""

from __future__ import annotations

from datetime import datetime
from typing import NamedTuple

import pytest
from sqlalchemy import Select, bindparam, select
from sqlalchemy.exc import IntegrityError

from restante.storage.statements import BulkInsert, CompiledStatement
from restante.storage.tables.auth import signature_nonce as nonce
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


INSERT = BulkInsert(nonce, "key_id", "nonce_hash", "expires_at")
EXPIRING = select(nonce.c.expires_at, nonce.c.key_id.is_not(None)).where(
    nonce.c.expires_at.in_(bindparam("times", expanding=True)), nonce.c.key_id.not_in([b"%s?"])
)


@pytest.mark.parametrize("text", ["2030-01-02T03:04:05", "2030-01-02T03:04:05.000600"])
def test_times_compare_equal_to_those_of_sqlalchemy(database: TestDatabase, text: str) -> None:
    time, compiled = datetime.fromisoformat(text), CompiledStatement(EXPIRING)
    database.run(lambda session: INSERT.defer(session, [(bytes(16), bytes(32), time)]))

    assert database.run(lambda s: s.execute(EXPIRING, {"times": [time]}).all()) == [(time, True)]
    assert database.run(lambda s: compiled.rows(s, {"times": [time, time]})) == [(time, True)]
    assert database.run(lambda s: compiled.rows(s, {"times": []})) == []


def test_failed_statement_raises_sqlalchemys_error_without_values(database: TestDatabase) -> None:
    row = (bytes(16), bytes(32), datetime.fromisoformat("2030-01-02"))
    with pytest.raises(IntegrityError) as raised:
        database.run(lambda session: INSERT.defer(session, [row, row]))
    assert "2030" not in str(raised.value)
