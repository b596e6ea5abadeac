"""Test the database checks of `restante doctor`."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import replace
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
from pymysql import OperationalError
from pymysql.constants import CR
from sqlalchemy import create_engine
from sqlalchemy.exc import DBAPIError

from restante.operations import epochs
from restante.storage.diagnostics import Finding, check_server
from restante.storage.engine import make_engine
from restante_server.app_root import MIGRATIONS
from restante_server.cli import doctor
from restante_server.cli.doctor import Doctor
from restante_server.config import Settings
from tests.support.databases.per_worker import TestDatabase
from tests.support.factories import make_tenant, pass_time
from tests.support.ports import free_port
from tests.support.serving import SECRET_KEY


def settings(database: TestDatabase, **given: Any) -> Settings:
    return Settings(**{"database_url": database.url, "secret_key": SECRET_KEY, **given})


def subjects(findings: Iterable[Finding]) -> list[str]:
    return [finding.subject for finding in findings]


def test_reports_overdue_timers(database: TestDatabase) -> None:
    ours = settings(database)
    inbox = make_tenant(database).agent()
    inbox.publish()
    inbox.take_one(lease_seconds=10)
    rights = [] if database.kind == "sqlite" else ["database_user"]  # tests connect as root
    assert subjects(doctor.check_database_load(ours, database)) == rights
    pass_time(database, 60)
    assert subjects(doctor.check_database_load(ours, database)) == ["maintenance", *rights]


@pytest.mark.servers_only
def test_reports_too_many_connections(database: TestDatabase) -> None:
    greedy = settings(database, database_slots=300)
    assert "max_connections" in subjects(doctor.check_database_load(greedy, database))


def test_reports_too_many_agents_for_sqlite(
    database: TestDatabase, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(doctor, "MAX_SQLITE_AGENTS", 2)
    tenant = make_tenant(database)
    for _ in range(3):
        tenant.agent()
    found = subjects(doctor.check_database_load(settings(database), database))
    assert ("sqlite_size" in found) is (database.kind == "sqlite")


def test_reports_clock_skew(database: TestDatabase) -> None:
    assert list(doctor.check_clock(database)) == []
    database.clock_offset += timedelta(seconds=30)
    (finding,) = doctor.check_clock(database)
    assert finding.subject == "clock"
    assert "NTP" in finding.message
    assert "+30 s" in finding.message


def test_test_databases_have_no_fatal_findings(database: TestDatabase) -> None:
    assert not [f for f in check_server(database.engine).findings if f.level == "refused"]


@pytest.fixture
def run_doctor(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, migrated_on: Callable[[str], str]
) -> Callable[..., Doctor]:
    """Return a function that runs the doctor, on a migrated database by default."""

    def look(url: str | None = None, **given: str) -> Doctor:
        reported = {
            "RESTANTE_DATABASE_URL": url or migrated_on("sqlite"),
            "RESTANTE_SECRET_KEY": SECRET_KEY,
            "RESTANTE_INSTANCE": str(tmp_path / "instance"),
            **given,
        }
        for name, text in reported.items():
            monkeypatch.setenv(name, text)
        examination = Doctor()
        examination.run(MIGRATIONS, reported)
        return examination

    return look


def fatal_subjects(examination: Doctor) -> list[str]:
    assert examination.ok is all(f.level != "refused" for f in examination.findings)
    return [f.subject for f in examination.findings if f.level == "refused"]


def test_migrated_database_passes(run_doctor: Callable[..., Doctor]) -> None:
    assert fatal_subjects(run_doctor()) == []


def test_invalid_settings_and_unusable_database_are_fatal(
    run_doctor: Callable[..., Doctor], tmp_path: Path
) -> None:
    assert fatal_subjects(run_doctor(RESTANTE_LEASE_SECONDS="0")) == ["settings"]
    nowhere = {"url": "mysql://nobody@127.0.0.1:1/x", "RESTANTE_LEASE_SECONDS": "60"}
    assert fatal_subjects(run_doctor(**nowhere)) == ["database"]
    assert fatal_subjects(run_doctor(f"sqlite:///{tmp_path}/none.db")) == ["database"]


def test_outdated_schema_is_fatal(run_doctor: Callable[..., Doctor], tmp_path: Path) -> None:
    file = tmp_path / "old.db"
    engine = make_engine(f"sqlite:///{file}")
    engine.connect().close()
    engine.dispose()
    assert fatal_subjects(run_doctor(f"sqlite:///{file}")) == ["schema"]


def test_sqlite_without_wal_is_fatal(tmp_path: Path) -> None:
    engine = create_engine(f"sqlite:///{tmp_path}/plain.db")
    found = [f.subject for f in check_server(engine).findings if f.level == "refused"]
    engine.dispose()
    assert found == ["journal_mode"]


def test_restored_database_is_fatal(
    run_doctor: Callable[..., Doctor], migrated_on: Callable[[str], str], tmp_path: Path
) -> None:
    url = migrated_on("sqlite")
    present = TestDatabase("sqlite", url, make_engine(url)).run(epochs.current)
    (tmp_path / "instance").mkdir()
    epochs.save_seen(
        tmp_path / "instance", url, replace(present, checkpoint=present.checkpoint + 5)
    )
    assert fatal_subjects(run_doctor(url)) == ["epoch"]


def test_lost_commits_are_fatal(
    run_doctor: Callable[..., Doctor], migrated_on: Callable[[str], str]
) -> None:
    url = migrated_on("sqlite")
    database = TestDatabase("sqlite", url, make_engine(url))
    database.run(epochs.current)
    database.run(epochs.mark_commits_lost)
    assert fatal_subjects(run_doctor(url)) == ["lost_commits"]
    database.run(epochs.begin)
    database.engine.dispose()


@pytest.mark.parametrize(
    ("wrong", "hint"),
    [
        ("RESTANTE_LEASES", ". Did you mean RESTANTE_LEASE_SECONDS?"),
        ("RESTANTE_LEASE_SECOND", ". Did you mean RESTANTE_LEASE_SECONDS?"),
        ("RESTANTE_DATABSE_URL", ". Did you mean RESTANTE_DATABASE_URL?"),
        ("RESTANTE_XEASE_SECONDS", ". Did you mean RESTANTE_LEASE_SECONDS?"),
        ("RESTANTE_QQQ", "."),
    ],
)
def test_unknown_setting_suggests_the_closest_name(wrong: str, hint: str) -> None:
    (finding,) = doctor.check_unknown_settings({wrong: "1", "RESTANTE_LEASE_SECONDS": "1"})
    assert finding.message == f"{wrong} is not a known setting and has no effect{hint}"


def test_unreachable_database_is_named_without_its_password(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    url = f"mysql://u:hush@127.0.0.1:{free_port()}/mail"
    monkeypatch.setenv("RESTANTE_DATABASE_URL", url)
    monkeypatch.setenv("RESTANTE_SECRET_KEY", SECRET_KEY)
    monkeypatch.setenv("RESTANTE_INSTANCE", str(tmp_path))
    found = Doctor()
    found.run(MIGRATIONS, {})
    (silent,) = (f.message for f in found.findings if f.subject == "database")
    assert silent.startswith(f"Cannot connect to the database {url.replace(':hush', '')}: ")
    assert silent.endswith("host, port, user and password in RESTANTE_DATABASE_URL.")
    assert "hush" not in silent


def test_tls_error_does_not_blame_the_password(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(_: object) -> None:
        raise DBAPIError(None, None, OperationalError(CR.CR_SSL_CONNECTION_ERROR, "Turn on TLS"))

    monkeypatch.setattr(doctor, "check_server", refuse)
    monkeypatch.setenv("RESTANTE_DATABASE_URL", "mysql://u:hush@127.0.0.1/mail?ssl-mode=REQUIRED")
    monkeypatch.setenv("RESTANTE_SECRET_KEY", SECRET_KEY)
    monkeypatch.setenv("RESTANTE_INSTANCE", str(tmp_path))
    found = Doctor()
    found.run(MIGRATIONS, {})
    (message,) = (f.message for f in found.findings if f.subject == "database")
    assert message.endswith(": Turn on TLS.")
