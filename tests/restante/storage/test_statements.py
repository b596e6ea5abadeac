"""Compiled statements read and write the same values as SQLAlchemy, on every database."""

from __future__ import annotations

from datetime import datetime
from typing import NamedTuple

import pytest
from sqlalchemy import Select, bindparam, select
from sqlalchemy.exc import IntegrityError

from restante.models.auth import SignatureNonce
from restante.models.inbox import EventContent, Inbox
from restante.models.types import not_null
from restante.storage.key_list import select_by_keys
from restante.storage.mysql.batch import MAX_QUERY_BYTES
from restante.storage.statements import MAX_KEYS, BulkInsert, BulkUpdate, CompiledStatement
from tests.support.databases.per_worker import TestDatabase
from tests.support.databases.statements import collect_statements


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


INSERT_CONTENT = BulkInsert(EventContent, "recipient_id", "sequence_number", "envelope")
UPDATE_CONTENT = BulkUpdate(EventContent, "result", "progress", envelope=b"%s?")
CONTENT_KEY = (EventContent.recipient_id, EventContent.sequence_number)
SELECT_CONTENT = CompiledStatement(
    select_by_keys(CONTENT_KEY, EventContent.result, EventContent.progress, EventContent.envelope)
)


@pytest.mark.all_databases
@pytest.mark.parametrize(
    ("inboxes", "events", "size"),
    [(1, 2, 1), (1, 9, 1), (3, MAX_KEYS, 1), (2, 6, MAX_QUERY_BYTES // 4)],
)
def test_bulk_update_gives_each_row_its_own_values(
    database: TestDatabase, inboxes: int, events: int, size: int
) -> None:
    keys = [(bytes([inbox]) * 16, n) for inbox in range(inboxes) for n in range(events)]
    values = [(bytes([n % 251]) * size, b"" if n % 3 else None) for n in range(len(keys) - 1)]
    database.run(lambda session: INSERT_CONTENT.defer(session, [(*key, b"old") for key in keys]))
    with collect_statements(database.engine) as statements:
        database.run(lambda s: UPDATE_CONTENT.defer(s, list(zip(keys[:-1], values, strict=True))))

    stored = database.run(lambda s: SELECT_CONTENT.rows_for_keys(s, [*keys, (bytes(16), -1)]))
    assert stored == [*[(*own, b"%s?") for own in values], (None, None, b"old")]
    assert max(map(len, statements)) < 3 * MAX_QUERY_BYTES
