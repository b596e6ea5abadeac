"""Test batches of statements, and that no value can add a statement to a query."""

from __future__ import annotations

from collections.abc import Iterator
from unittest.mock import Mock

import pytest
from sqlalchemy import Column, Connection, MetaData, Table, bindparam, create_engine, insert, select
from sqlalchemy.exc import DBAPIError
from sqlalchemy.orm import Session

from restante.inbox import publish
from restante.storage.engine import make_engine
from restante.storage.mysql.batch import execute_batch
from restante.storage.statements import BulkInsert, CompiledStatement
from tests.support.databases.per_worker import TestDatabase
from tests.support.factories import AgentInbox

pytestmark = pytest.mark.servers_only

SAMPLE = Table("sample", MetaData(), Column("content"))
HOSTILE = [
    f"{quote}{bracket};\nSET @injected = 1; -- "
    for quote in ("1", "'", "\\'", "\\\\'", '"', "`", "\0'", "\x1a'", "縗'", "¿'", "*/", "%(v)s'")
    for bracket in ("", ")")
] + ["\\", "%s", "--", "plain\n", "X'00'", "@restante_0"]


@pytest.fixture(params=["on", "off"])
def connection(database: TestDatabase, request: pytest.FixtureRequest) -> Iterator[Connection]:
    engine = make_engine(f"{database.url}?pipelining={request.param}")
    with engine.connect() as opened:
        opened.exec_driver_sql("CREATE TEMPORARY TABLE sample (content TEXT COLLATE utf8mb4_bin)")
        yield opened
    engine.dispose()


def test_each_statement_has_its_own_result_and_time(connection: Connection) -> None:
    now = "SELECT UTC_TIMESTAMP(6)"
    before, written, read, after = execute_batch(
        connection, [now, "INSERT INTO sample VALUES ('5%'), (NULL)", "SELECT * FROM sample", now]
    )
    assert (written.rowcount, list(read.rows)) == (2, [("5%",), (None,)])
    assert before.rows[0] < after.rows[0]


@pytest.mark.parametrize("failing", ["SELECT one", "SELECT (SELECT 1 UNION SELECT 2)", "nonsense"])
def test_error_names_its_statement_and_stops_the_batch(
    connection: Connection, failing: str
) -> None:
    with pytest.raises(DBAPIError) as raised:
        execute_batch(connection, ["SET @a = 1", failing, "SET @b = 2"])
    assert raised.value.statement == failing
    assert connection.exec_driver_sql("SELECT @a, @b").one() == (1, None)


@pytest.mark.slow
def test_batch_may_be_larger_than_a_packet(connection: Connection) -> None:
    count = connection.exec_driver_sql("SELECT @@max_allowed_packet").scalar_one() // 400_000 + 1
    assert len(execute_batch(connection, [f"DO '{'x' * 400_000}'"] * count)) == count


def test_killed_connection_is_discarded(database: TestDatabase, connection: Connection) -> None:
    number = connection.exec_driver_sql("SELECT CONNECTION_ID()").scalar_one()
    with pytest.raises(DBAPIError):
        execute_batch(connection, ["SELECT 1", f"KILL {number}", "SELECT 2"])
    assert connection.invalidated


@pytest.mark.parametrize("sql_mode", ["TRADITIONAL", "NO_BACKSLASH_ESCAPES,ANSI_QUOTES"])
def test_hostile_values_stay_values(connection: Connection, sql_mode: str) -> None:
    connection.exec_driver_sql(f"SET sql_mode = '{sql_mode}'")
    session, bulk = (
        Session(bind=connection),
        BulkInsert(Mock(__table__=SAMPLE, __mapper__=SAMPLE), "content"),
    )
    query = select(SAMPLE).where(SAMPLE.c.content.in_(bindparam("v", expanding=True)))
    bulk.defer(session, [(value,) for value in HOSTILE])
    connection.execute(insert(SAMPLE), [{"content": value} for value in HOSTILE])
    for value in HOSTILE:
        bulk.defer(session, [(value.encode(),)])
        assert CompiledStatement(query).rows(session, {"v": [value]}) == [(value,)] * 3
        assert connection.execute(query, {"v": [value]}).all() == [(value,)] * 3
    assert connection.exec_driver_sql("SELECT @injected").scalar() is None


def test_application_connection_never_allows_several_statements(inbox: AgentInbox) -> None:
    engine = create_engine(inbox.database.url)
    with Session(engine) as session:
        publish(session, inbox.tenant.service, [inbox.publication()])
        with pytest.raises(DBAPIError, match="1064"):
            session.connection().exec_driver_sql("SELECT 1; SELECT 2")
    engine.dispose()
