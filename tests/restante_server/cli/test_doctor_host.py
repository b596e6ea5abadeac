"""Test the host and settings checks of `restante doctor`."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from datetime import datetime, timedelta
from pathlib import Path
from unittest.mock import Mock

import pytest

from restante.storage.diagnostics import Finding, Severity
from restante.storage.engine import make_engine
from restante.storage.mysql.limits import ConnectionLimit
from restante_server.cli import doctor
from restante_server.cli.doctor import (
    check_database_grants,
    check_host,
    check_max_connections,
    check_passkeys,
    check_settings,
    check_sqlite_size,
    check_timer_lag,
)
from restante_server.cli.public_url import save_public_url
from restante_server.config import Settings
from restante_server.environment import SettingsError
from tests.support.serving import SECRET_KEY

NOW = datetime(2031, 5, 1)
SERVER = "mysql://u:p@127.0.0.1/x"
COLLECTOR = {"OTEL_EXPORTER_OTLP_ENDPOINT": "http://127.0.0.1:4318"}


def settings(**given: object) -> Settings:
    return Settings(**{"database_url": SERVER, "secret_key": SECRET_KEY, **given})


def levels_and_subjects(findings: Iterable[Finding]) -> list[tuple[str, str]]:
    """(level, subject) of each."""
    return [(finding.level.value, finding.subject) for finding in findings]


BEHIND_PROXY = {
    "public_url": "https://restante.example.com",
    "trusted_proxies": 1,
    "egress_own": "192.0.2.7",
}


@pytest.mark.parametrize("given", [{}, BEHIND_PROXY, {"egress_allow": "10.0.0.0/8,n8n.lan:5678"}])
def test_good_settings_have_no_findings(given: dict[str, object]) -> None:
    assert levels_and_subjects(check_settings(settings(**given))) == []


@pytest.mark.parametrize(
    ("given", "subject", "remedy"),
    [
        (
            {**BEHIND_PROXY, "trusted_proxies": 0},
            "trusted_proxies",
            "to the number of proxies",
        ),
        ({"trusted_proxies": 1}, "trusted_proxies", "Unset RESTANTE_TRUSTED_PROXIES"),
        ({"heartbeat_seconds": 60}, "heartbeat_seconds", "Set the variable to 30"),
        ({"egress_allow": "0.0.0.0/0"}, "egress_allow", "List only the networks"),
        ({"egress_allow": "::/0"}, "egress_allow", "List only the networks"),
    ],
)
def test_risky_setting_gets_a_warning_with_a_fix(
    given: dict[str, object], subject: str, remedy: str
) -> None:
    (finding,) = check_settings(settings(**given))
    assert (finding.level, finding.subject) == (Severity.WARNING, subject)
    assert remedy in finding.message


def test_notes_missing_egress_own() -> None:
    (finding,) = check_settings(settings(**{**BEHIND_PROXY, "egress_own": ""}))
    assert (finding.level, finding.subject) == (Severity.NOTE, "egress_own")
    assert "RESTANTE_EGRESS_OWN" in finding.message


@pytest.mark.parametrize(
    ("grants", "told"),
    [
        (["GRANT USAGE ON *.* TO `r`@`%`", "GRANT ALL PRIVILEGES ON `restante`.* TO `r`@`%`"], 0),
        (["GRANT SELECT ON `performance_schema`.`x` TO `r`@`%`"], 0),
        (["GRANT ALL PRIVILEGES ON *.* TO `root`@`localhost` WITH GRANT OPTION"], 1),
        (["GRANT SELECT, INSERT ON *.* TO `r`@`%`"], 1),
    ],
)
def test_notes_database_user_with_global_privileges(grants: list[str], told: int) -> None:
    findings = list(check_database_grants(grants))
    assert levels_and_subjects(findings) == [("note", "database_user")] * told
    assert all("GRANT ALL ON" in finding.message for finding in findings)


@pytest.mark.parametrize(
    ("agents", "pending", "told"), [(1_000, 100_000.0, 0), (1_001, 0.0, 1), (1, 100_001.0, 1)]
)
def test_warns_when_too_large_for_sqlite(agents: int, pending: float, told: int) -> None:
    findings = list(check_sqlite_size(agents, pending))
    assert levels_and_subjects(findings) == [("warning", "sqlite_size")] * told
    assert all("restante db copy" in finding.message for finding in findings)


@pytest.mark.parametrize(("files", "told"), [(-1, 0), (11_000, 0), (10_999, 1), (1_024, 1)])
def test_warns_when_open_file_limit_is_too_low(files: int, told: int) -> None:
    findings = list(check_host(settings(), {}, files=files))
    assert levels_and_subjects(findings) == [("warning", "open_files")] * told
    assert all("LimitNOFILE" in finding.message for finding in findings)


def test_reports_collector_without_exporter(monkeypatch: pytest.MonkeyPatch) -> None:
    assert levels_and_subjects(check_host(settings(), COLLECTOR, files=-1)) == []
    monkeypatch.setattr(doctor, "is_exporter_installed", lambda: False)
    assert levels_and_subjects(check_host(settings(), {}, files=-1)) == []
    (finding,) = check_host(settings(), COLLECTOR, files=-1)
    assert finding.subject == "tracing"
    assert "restante[server,otel]" in finding.message


def test_unsafe_run_folder_is_fatal(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def refuse(_: str) -> Iterator[None]:
        raise SettingsError("somebody else's: set XDG_RUNTIME_DIR")

    monkeypatch.setattr(doctor, "run_folder", refuse)
    assert levels_and_subjects(check_host(settings(), {}, files=-1)) == [("refused", "run_folder")]


@pytest.mark.parametrize(("most", "told"), [(151, 0), (37, 0), (36, 1)])
def test_warns_when_max_connections_is_too_low(most: int, told: int) -> None:
    findings = list(check_max_connections(settings(), ConnectionLimit("max_connections", most)))
    assert levels_and_subjects(findings) == [("warning", "max_connections")] * told
    assert all("RESTANTE_DATABASE_SLOTS" in finding.message for finding in findings)


@pytest.mark.parametrize(("lag", "told"), [(None, 0), (30, 0), (31, 1)])
def test_warns_about_overdue_timers(lag: int | None, told: int) -> None:
    due_at = None if lag is None else NOW - timedelta(seconds=lag)
    for maintenance, remedy in (("on", "Start `restante serve`"), ("off", "`restante maintain`")):
        findings = list(check_timer_lag(settings(maintenance=maintenance), due_at, NOW))
        assert levels_and_subjects(findings) == [("warning", "maintenance")] * told
        assert all(remedy in finding.message for finding in findings)


@pytest.mark.parametrize(
    ("url", "levels"),
    [
        ("http://127.0.0.1:8000", ["note"]),
        ("https://[2001:db8::1]", ["warning"]),
        ("http://localhost:8000", []),
    ],
)
def test_reports_that_passkeys_need_a_host_name(url: str, levels: list[str]) -> None:
    findings = check_passkeys(settings(public_url=url))
    assert levels_and_subjects(findings) == [(level, "passkeys") for level in levels]


def test_passkey_advice_has_the_port_of_the_last_server(tmp_path: Path) -> None:
    save_public_url(settings(instance=tmp_path, public_url="http://127.0.0.1:8001"))
    (finding,) = check_passkeys(settings(instance=tmp_path))
    assert finding.message.endswith(" http://localhost:8001.")


@pytest.mark.parametrize(("total_mib", "enough_mib"), [(1_000, 50), (1_000_000, 1_024)])
def test_almost_full_sqlite_disk_is_a_warning(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, total_mib: int, enough_mib: int
) -> None:
    usage = Mock(total=total_mib * 2**20, free=enough_mib * 2**20)
    monkeypatch.setattr("shutil.disk_usage", {tmp_path.resolve(): usage}.get)
    engine = make_engine(f"sqlite:///{tmp_path}/restante.db")
    assert not list(doctor.check_disk_space(engine))
    usage.free -= 1
    assert levels_and_subjects(doctor.check_disk_space(engine)) == [("warning", "disk_space")]
