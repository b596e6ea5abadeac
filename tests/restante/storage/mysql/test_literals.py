"""The hand-written SQL literals agree with PyMySQL's ordinary cursor."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime
from typing import Any
from unittest.mock import Mock

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from sqlalchemy import Column, Connection, MetaData, Table
from sqlalchemy.orm import Session

from restante.storage.mysql.rendering import as_range, literal
from restante.storage.statements import BulkInsert
from tests.support.databases.per_worker import TestDatabase

pytestmark = [pytest.mark.slow, pytest.mark.servers_only]
REUSES_CONNECTION = settings(suppress_health_check=[HealthCheck.function_scoped_fixture])

COLUMNS = {
    "position": "INT",
    "number": "BIGINT",
    "text": "MEDIUMTEXT CHARACTER SET utf8mb4 COLLATE utf8mb4_bin",
    "data": "MEDIUMBLOB",
    "instant": "DATETIME(6)",
    "flag": "BOOLEAN",
    "more": "MEDIUMBLOB",
}
SAMPLE = Table("sample", MetaData(), *map(Column, COLUMNS))
SELECT = "SELECT * FROM sample ORDER BY position"

_LENGTHS = st.sampled_from([0, 1, 8, 9, 250, 251, 252, 9_000, 65_535, 65_536])
_BYTES = st.binary(max_size=9) | st.builds(
    bytes.__mul__, st.sampled_from([b"\0", b"'", b"\\", b"\xfb", b"\xfe", b"\xff"]), _LENGTHS
)
_TEXT = (
    st.text(st.characters(exclude_categories=["Cs"]), max_size=9)
    | st.text("'\"\\%()sX\0\x1a\n 😀縗", max_size=9)
    | st.builds(str.__mul__, st.sampled_from(["X", "ä", "'"]), _LENGTHS)
)
_VALUES = (
    st.integers(-(2**63), 2**63 - 1),
    _TEXT,
    _BYTES,
    st.datetimes(datetime(1970, 1, 1), datetime(9999, 1, 1)),
    st.booleans(),
    _BYTES,
)


@st.composite
def tables(draw: st.DrawFn) -> list[tuple[Any, ...]]:
    """Generate rows that often share values, because `BulkInsert` treats those specially."""
    pools = [draw(st.lists(st.none() | values, min_size=1, max_size=2)) for values in _VALUES]
    rows = draw(st.lists(st.tuples(*map(st.sampled_from, pools)), min_size=1, max_size=5))
    return [(position, *row) for position, row in enumerate(rows)]


@pytest.fixture
def connection(database: TestDatabase) -> Iterator[Connection]:
    with database.engine.connect() as opened:
        columns = ", ".join(f"`{name}` {kind}" for name, kind in COLUMNS.items())
        opened.exec_driver_sql(f"CREATE TEMPORARY TABLE sample ({columns})")
        yield opened
        opened.invalidate()


def execute(connection: Connection, text: str, values: Any = None) -> list[tuple[Any, ...]]:
    with connection.connection.cursor() as cursor:
        cursor.execute(text, values)
        return list(cursor.fetchall())


def fill(connection: Connection, rows: list[tuple[Any, ...]]) -> None:
    execute(connection, "ROLLBACK")  # empties the table
    for row in rows:
        execute(connection, "INSERT INTO sample VALUES %s", (row,))


@REUSES_CONNECTION
@given(rows=tables())
def test_insert_stores_what_the_cursor_stores(
    connection: Connection, rows: list[tuple[Any, ...]]
) -> None:
    fill(connection, rows)
    expected = execute(connection, SELECT)
    execute(connection, "ROLLBACK")  # empties the table
    BulkInsert(Mock(__table__=SAMPLE, __mapper__=SAMPLE), *COLUMNS).defer(
        Session(bind=connection), rows
    )
    assert execute(connection, SELECT) == expected == rows


@REUSES_CONNECTION
@given(rows=tables(), positions=st.lists(st.integers(-1, 5), min_size=1, unique=True))
def test_literals_select_what_parameters_select(
    connection: Connection, rows: list[tuple[Any, ...]], positions: list[int]
) -> None:
    fill(connection, rows)
    where = "SELECT position FROM sample WHERE `{}` {} ORDER BY position"
    conditions = [("position", as_range(positions), positions)]
    conditions += [(name, [v], [v]) for name, v in zip(COLUMNS, rows[0], strict=True)]
    for name, fast, plain in conditions:
        found = execute(connection, where.format(name, literal(fast)))
        assert found == execute(connection, where.format(name, "IN %s"), (plain,))
