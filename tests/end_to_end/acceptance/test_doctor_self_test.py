"""`restante doctor` proves token, publish, claim and ack, and leaves nothing behind."""

from __future__ import annotations

import json
import os
import signal
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner
from sqlalchemy import delete, func, make_url, select

from restante.models import metadata
from restante.models.notifications import Notification
from restante.notifications.notify import NO_PROJECT
from restante.operations.self_test import LIFETIME, create_self_test
from restante.reporting.stats.depths import measure_depths
from restante.storage.engine import make_engine
from restante.storage.transaction import Database
from restante_server.cli import main
from tests.support.jobs import make_job
from tests.support.serving import RestanteCommand, Serve

pytestmark = pytest.mark.long_simulation(
    reason="builds and breaks an installation for each finding"
)

# Each process that commits leaves a mark, which the cleanup job prunes later.
NOT_FROM_SELF_TEST = {"restante_server_key", "restante_database_epoch", "restante_commit_mark"}
SERVERS_OWN = {"restante_node", "restante_sample"}


@pytest.fixture
def installation(migrated_database_url: str) -> Iterator[Database]:
    engine = make_engine(migrated_database_url, busy_seconds=10)
    yield Database(engine)
    engine.dispose()


@pytest.fixture
def command(migrated_database_url: str, tmp_path: Path) -> RestanteCommand:
    settings = {"RESTANTE_INSTANCE": str(tmp_path / "instance")}
    return RestanteCommand(migrated_database_url, settings=settings)


@pytest.fixture
def doctor_in_process(command: RestanteCommand) -> Callable[[], Any]:
    """Run doctor in this process, where a test can break the code."""
    return lambda: CliRunner(env=command.environment).invoke(main.main, ["doctor"])


def filled_tables(database: Database) -> set[str]:
    with database.engine.connect() as connection:
        return {
            name
            for name, table in metadata.tables.items()
            if connection.scalar(select(func.count()).select_from(table))
        } - NOT_FROM_SELF_TEST


def failure(command: RestanteCommand, *options: str) -> str:
    done = command.run("doctor", "--json", *options)
    report = json.loads(done.stdout)
    assert (done.returncode, report["ok"]) == (1, False)
    assert report["self_test"] != "passed"
    return " ".join(f["message"] for f in report["findings"] if f["level"] == "refused")


@pytest.mark.all_databases
def test_healthy_installation_passes_and_keeps_no_rows(
    command: RestanteCommand, installation: Database
) -> None:
    assert "Self-test passed in this process: token, publish, claim, ack." in command.text("doctor")
    assert filled_tables(installation) == set()


@pytest.mark.all_databases
def test_concurrent_doctors_beside_a_server_leave_no_rows_or_metrics(
    migrated_database_url: str, serve: Serve, installation: Database
) -> None:
    served = serve(migrated_database_url, workers=1)
    runs = [("doctor",), ("doctor", "--url", served.url)] * 2
    served.command.text("--version")  # starts the process that the threads fork from
    with ThreadPoolExecutor(len(runs)) as pool:
        reports = list(pool.map(lambda words: served.command.json(*words), runs))
    assert [report["self_test"] for report in reports] == ["passed"] * len(runs)
    metrics = served.client.get("/metrics").text
    assert '/ack",status="200"} 2.0' in metrics
    assert 'claims_total{kind="first"} 0.0' in metrics
    assert "delivery_latency_ms_count 0.0" in metrics
    assert "completion_seconds_count 0.0" in metrics
    served.stop()
    with installation.engine.begin() as connection:  # These rows only wake the server's own jobs.
        connection.execute(delete(Notification).where(Notification.recipient_id == NO_PROJECT))
    assert filled_tables(installation) <= SERVERS_OWN


def test_rows_of_a_killed_doctor_are_hidden_and_expire(
    command: RestanteCommand, installation: Database
) -> None:
    installation.run(create_self_test)
    assert command.json("tenant", "list")["tenants"] == []
    assert command.json("audit", "verify")["ok"]
    assert installation.run(lambda session: measure_depths(session, b"")) == ([], None)
    assert make_job("cleanup", installation).run_once()["self_test"] == 0
    installation.clock_offset = LIFETIME + timedelta(seconds=2)
    assert make_job("cleanup", installation).run_once()["self_test"] == 1
    assert filled_tables(installation) == set()


def test_next_doctor_deletes_the_rows_of_a_killed_one(
    command: RestanteCommand, installation: Database
) -> None:
    installation.clock_offset = -2 * LIFETIME
    installation.run(create_self_test)
    command.text("doctor")
    assert filled_tables(installation) == set()


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_interrupted_doctor_deletes_its_rows(
    doctor_in_process: Callable[[], Any],
    installation: Database,
    monkeypatch: pytest.MonkeyPatch,
    number: int,
) -> None:
    monkeypatch.setattr(
        "restante_server.cli.self_test.RoundTrip._exercise", lambda *_: os.kill(os.getpid(), number)
    )
    assert doctor_in_process().exit_code == 1
    assert filled_tables(installation) == set()


@pytest.mark.parametrize(
    ("step", "broken"),
    [
        ("start", "app.create_app"),
        ("token", "restante.auth.server_keys.TokenKeys.issue"),
        ("publish", "restante.inbox.events.publication.Publication.envelope"),
        ("claim", "restante.inbox.leasing.claim._grant_leases"),
        ("ack", "restante.inbox.leasing.settle._describe_ack"),
    ],
)
def test_failing_step_is_named_with_its_cause(
    doctor_in_process: Callable[[], Any],
    installation: Database,
    monkeypatch: pytest.MonkeyPatch,
    step: str,
    broken: str,
) -> None:
    def fail(*_: Any, **__: Any) -> None:
        raise NotImplementedError("an incompatible library")

    monkeypatch.setattr(broken, fail)
    result = doctor_in_process()
    assert result.exit_code == 1
    assert f"failed at step '{step}'" in result.stdout
    assert "NotImplementedError: an incompatible library. Run `pip check`" in result.stdout
    assert filled_tables(installation) == set()


def test_wrong_secret_key_fails(command: RestanteCommand) -> None:
    command.text("doctor")
    command.environment["RESTANTE_SECRET_KEY"] = "another-secret-key-that-is-long-enough"
    assert "RESTANTE_SECRET_KEY" in failure(command)


def test_server_on_another_database_fails_at_the_token(
    command: RestanteCommand, serve: Serve, tmp_path: Path
) -> None:
    other = f"sqlite:///{tmp_path}/other.db"
    RestanteCommand(other).upgrade()
    message = failure(command, "--url", serve(other, workers=1).url)
    assert "step 'token'" in message
    assert "the server's RESTANTE_DATABASE_URL" in message


def test_rate_limit_does_not_fail_a_healthy_installation(command: RestanteCommand) -> None:
    command.environment["RESTANTE_RATE_LIMIT_PER_SECOND"] = "1"
    assert command.json("doctor")["self_test"] == "passed"


@pytest.mark.all_databases
def test_missing_tables_and_columns_are_named(empty_database_url: str) -> None:
    command = RestanteCommand(empty_database_url)
    command.upgrade()
    engine = make_engine(empty_database_url)
    with engine.begin() as connection:
        connection.exec_driver_sql("DROP TABLE restante_audit_entry")
        connection.exec_driver_sql("ALTER TABLE restante_event_content DROP COLUMN progress")
    engine.dispose()
    assert "lacks restante_audit_entry, restante_event_content.progress" in failure(command)


def test_file_that_is_not_a_database_fails(tmp_path: Path) -> None:
    file = tmp_path / "restante.db"
    file.write_text("This is a text file.")
    assert "restore a backup with `restante db restore`" in failure(
        RestanteCommand(f"sqlite:///{file}")
    )


def test_read_only_sqlite_file_fails(tmp_path: Path) -> None:
    file = tmp_path / "restante.db"
    command = RestanteCommand(f"sqlite:///{file}")
    command.upgrade()
    with file.open("r+b") as stream:  # unlike file permissions, this also stops root
        stream.seek(18)  # the file format's write version
        stream.write(b"\x03")
    assert "make the SQLite file and its directory writable" in failure(command)


@pytest.mark.servers_only
@pytest.mark.parametrize("missing", ["INSERT", "UPDATE", "DELETE", "everything"])
def test_database_account_without_a_privilege_fails(
    command: RestanteCommand, installation: Database, migrated_database_url: str, missing: str
) -> None:
    command.text("doctor")
    url = make_url(migrated_database_url)
    user = f"limited_{os.getpid()}"
    rights = {"INSERT", "UPDATE", "DELETE"} - {missing} if missing != "everything" else set()
    with installation.engine.begin() as connection:
        connection.exec_driver_sql(f"CREATE USER {user}@'127.0.0.1' IDENTIFIED BY 'secret'")
        try:
            granted = ", ".join(["SELECT", *rights])
            connection.exec_driver_sql(
                f"GRANT {granted} ON `{url.database}`.* TO {user}@'127.0.0.1'"
            )
            limited = url.set(username=user, password="secret").render_as_string(
                hide_password=False
            )
            command.environment["RESTANTE_DATABASE_URL"] = limited
            assert "Grant SELECT, INSERT, UPDATE and DELETE" in failure(command)
        finally:
            connection.exec_driver_sql(f"DROP USER {user}@'127.0.0.1'")
    assert filled_tables(installation) == set()
