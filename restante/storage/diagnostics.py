"""Check the database server's version and settings, at startup and for `restante doctor`."""

from __future__ import annotations

import re
import shutil
import sqlite3
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from enum import StrEnum
from pathlib import Path

from sqlalchemy import Connection, Engine, text
from sqlalchemy.exc import DBAPIError

from restante.errors import UnsupportedDatabase
from restante.storage.mysql import oceanbase
from restante.storage.mysql.failover import REQUIRED_GRANT
from restante.storage.mysql.row_locks import find_lock_defect


class Severity(StrEnum):
    """The severity of a finding."""

    FATAL = "refused"  # A guarantee cannot be met, so `serve` does not start.
    WARNING = "warning"  # A guarantee holds only under some conditions.
    NOTE = "note"  # The setup works but could be improved.


@dataclass(frozen=True, slots=True)
class Finding:
    """A problem with the setup. `message` describes the problem, its effect and the fix."""

    level: Severity
    subject: str
    message: str

    @classmethod
    def fatal(cls, subject: str, message: str) -> Finding:
        """Report that a guarantee cannot be met."""
        return cls(Severity.FATAL, subject, message)

    @classmethod
    def warning(cls, subject: str, message: str) -> Finding:
        """Report that a guarantee holds only under some conditions."""
        return cls(Severity.WARNING, subject, message)

    @classmethod
    def note(cls, subject: str, message: str) -> Finding:
        """Report a possible improvement."""
        return cls(Severity.NOTE, subject, message)


MIN_FREE_BYTES = 2**30
MIN_FREE_SHARE = 0.05


@dataclass(frozen=True, slots=True)
class LowDisk:
    """The folder of a SQLite database whose disk is almost full."""

    folder: Path
    free_mib: int


def find_low_disk(engine: Engine) -> LowDisk | None:
    """Return a SQLite database's disk if less than 5% and less than 1 GiB of it is free."""
    if engine.dialect.name != "sqlite" or not engine.url.database:
        return None
    folder = Path(engine.url.database).resolve().parent
    usage = shutil.disk_usage(folder)
    is_low = usage.free < min(MIN_FREE_BYTES, MIN_FREE_SHARE * usage.total)
    return LowDisk(folder, usage.free // 2**20) if is_low else None


MIN_PACKET_BYTES = 16 * 1024 * 1024


def check_durability(variables: Mapping[str, str]) -> Iterator[Finding]:
    """Yield findings about settings that risk losing events or that waste resources.

    Args:
        variables: The server's global variables, by lower-case name.
    """
    binary_log = variables.get("log_bin") == "ON"
    if variables.get("innodb_flush_log_at_trx_commit", "1") != "1":
        yield _data_loss_warning("innodb_flush_log_at_trx_commit", variables)
    if binary_log and variables.get("sync_binlog", "1") != "1":
        yield _data_loss_warning("sync_binlog", variables)
    if variables.get("innodb_doublewrite", "ON") == "OFF":
        yield Finding.warning(
            "innodb_doublewrite",
            "innodb_doublewrite is OFF, so a power failure can corrupt the database. Set the "
            "variable to ON in the database server's configuration, unless the file system "
            "guarantees atomic page writes.",
        )
    if int(variables.get("max_allowed_packet", MIN_PACKET_BYTES)) < MIN_PACKET_BYTES:
        yield Finding.warning(
            "max_allowed_packet",
            f"max_allowed_packet is {variables['max_allowed_packet']} bytes, so large publications "
            f"can fail. Run `SET PERSIST max_allowed_packet = {MIN_PACKET_BYTES}`. On MariaDB, set "
            "it in the configuration file, and on a managed server in its parameters.",
        )
    if binary_log and variables.get("binlog_row_image") == "FULL":
        yield Finding.note(
            "binlog_row_image",
            "binlog_row_image is FULL, so every claim and ack logs whole rows. If no other tool "
            "needs full rows, set the variable to MINIMAL to shrink the binary log by two thirds.",
        )


def _data_loss_warning(name: str, variables: Mapping[str, str]) -> Finding:
    return Finding.warning(
        name,
        f"{name} is {variables[name]}, so a power failure can lose committed events. Run `SET "
        f"GLOBAL {name} = 1`, and add the setting to the database server's configuration.",
    )


MIN_VERSIONS = {"MySQL": (8, 0), "MariaDB": (10, 6), "SQLite": (3, 35), **oceanbase.MIN_VERSIONS}
_VERSION = re.compile(r"(?:5\.5\.5-)?(\d+)\.(\d+)(?:\.(\d+))?")


@dataclass(frozen=True, slots=True)
class ServerReport:
    """A database server's product and version, and the problems found with it."""

    product: str
    version: tuple[int, ...]
    findings: tuple[Finding, ...]

    @property
    def name(self) -> str:
        """The product and version, such as `MariaDB 10.11.6`."""
        return f"{self.product} {'.'.join(map(str, self.version))}"

    def require_supported(self) -> None:
        """Raise UnsupportedDatabase, describing the fixes, if any finding is fatal."""
        fatal = [f.message for f in self.findings if f.level is Severity.FATAL]
        if fatal:
            raise UnsupportedDatabase(" ".join(fatal))


def check_server(engine: Engine) -> ServerReport:
    """Check the server's settings and test its row locks, without changing anything."""
    with engine.connect() as connection:
        report = check_connection(connection)
    is_refused = any(finding.level is Severity.FATAL for finding in report.findings)
    if is_refused or engine.dialect.name == "sqlite":
        return report
    return replace(report, findings=(*report.findings, *_check_row_locks(engine)))


def check_connection(connection: Connection) -> ServerReport:
    """Check the server's version and settings through an open connection."""
    if connection.dialect.name == "sqlite":
        version: tuple[int, ...] = sqlite3.sqlite_version_info
        findings = [*_check_version("SQLite", version), *_check_sqlite(connection)]
        return ServerReport("SQLite", version, tuple(findings))
    version_text = str(connection.execute(text("SELECT VERSION()")).scalar())
    product = "MariaDB" if "mariadb" in version_text.lower() else "MySQL"
    release = oceanbase.parse_release(version_text)
    product, version = release or (product, parse_version(version_text))
    variables = _load_variables(connection)
    findings = [*_check_version(product, version)]
    if not findings:
        findings += _check_isolation(variables, connection)
        if release is None:  # OceanBase has MySQL's variables for these, but ignores them.
            findings += [*_check_cluster(variables, connection), *check_durability(variables)]
    return ServerReport(product, version, tuple(findings))


def parse_version(version_text: str) -> tuple[int, ...]:
    """Parse a version such as `8.0.36-log`, `10.11.6-MariaDB-log` or `5.5.5-10.3.1-MariaDB`."""
    match = _VERSION.match(version_text)
    return tuple(int(part) for part in match.groups() if part) if match else (0,)


def _check_version(product: str, version: tuple[int, ...]) -> Iterator[Finding]:
    minimum = MIN_VERSIONS[product]
    if version < minimum:
        found, required = (".".join(map(str, numbers)) for numbers in (version, minimum))
        yield Finding.fatal(
            "version",
            f"{product} {found} is too old. Upgrade to {product} {required} or newer.",
        )


def _check_row_locks(engine: Engine) -> Iterator[Finding]:
    if defect := find_lock_defect(engine):
        yield Finding.fatal(
            "row_locks",
            f"The database's row locks do not work: {defect}. Two consumers could claim the same "
            "event. TiDB is a known case. Use MySQL, MariaDB or OceanBase, and make any database "
            "proxy send all statements to the primary.",
        )


def _load_variables(connection: Connection) -> dict[str, str]:
    rows = connection.execute(text("SHOW GLOBAL VARIABLES"))
    return {name.lower(): value for name, value in rows}


def _check_isolation(variables: dict[str, str], connection: Connection) -> Iterator[Finding]:
    name = "transaction_isolation" if "transaction_isolation" in variables else "tx_isolation"
    if connection.execute(text(f"SELECT @@SESSION.{name}")).scalar() != "READ-COMMITTED":
        yield Finding.fatal(
            "isolation",
            "Connections do not use the READ COMMITTED isolation level, which Restante needs. If "
            "there is a database proxy, configure it to forward SET SESSION TRANSACTION.",
        )
    if variables.get("log_bin") == "ON" and variables.get("binlog_format", "ROW") == "STATEMENT":
        yield Finding.fatal(
            "binlog_format",
            "binlog_format is STATEMENT, which does not allow writes under READ COMMITTED. Run "
            "`SET GLOBAL binlog_format = ROW`, and add the setting to the database server's "
            "configuration.",
        )
    switches = ("read_only", "innodb_read_only", "transaction_read_only", "tx_read_only")
    if any(variables.get(switch, "OFF") not in ("OFF", "0") for switch in switches):
        yield Finding.fatal(
            "read_only",
            "The database server is read-only. Connect to the primary, not to a replica.",
        )


def _check_cluster(variables: dict[str, str], connection: Connection) -> Iterator[Finding]:
    if variables.get("wsrep_on") == "ON":
        yield Finding.fatal(
            "galera",
            "Galera clusters are not supported. Their nodes do not share row locks, so two "
            "consumers could claim the same event. Use a single server, or MySQL Group "
            "Replication in single-primary mode.",
        )
    if "group_replication_group_name" not in variables:
        return
    members = (
        "SELECT COUNT(*) FROM performance_schema.replication_group_members WHERE MEMBER_ID <> ''"
    )
    try:
        if not connection.execute(text(members)).scalar():
            return
    except DBAPIError as error:
        yield Finding.fatal(
            "group_replication",
            f"Cannot read the Group Replication status: {error.orig}. Run `{REQUIRED_GRANT}` for "
            "the user in RESTANTE_DATABASE_URL.",
        )
        return
    if variables.get("group_replication_single_primary_mode") != "ON":
        yield Finding.fatal(
            "group_replication",
            "The replication group has several primaries, which do not share row locks. Run "
            "`SELECT group_replication_switch_to_single_primary_mode()`.",
        )
    if variables.get("group_replication_consistency", "EVENTUAL") == "EVENTUAL":
        yield Finding.fatal(
            "group_replication_consistency",
            "group_replication_consistency is EVENTUAL, so a new primary can return stale data "
            "after a failover. Run `SET PERSIST group_replication_consistency = "
            "'BEFORE_ON_PRIMARY_FAILOVER'` on every member.",
        )


def _check_sqlite(connection: Connection) -> Iterator[Finding]:
    if connection.execute(text("PRAGMA journal_mode")).scalar() != "wal":
        yield Finding.fatal(
            "journal_mode",
            "SQLite cannot enable write-ahead logging (WAL). The usual cause is a network file "
            "system. Move the file to a local disk, or use MySQL or MariaDB.",
        )
    yield Finding.note(
        "sqlite",
        "SQLite supports one server process. /docs/explanation/scaling says when to move to MySQL.",
    )
