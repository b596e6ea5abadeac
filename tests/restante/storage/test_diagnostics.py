"""Test the checks of database server settings, without a server."""

from __future__ import annotations

from typing import cast

import pytest
from pymysql import OperationalError
from sqlalchemy import Connection
from sqlalchemy.exc import DBAPIError

from restante.errors import UnsupportedDatabase
from restante.storage.diagnostics import (
    MIN_VERSIONS,
    Finding,
    ServerReport,
    Severity,
    _check_cluster,
    _check_isolation,
    _check_version,
    check_durability,
    parse_version,
)
from restante.storage.mysql.failover import REQUIRED_GRANT

SAFE = {
    "innodb_flush_log_at_trx_commit": "1",
    "sync_binlog": "1",
    "innodb_doublewrite": "ON",
    "max_allowed_packet": "67108864",
    "binlog_row_image": "MINIMAL",
    "log_bin": "ON",
}


@pytest.mark.parametrize(
    ("spoken", "version"),
    [
        ("8.0.36", (8, 0, 36)),
        ("9.7.4-log", (9, 7, 4)),
        ("10.11.6-MariaDB-1:10.11.6+maria~deb12", (10, 11, 6)),
        ("5.5.5-10.3.39-MariaDB", (10, 3, 39)),
        ("8.4-rc", (8, 4)),
        ("nonsense", (0,)),
    ],
)
def test_parse_version(spoken: str, version: tuple[int, ...]) -> None:
    assert parse_version(spoken) == version


@pytest.mark.parametrize(
    ("product", "version"),
    [("MySQL", (5, 7, 44)), ("MariaDB", (10, 5, 99)), ("MySQL", (0,)), ("SQLite", (3, 34, 1))],
)
def test_old_version_is_fatal_and_names_the_minimum(product: str, version: tuple[int, ...]) -> None:
    (finding,) = _check_version(product, version)
    assert finding.level is Severity.FATAL
    assert ".".join(map(str, MIN_VERSIONS[product])) in finding.message
    with pytest.raises(UnsupportedDatabase, match="too old"):
        ServerReport(product, version, (finding,)).require_supported()


@pytest.mark.parametrize(
    ("product", "version"),
    [("MySQL", (8, 0, 0)), ("MySQL", (9, 7, 4)), ("MariaDB", (10, 6, 0)), ("MariaDB", (11, 4, 2))],
)
def test_supported_version_has_no_findings(product: str, version: tuple[int, ...]) -> None:
    assert list(_check_version(product, version)) == []


def test_durable_settings_have_no_findings() -> None:
    assert list(check_durability(SAFE)) == []
    ServerReport("MySQL", (8, 4), ()).require_supported()


@pytest.mark.parametrize(
    ("name", "value", "level"),
    [
        ("innodb_flush_log_at_trx_commit", "2", Severity.WARNING),
        ("innodb_flush_log_at_trx_commit", "0", Severity.WARNING),
        ("sync_binlog", "0", Severity.WARNING),
        ("innodb_doublewrite", "OFF", Severity.WARNING),
        ("max_allowed_packet", "1048576", Severity.WARNING),
        ("binlog_row_image", "FULL", Severity.NOTE),
    ],
)
def test_relaxed_durability_setting_is_reported(name: str, value: str, level: Severity) -> None:
    (finding,) = check_durability({**SAFE, name: value})
    assert (finding.level, finding.subject) == (level, name)
    assert name in finding.message


def test_binlog_settings_are_ignored_without_binlog() -> None:
    without = {**SAFE, "log_bin": "OFF", "sync_binlog": "0", "binlog_row_image": "FULL"}
    assert list(check_durability(without)) == []


def test_fatal_finding_raises_unsupported_database() -> None:
    with pytest.raises(UnsupportedDatabase, match="because"):
        ServerReport("MySQL", (8, 4), (Finding.fatal("x", "because."),)).require_supported()


def test_unreadable_group_members_finding_names_the_grant() -> None:
    class Denying:
        def execute(self, _: object) -> None:
            raise DBAPIError(None, None, OperationalError(1142, "SELECT command denied"))

    (finding,) = _check_cluster(
        {"group_replication_group_name": "x"}, cast("Connection", Denying())
    )
    assert finding.level is Severity.FATAL
    assert REQUIRED_GRANT in finding.message
    assert list(_check_cluster({}, cast("Connection", Denying()))) == []


def levels(variables: dict[str, str], spoken: str = "READ-COMMITTED") -> list[str]:
    """Return the subjects of the fatal findings for these variables and isolation level."""

    class Answering:
        def execute(self, _: object) -> Answering:
            return self

        def scalar(self) -> str:
            return spoken

    connection = cast("Connection", Answering())
    found = [*_check_isolation(variables, connection), *_check_cluster(variables, connection)]
    assert all(finding.level is Severity.FATAL for finding in found)
    return [finding.subject for finding in found]


GROUP = {
    "group_replication_group_name": "x",
    "group_replication_single_primary_mode": "ON",
    "group_replication_consistency": "BEFORE_ON_PRIMARY_FAILOVER",
}


@pytest.mark.parametrize(
    ("variables", "subjects"),
    [
        ({}, []),
        (GROUP, []),
        ({"log_bin": "ON", "binlog_format": "STATEMENT"}, ["binlog_format"]),
        ({"log_bin": "OFF", "binlog_format": "STATEMENT"}, []),
        ({"read_only": "ON"}, ["read_only"]),
        ({"wsrep_on": "ON"}, ["galera"]),
        ({**GROUP, "group_replication_single_primary_mode": "OFF"}, ["group_replication"]),
        (
            {**GROUP, "group_replication_consistency": "EVENTUAL"},
            ["group_replication_consistency"],
        ),
    ],
)
def test_unsafe_server_variables_are_fatal(variables: dict[str, str], subjects: list[str]) -> None:
    assert levels(variables) == subjects


def test_proxy_that_overrides_isolation_is_fatal() -> None:
    assert levels({}, "REPEATABLE-READ") == ["isolation"]
