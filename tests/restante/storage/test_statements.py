"""Compiled statements read and write the same values as SQLAlchemy, on every database."""

from __future__ import annotations

from datetime import datetime
from typing import NamedTuple

import pytest
from sqlalchemy import Select, bindparam, select
from sqlalchemy.exc import IntegrityError

from restante.models.auth import SignatureNonce
from restante.models.inbox import Inbox
from restante.models.types import not_null
from restante.storage.statements import BulkInsert, CompiledStatement
from tests.support.databases.per_worker import TestDatabase


class HeadRow(NamedTuple):
    recipient_id: bytes
    head: int


@pytest.mark.parametrize(
    "columns", [("head",), ("head", "recipient_id"), ("recipient_id", "head", "epoch")]
)
def test_statement_rejects_row_type_with_other_fields(columns: tuple[str, ...]) -> None:
    with pytest.raises(TypeError, match="HeadRow has the fields"):
        CompiledStatement(select(*(Inbox.__table__.c[name] for name in columns)), HeadRow)


def test_not_null_rejects_only_null() -> None:
    assert not_null(0) == 0
    with pytest.raises(ValueError, match="NULL"):
        not_null(None)


HEADS = select(Inbox.head).where(Inbox.head == bindparam("head"))


@pytest.mark.servers_only
@pytest.mark.parametrize(
    "query", [select(Inbox.head).where(Inbox.head.in_(HEADS)), HEADS.order_by(Inbox.head)]
)
def test_merging_rejects_a_subquery_or_a_later_clause(
    database: TestDatabase, query: Select[int]
) -> None:
    statement = CompiledStatement(query)
    with pytest.raises(ValueError, match="final WHERE clause"):
        database.run(lambda session: statement.rows_merged(session, [{"head": 1}]))


INSERT = BulkInsert(SignatureNonce, "key_id", "nonce_hash", "expires_at")
EXPIRING = select(SignatureNonce.expires_at, SignatureNonce.key_id.is_not(None)).where(
    SignatureNonce.expires_at.in_(bindparam("times", expanding=True)),
    SignatureNonce.key_id.not_in([b"%s?"]),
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
