"""Test the findings of `restante doctor` about the connection to the database."""

from __future__ import annotations

import pytest

from restante.storage.url import parse_database_url
from restante_server.cli.connection_check import ConnectionReport, check_session, check_transport
from tests.support.databases.per_worker import TestDatabase


@pytest.mark.parametrize(
    ("host", "tls", "verified", "levels"),
    [
        ("db.example.com", None, None, ["warning"]),
        ("db.example.com", "TLSv1.3", None, ["note"]),
        ("db.example.com", "TLSv1.3", "certificate", []),
        ("127.0.0.1", None, None, []),
    ],
)
def test_reports_a_remote_server_that_is_not_verified(
    host: str, tls: str | None, verified: str | None, levels: list[str]
) -> None:
    address = parse_database_url(f"mysql://{host}/mail")
    findings = check_transport(address, ConnectionReport(tls, verified, pipelining=True))
    assert [(f.subject, f.level) for f in findings] == [("database_tls", one) for one in levels]


@pytest.mark.servers_only
@pytest.mark.parametrize("reset", ["autocommit = 1", "sql_mode = DEFAULT"])
def test_reports_lost_session_variables(database: TestDatabase, reset: str) -> None:
    with database.engine.connect() as connection:
        assert list(check_session(connection)) == []
        connection.exec_driver_sql(f"SET {reset}")
        findings = list(check_session(connection))
        connection.invalidate()
    assert [(f.subject, f.level) for f in findings] == [("session", "refused")]
