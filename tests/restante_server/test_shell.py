"""`flask shell` offers what a user of Flask-SQLAlchemy expects."""

from __future__ import annotations

import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from tests.support.databases.per_worker import TestDatabase
from tests.support.paths import ROOT
from tests.support.serving import LiveServer
from tests.support.world import Caller, open_world


def test_shell_has_db_and_the_models(database: TestDatabase, tmp_path: Path) -> None:
    with open_world(database.url, {"instance": tmp_path}) as world, world.app.app_context():
        names = world.app.make_shell_context()
        db, tenants = names["db"], names["Tenant"]
        tenant = db.first_or_404(db.select(tenants).filter_by(name="acme"))
        tenant.max_pending = 7
        db.session.commit()
        assert db.session.scalar(db.select(db.func.max(tenants.max_pending))) == 7


def test_shell_sees_later_changes_and_can_undo_its_own(
    database: TestDatabase, tmp_path: Path
) -> None:
    with open_world(database.url, {"instance": tmp_path}) as world, world.app.app_context():
        shell = world.app.make_shell_context()
        db, tenants = shell["db"], shell["Tenant"]
        limit = db.select(db.func.max(tenants.max_pending))
        assert db.session.scalar(limit) != 7

        world.app.extensions["restante"].database.run(
            lambda session: session.execute(db.update(tenants).values(max_pending=7))
        )
        assert db.session.scalar(limit) == 7

        db.session.execute(db.update(tenants).values(max_pending=8))
        db.session.rollback()
        assert db.session.scalar(limit) == 7


@pytest.mark.sqlite_only
def test_select_in_the_shell_does_not_block_a_checkpoint(
    database: TestDatabase, tmp_path: Path
) -> None:
    """Erased content leaves the database file only at a checkpoint."""
    with open_world(database.url, {"instance": tmp_path}) as world, world.app.app_context():
        shell = world.app.make_shell_context()
        db, tenants = shell["db"], shell["Tenant"]
        assert db.session.scalars(db.select(tenants)).all()

        with closing(sqlite3.connect(db.engine.url.database, isolation_level=None)) as other:
            other.execute(f"UPDATE {tenants.__tablename__} SET max_pending = 7")
            _, logged_pages, copied_pages = other.execute("PRAGMA wal_checkpoint").fetchone()
        assert copied_pages == logged_pages > 0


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
