"""`flask shell` offers what a user of Flask-SQLAlchemy expects."""

from __future__ import annotations

import sqlite3
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from sqlalchemy import func, select, text, update
from sqlalchemy.exc import IntegrityError, ProgrammingError

from restante.models.accounts import Tenant
from restante_server.extensions import app_state, db
from tests.support.databases.per_worker import TestDatabase
from tests.support.paths import ROOT
from tests.support.serving import LiveServer
from tests.support.world import Caller, open_world

LIMIT = select(func.max(Tenant.max_pending))
SET_LIMIT = update(Tenant).values(max_pending=7)


def write_a_statement() -> None:
    db.session.execute(SET_LIMIT)


def write_in_a_savepoint() -> None:
    with db.session.begin_nested():
        db.session.execute(SET_LIMIT)


def write_an_object() -> None:
    db.first_or_404(select(Tenant)).max_pending = 7
    db.session.flush()


def write_after_a_with_clause() -> None:
    sql = f"WITH one AS (SELECT 7 AS n) UPDATE {Tenant.__tablename__} SET max_pending = "
    db.session.execute(text(f"{sql} (SELECT n FROM one)"))


def write_in_a_raw_savepoint() -> None:
    db.session.execute(text("savepoint trial"))
    db.session.execute(SET_LIMIT)
    db.session.execute(text("release trial"))


def write_through_the_driver() -> None:
    db.session.connection().connection.execute(f"UPDATE {Tenant.__tablename__} SET max_pending = 7")


@pytest.fixture
def shell(database: TestDatabase, tmp_path: Path) -> Iterator[dict[str, Any]]:
    """The names in an open shell."""
    with open_world(database.url, {"instance": tmp_path}) as world, world.app.app_context():
        yield world.app.make_shell_context()


def connect_as_another_program() -> closing[sqlite3.Connection]:
    return closing(sqlite3.connect(db.engine.url.database, isolation_level=None, timeout=0))


def test_shell_has_db_and_the_models(shell: dict[str, Any]) -> None:
    assert shell["db"] is db
    assert shell["Tenant"] is Tenant


def assert_only_a_commit_keeps(write: Callable[[], None]) -> None:
    changed = select(func.count()).where(Tenant.max_pending == 7)

    write()
    assert db.session.scalar(changed)
    db.session.rollback()
    assert not db.session.scalar(changed)

    write()
    db.session.commit()
    assert app_state().database.run(lambda session: session.scalar(changed))


@pytest.mark.usefixtures("shell")
@pytest.mark.parametrize("write", [write_a_statement, write_an_object, write_in_a_savepoint])
def test_write_lasts_only_after_a_commit(write: Callable[[], None]) -> None:
    assert_only_a_commit_keeps(write)


@pytest.mark.sqlite_only
@pytest.mark.usefixtures("shell")
@pytest.mark.parametrize(
    "write", [write_after_a_with_clause, write_through_the_driver, write_in_a_raw_savepoint]
)
def test_raw_write_lasts_only_after_a_commit(write: Callable[[], None]) -> None:
    assert_only_a_commit_keeps(write)


@pytest.mark.usefixtures("shell")
def test_write_in_autocommit_mode_lasts_without_a_commit() -> None:
    with db.engine.connect().execution_options(isolation_level="AUTOCOMMIT") as connection:
        connection.execute(SET_LIMIT)

    assert db.session.scalar(LIMIT) == 7


@pytest.mark.sqlite_only
@pytest.mark.usefixtures("shell")
def test_vacuum_works_in_autocommit_mode(tmp_path: Path) -> None:
    copy = tmp_path / "copy.db"
    with db.engine.connect().execution_options(isolation_level="AUTOCOMMIT") as connection:
        connection.execute(text("VACUUM INTO :file"), {"file": str(copy)})

    assert copy.stat().st_size > 0


@pytest.mark.sqlite_only
@pytest.mark.usefixtures("shell")
def test_rollback_undoes_a_write_that_looks_like_a_query() -> None:
    """SQLite reports result columns for this statement, and no changed rows."""
    table = Tenant.__tablename__
    db.session.execute(text(f"ALTER TABLE {table} ADD COLUMN extra INTEGER CHECK (extra > 0)"))
    db.session.rollback()

    assert "extra" not in db.session.execute(text(f"SELECT * FROM {table}")).keys()  # noqa: SIM118


@pytest.mark.sqlite_only
@pytest.mark.usefixtures("shell")
@pytest.mark.parametrize("sql", ["PRAGMA foreign_keys = ON", "DROP TABLE IF EXISTS missing"])
def test_statement_that_writes_nothing_does_not_freeze_the_data(sql: str) -> None:
    db.session.execute(text(sql))
    assert db.session.scalar(LIMIT) != 7

    app_state().database.run(lambda session: session.execute(SET_LIMIT))

    assert db.session.scalar(LIMIT) == 7


@pytest.mark.usefixtures("shell")
def test_result_can_be_closed_after_a_rollback(caplog: pytest.LogCaptureFixture) -> None:
    unread = db.session.scalars(select(Tenant))
    db.session.rollback()
    unread.close()

    assert "Error closing cursor" not in caplog.text


@pytest.mark.usefixtures("shell")
def test_shell_sees_later_changes_while_a_result_is_unread() -> None:
    unread = db.session.scalars(select(Tenant.max_pending))

    app_state().database.run(lambda session: session.execute(SET_LIMIT))

    assert db.session.scalar(LIMIT) == 7
    assert unread.fetchmany(1)[0] != 7
    assert 7 not in list(unread)


@pytest.mark.sqlite_only
@pytest.mark.usefixtures("shell")
def test_unread_result_does_not_block_a_checkpoint() -> None:
    """Erased content leaves the database file only at a checkpoint."""
    unread = db.session.scalars(select(Tenant))

    with connect_as_another_program() as other:
        other.execute(f"UPDATE {Tenant.__tablename__} SET max_pending = 7")
        _, logged_pages, copied_pages = other.execute("PRAGMA wal_checkpoint").fetchone()

    assert copied_pages == logged_pages > 0
    assert unread.all()


@pytest.mark.sqlite_only
@pytest.mark.usefixtures("shell")
def test_failed_write_does_not_block_other_writers() -> None:
    with pytest.raises(IntegrityError):
        db.session.execute(update(Tenant).values(name=None))

    with connect_as_another_program() as other:
        assert other.execute(f"UPDATE {Tenant.__tablename__} SET max_pending = 7").rowcount


@pytest.mark.sqlite_only
@pytest.mark.usefixtures("shell")
def test_savepoint_takes_the_write_lock_at_once() -> None:
    """Otherwise, any write of the server after the savepoint's first query would make it fail."""
    with db.session.begin_nested(), connect_as_another_program() as other:
        db.session.scalar(LIMIT)
        with pytest.raises(sqlite3.OperationalError, match="locked"):
            other.execute("BEGIN IMMEDIATE")


@pytest.mark.sqlite_only
@pytest.mark.usefixtures("shell")
@pytest.mark.parametrize("sql", ["begin", "BEGIN IMMEDIATE", "/* Try it. */ savepoint trial"])
def test_raw_transaction_holds_the_write_lock_until_a_rollback(sql: str) -> None:
    db.session.execute(text(sql))

    with connect_as_another_program() as other:
        with pytest.raises(sqlite3.OperationalError, match="locked"):
            other.execute("BEGIN IMMEDIATE")
        db.session.rollback()
        other.execute("BEGIN IMMEDIATE")


@pytest.mark.sqlite_only
@pytest.mark.usefixtures("shell")
def test_several_statements_in_one_string_are_rejected() -> None:
    with pytest.raises(ProgrammingError, match="one statement at a time"):
        db.session.execute(text(f"BEGIN; UPDATE {Tenant.__tablename__} SET max_pending = 7"))


@pytest.mark.sqlite_only
@pytest.mark.usefixtures("shell")
@pytest.mark.parametrize("pragma", ["foreign_keys", "secure_delete"])
def test_shell_keeps_the_safeguards_of_the_server(pragma: str) -> None:
    assert db.session.scalar(text(f"PRAGMA {pragma}")) == 1


def test_select_in_the_shell_does_not_block_a_sqlite_server(tmp_path: Path) -> None:
    with LiveServer.in_folder(tmp_path) as server:
        server.command.create_tenant("acme")
        server.command.create_project("acme", "main")
        agent = server.command.create_agent("acme", "alice", grants=("agent:main:read",))
        alice = Caller(server.client, agent["client_id"], agent["client_secret"])
        with subprocess.Popen(
            [sys.executable, "-u", "-m", "flask", "--app", "wsgi", "shell"],
            cwd=ROOT,
            env=server.command.environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        ) as shell:
            assert shell.stdin is not None
            assert shell.stdout is not None
            # The second line ends the wait for output, even if the query fails.
            shell.stdin.write("db.session.scalars(db.select(Schedule)).all()\nprint('done')\n")
            shell.stdin.flush()
            assert shell.stdout.readline().endswith(">>> []\n")

            assert alice.request_token().status_code == 200
