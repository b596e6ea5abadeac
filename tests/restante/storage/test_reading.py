"""`Database.read` takes SQLite's write lock only for a write, and never writes on stale data."""

from __future__ import annotations

import sqlite3
from contextlib import closing

import pytest
from sqlalchemy import text

from restante.storage.engine import make_engine
from restante.storage.remembered import remember_reads, remembered
from restante.storage.transaction import Database

pytestmark = pytest.mark.quick


@pytest.fixture
def other(tmp_path):
    with closing(sqlite3.connect(tmp_path / "test.db", timeout=0, isolation_level=None)) as other:
        other.executescript("PRAGMA journal_mode=WAL; CREATE TABLE t (n); INSERT INTO t VALUES (1)")
        yield other


@pytest.fixture
def reader(tmp_path, other):
    engine = make_engine(f"sqlite:///{tmp_path / 'test.db'}")
    yield Database(engine)
    engine.dispose()


@remembered
def read_number(session):
    return session.scalar(text("SELECT n FROM t"))


def test_others_write_during_a_read_that_sees_one_state(reader, other):
    def work(session):
        first = read_number(session)
        other.execute("UPDATE t SET n = 2")
        return first, read_number(session)

    assert reader.read(work) == (1, 1)
    assert reader.read(read_number) == 2


def test_write_after_another_commit_runs_again_with_the_lock(reader, other):
    seen = []

    def work(session):
        seen.append(read_number(session))
        if len(seen) == 1:
            other.execute("UPDATE t SET n = 10")
        session.execute(text("UPDATE t SET n = :n"), {"n": seen[-1] + 1})

    reader.read(work)
    assert (seen, reader.read(read_number)) == ([1, 10], 11)


def test_read_is_remembered_only_on_request_and_for_one_transaction(reader):
    def work(session):
        read_number(session)
        session.execute(text("UPDATE t SET n = n + 1"))
        return read_number(session)

    assert reader.run(lambda session: remember_reads(session) or work(session)) == 1
    assert reader.run(work) == 3
