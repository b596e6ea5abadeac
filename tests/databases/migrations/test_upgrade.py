"""An upgrade can be interrupted anywhere and run again, and two upgrades never overlap."""

from __future__ import annotations

import itertools
import re
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from sqlalchemy import Engine, event, inspect, text
from sqlalchemy.exc import DBAPIError

from restante.storage import migrate as schema
from restante.storage.engine import make_engine
from restante.storage.migrate import SchemaError
from restante.storage.mysql.oceanbase import is_oceanbase
from restante.storage.upgrade import VERSION_TABLE, exclusive_transaction, find_lock_holder
from restante_server import migrate
from restante_server.app_root import MIGRATIONS
from tests.support.databases.per_worker import create_empty
from tests.support.databases.schemas import parts, write_next_release
from tests.support.ports import free_port
from tests.support.serving import environment

pytestmark = pytest.mark.slow

WRITE = re.compile(r"\s*(CREATE|ALTER|DROP|RENAME|INSERT|UPDATE|DELETE)\b")
RESTANTE = str(Path(sys.executable).with_name("restante"))
Start = Callable[..., "subprocess.Popen[str]"]


class Interrupted(Exception):
    pass


@pytest.fixture(scope="module")
def baseline_upgrade(backend: str, worker_folder: Path, worker_name: str) -> dict[str, Any]:
    """The result of an upgrade that nothing interrupted."""
    engine = make_engine(create_empty(backend, f"restante_{worker_name}_reference", worker_folder))
    migrate.upgrade(engine, MIGRATIONS)
    described = describe(engine)
    engine.dispose()
    return described


@pytest.fixture
def start(empty_database_url: str, tmp_path: Path) -> Iterator[Start]:
    """Start a `restante` command in the background, with stderr merged into stdout."""
    processes: list[subprocess.Popen[str]] = []
    env = environment(empty_database_url, {"RESTANTE_INSTANCE": str(tmp_path / "instance")})

    def run(*words: str) -> subprocess.Popen[str]:
        process = subprocess.Popen(
            [RESTANTE, *words], env=env, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
        )
        processes.append(process)
        return process

    yield run
    for process in processes:
        with process:
            process.kill()


def describe(engine: Engine) -> dict[str, Any]:
    """Return the definition and the row count of every table."""
    described = {}
    for name in inspect(engine).get_table_names():
        with engine.connect() as connection:
            rows = connection.exec_driver_sql(f"SELECT COUNT(*) FROM {name}").scalar()
        described[name] = (parts(engine, name), rows)
    return described


def upgrade_until(engine: Engine, migrations: Path, writes: int) -> bool:
    """Run an upgrade that stops after `writes` writing statements. Return whether it completed."""
    counter = itertools.count(1)

    def interrupt(_connection: Any, _cursor: Any, statement: str, *_rest: Any) -> None:
        if WRITE.match(statement) and next(counter) == writes:
            raise Interrupted

    event.listen(engine, "after_cursor_execute", interrupt)
    try:
        migrate.upgrade(engine, migrations)
    except Interrupted:
        return False
    finally:
        event.remove(engine, "after_cursor_execute", interrupt)
    return True


@contextmanager
def before_creating(engine: Engine, table: str, action: Callable[[], object]) -> Iterator[None]:
    def hook(_connection: Any, _cursor: Any, statement: str, *_rest: Any) -> None:
        if f"CREATE TABLE {table} " in statement:
            action()

    event.listen(engine, "before_cursor_execute", hook)
    yield
    event.remove(engine, "before_cursor_execute", hook)


def read_until(process: subprocess.Popen[str], words: str) -> None:
    assert process.stdout is not None
    assert any(words in line for line in process.stdout), f"The command never printed {words!r}."


def test_interrupted_first_upgrade_leaves_nothing_on_sqlite(tmp_path: Path) -> None:
    """A commit after any statement would survive an interruption after the last one."""
    reference, engine = (make_engine(create_empty("sqlite", name, tmp_path)) for name in "ab")
    statements: list[str] = []
    event.listen(reference, "after_cursor_execute", lambda *args: statements.append(args[2]))
    migrate.upgrade(reference, MIGRATIONS)
    last = sum(bool(WRITE.match(statement)) for statement in statements)
    for writes in (1, last // 2, last):
        assert not upgrade_until(engine, MIGRATIONS, writes)
        assert inspect(engine).get_table_names() == []
    assert upgrade_until(engine, MIGRATIONS, last + 1)
    assert describe(engine) == describe(reference)
    assert describe(engine)["restante_database_epoch"][1] == 1
    reference.dispose()
    engine.dispose()


@pytest.mark.long_simulation(reason="interrupts the upgrade many times")
@pytest.mark.servers_only
def test_first_upgrade_completes_after_interruptions(
    engine: Engine, baseline_upgrade: dict[str, Any]
) -> None:
    # The varying distance stops the upgrade before, at and after a DDL statement.
    points = itertools.cycle([1, 2, 3, 4, 5, 29, 40])
    interruptions = 0
    while not upgrade_until(engine, MIGRATIONS, next(points)):
        interruptions += 1
    assert interruptions > 20
    assert describe(engine) == baseline_upgrade
    assert baseline_upgrade["restante_database_epoch"][1] == 1


def test_later_migration_applies_each_statement_once(engine: Engine, tmp_path: Path) -> None:
    next_release = write_next_release(tmp_path)
    head = migrate.upgrade(engine, MIGRATIONS)
    tables = ["restante_agent_inbox", "restante_inbox", "restante_seed"]
    results = []
    for writes in itertools.count(1):
        completed = upgrade_until(engine, next_release, writes)
        # The running release keeps working, and its own upgrade command does no harm.
        schema.check(engine, MIGRATIONS)
        migrate.upgrade(engine, MIGRATIONS)
        assert migrate.upgrade(engine, next_release) == schema.newest(next_release)
        results.append(
            ([parts(engine, name) for name in tables], inspect(engine).get_table_names())
        )
        with engine.begin() as connection:
            amounts = connection.execute(text("SELECT amount FROM restante_seed")).scalars()
            assert sorted(amounts) == [21, 22], writes
            on_table = "" if engine.dialect.name == "sqlite" else " ON restante_inbox"
            for undo in (
                "DROP TABLE restante_seed",
                f"DROP INDEX ix_restante_inbox_weight{on_table}",
                "ALTER TABLE restante_inbox DROP COLUMN weight",
                "ALTER TABLE restante_agent_inbox DROP COLUMN label",
                f"UPDATE {VERSION_TABLE} SET version_num = '{head}'",
            ):
                connection.exec_driver_sql(undo)
        if completed:
            break
    assert len(results) > 8
    assert all(result == results[-1] for result in results)


def test_existing_table_with_the_same_name_is_never_adopted(engine: Engine) -> None:
    with engine.begin() as connection:
        connection.exec_driver_sql("CREATE TABLE restante_project (id INTEGER PRIMARY KEY)")
    for _ in range(2):
        with pytest.raises(DBAPIError, match="already exists"):
            migrate.upgrade(engine, MIGRATIONS)


@pytest.mark.servers_only
def test_upgrade_stops_when_it_loses_the_lock(
    engine: Engine, baseline_upgrade: dict[str, Any]
) -> None:
    row_holders, earlier_tables = [], []

    @event.listens_for(engine, "before_cursor_execute")
    def note_row_lock(_connection: Any, cursor: Any, _sql: str, values: Any, *_rest: Any) -> None:
        if values == {"version_num": "locked"}:  # This is the lock on OceanBase.
            row_holders.append(cursor.connection.thread_id())

    def kill_lock_holder() -> None:
        earlier_tables.extend(inspect(engine).get_table_names())
        with pytest.raises(SchemaError, match="still running"):
            schema.check(engine, MIGRATIONS)
        with engine.connect() as connection:
            holder = row_holders[0] if row_holders else find_lock_holder(connection)
            connection.exec_driver_sql(f"KILL {holder}")

    with before_creating(engine, "restante_inbox", kill_lock_holder), pytest.raises(DBAPIError):
        migrate.upgrade(engine, MIGRATIONS)
    # OceanBase's lock has its own connection, so the statement that was being sent still runs.
    new_tables = set(inspect(engine).get_table_names()).difference(earlier_tables)
    assert new_tables == ({"restante_inbox"} if row_holders else set())
    migrate.upgrade(engine, MIGRATIONS)
    assert describe(engine) == baseline_upgrade


@pytest.mark.long_simulation(reason="interrupts and repeats a whole upgrade")
@pytest.mark.servers_only
def test_upgrade_completes_after_sigterm(
    engine: Engine, start: Start, baseline_upgrade: dict[str, Any]
) -> None:
    process = start("db", "upgrade")
    while len(inspect(engine).get_table_names()) < 4:
        assert process.poll() is None
    process.send_signal(signal.SIGTERM)
    assert process.wait() != 0
    for command in (start("doctor"), start("serve", "--port", str(free_port()))):
        read_until(command, "only partly upgraded")
        assert command.wait() == 1
    assert start("db", "upgrade").wait() == 0
    assert describe(engine) == baseline_upgrade


def test_concurrent_upgrades_wait_and_say_so(
    engine: Engine, start: Start, baseline_upgrade: dict[str, Any]
) -> None:
    with exclusive_transaction(engine) as connection:
        processes = [start("db", "upgrade") for _ in range(2)]
        for process in processes:
            read_until(process, "Waiting for it to finish")
        lock_tables = [VERSION_TABLE] if is_oceanbase(engine.dialect) else []
        assert inspect(connection).get_table_names() == lock_tables
    assert [process.wait() for process in processes] == [0, 0]
    assert describe(engine) == baseline_upgrade
