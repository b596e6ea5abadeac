"""`restante doctor` and its checks: settings, host, database, schema, clocks and proxy.

`Doctor` runs them all. Many checks look for settings that are valid on their own but do not fit
each other, the host or the database. docs/reference/doctor.md lists every finding.
"""

from __future__ import annotations

import dataclasses
import os
import resource
import sys
import time
from collections.abc import Iterable, Iterator, Mapping
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Literal
from urllib.parse import urlsplit

import click
from pymysql.constants import CR
from sqlalchemy import Engine, func, select, text
from sqlalchemy.exc import DBAPIError
from sqlalchemy.orm import Session

from restante.accounts.tenants import get_tenant
from restante.egress.policy import parse_allowlist
from restante.errors import NotFound, Overloaded
from restante.hosts import is_loopback
from restante.inbox.state.timers import oldest_due
from restante.members.oidc_client import OidcProvider, ProviderFailed
from restante.models.database import DatabaseEpoch
from restante.models.inbox import Inbox
from restante.operations import epochs
from restante.operations.instance_dir import InstanceError, require_writable
from restante.operations.reencrypt import list_decryption_warnings
from restante.reporting.stats.samples import GLOBAL_SCOPE, Measure, latest_samples
from restante.storage import migrate
from restante.storage.clock import database_now
from restante.storage.diagnostics import Finding, Severity, check_server, find_low_disk
from restante.storage.engine import make_engine
from restante.storage.mysql.limits import ConnectionLimit, load_connection_limit
from restante.storage.mysql.lost_commits import COMMITS_LOST_ADVICE
from restante.storage.sqlite_statements import execute_without_lock
from restante.storage.transaction import Database
from restante.storage.url import parse_database_url
from restante_server.app_root import MIGRATIONS
from restante_server.cli import connection_check
from restante_server.cli.base import clean_up_when_stopped, command
from restante_server.cli.output import print_result
from restante_server.cli.progress import Progress
from restante_server.cli.proxy_check import check_proxy
from restante_server.cli.public_url import find_public_url
from restante_server.cli.self_test import RESTORE_ADVICE, RoundTrip, explain_error, refusal_remedy
from restante_server.cli.transactions import is_database_missing
from restante_server.config import (
    Settings,
    SettingsError,
    load_settings,
)
from restante_server.connection_budget import DEFAULT_WORKERS, PoolSizes
from restante_server.environment import list_unknown_variables
from restante_server.run_dir import run_folder
from restante_server.secret_key import SecretKeyError, unlock
from restante_server.startup import MISSING_EXPORTER, find_tracing_error
from restante_server.tracing import is_exporter_installed, is_tracing_configured

REQUEST_CONNECTIONS = 1_000
TYPICAL_PROXY_TIMEOUT_SECONDS = 60
MAX_TIMER_LAG_SECONDS = 30.0
_EMPTY_GRANT = "GRANT USAGE ON "
MAX_CLOCK_SKEW_SECONDS = 5.0
MAX_SQLITE_AGENTS = 1_000
TRIAL_MESSAGE = (
    "The database is a trial restore, so its servers send no callbacks or notifications. To use it "
    "for real work, stop them and run `restante db restored`."
)


def check_settings(settings: Settings) -> Iterator[Finding]:
    """Report settings that are valid but probably unintended."""
    url = urlsplit(settings.public_url)
    if url.scheme == "https" and not settings.trusted_proxies:
        yield Finding.warning(
            "trusted_proxies",
            "RESTANTE_PUBLIC_URL uses https, which needs a proxy, but RESTANTE_TRUSTED_PROXIES is "
            "0. The audit log and rate limits will see the proxy's IP address for every client. "
            "Set RESTANTE_TRUSTED_PROXIES to the number of proxies that set X-Forwarded-* headers.",
        )
    if is_loopback(url.hostname or "") and url.scheme == "http" and settings.trusted_proxies:
        yield Finding.warning(
            "trusted_proxies",
            f"RESTANTE_TRUSTED_PROXIES is {settings.trusted_proxies}, but RESTANTE_PUBLIC_URL is a "
            "loopback URL, so there is probably no proxy. A client that connects directly can "
            "forge its IP address. Unset RESTANTE_TRUSTED_PROXIES, or set RESTANTE_PUBLIC_URL to "
            "the proxy's URL.",
        )
    if settings.heartbeat_seconds >= TYPICAL_PROXY_TIMEOUT_SECONDS:
        yield Finding.warning(
            "heartbeat_seconds",
            f"RESTANTE_HEARTBEAT_SECONDS is {settings.heartbeat_seconds:g}, but most proxies close "
            f"a stream that is idle for {TYPICAL_PROXY_TIMEOUT_SECONDS} s. A client whose access "
            "was revoked also stays connected until the next heartbeat. Set the variable to 30.",
        )
    networks = parse_allowlist(settings.egress_allow).networks
    if wide := [str(network) for network in networks if network.prefixlen == 0]:
        yield Finding.warning(
            "egress_allow",
            f"RESTANTE_EGRESS_ALLOW contains {', '.join(wide)}, so tenants can send webhooks to "
            "any IP address in your private networks. List only the networks or host:port pairs "
            "that they need.",
        )

    if not is_loopback(url.hostname or "") and not settings.egress_own:
        yield Finding.note(
            "egress_own",
            f"RESTANTE_EGRESS_OWN is empty. Webhooks to {url.hostname} are blocked, but webhooks "
            "can still reach your servers at other public addresses. Set the variable to the "
            "public IP addresses of your servers.",
        )


def check_passkeys(settings: Settings) -> Iterator[Finding]:
    """Report that members can sign in only with one-time links."""
    if url := find_public_url(settings):
        settings = settings.model_copy(update={"public_url": url})
    if settings.passkey_obstacle == "ip_address":
        yield Finding(
            Severity.NOTE if settings.localhost_url else Severity.WARNING,
            "passkeys",
            "Passkeys are unavailable, because RESTANTE_PUBLIC_URL has an IP address. Members "
            "need a link from `restante member link` for every sign-in. Set RESTANTE_PUBLIC_URL "
            f"to {settings.localhost_url or 'an https URL with a host name'}.",
        )


def check_host(settings: Settings, environ: Mapping[str, str], *, files: int) -> Iterator[Finding]:
    """Report what the host lacks. `files` is the limit on open files, or -1 for no limit."""
    if 0 <= files < settings.max_streams + REQUEST_CONNECTIONS:
        yield Finding.warning(
            "open_files",
            f"The limit on open files is {files}, which is too low for "
            f"RESTANTE_MAX_STREAMS={settings.max_streams}. The server will accept fewer streams. "
            f"Raise the limit to {settings.max_streams + REQUEST_CONNECTIONS} (systemd: "
            "LimitNOFILE=; Docker: --ulimit nofile=), or lower the setting.",
        )
    if is_tracing_configured(environ) and not is_exporter_installed():
        yield Finding.warning("tracing", MISSING_EXPORTER)
    if message := find_tracing_error(environ):
        yield Finding.fatal("tracing", message)
    try:
        require_writable(settings.instance)
    except InstanceError as error:
        yield Finding.fatal("instance", error.detail)
    try:
        run_folder(settings.database_url)
    except SettingsError as error:
        yield Finding.fatal("run_folder", str(error))


def check_max_connections(settings: Settings, limit: ConnectionLimit) -> Iterator[Finding]:
    """Warn if a server with the default number of workers could exceed the connection limit."""
    wanted = PoolSizes(DEFAULT_WORKERS, settings.database_slots, settings.database_job_slots)
    if (sizes := wanted.fit(limit.connections)) != wanted:
        yield Finding.warning(
            "max_connections",
            f"The database's {limit.variable} allows {limit.connections} connections, but "
            f"{wanted.workers} server workers can need {wanted.connections}, and commands need one "
            f"more. `restante serve` will use {sizes}. Raise the limit for more throughput. If "
            "several servers share the limit, lower these settings so that all of them fit.",
        )


def check_database_grants(grants: Iterable[str]) -> Iterator[Finding]:
    """Report a database user with server-wide privileges. `grants` comes from SHOW GRANTS."""
    if any(" ON *.* TO " in grant and not grant.startswith(_EMPTY_GRANT) for grant in grants):
        yield Finding.note(
            "database_user",
            "The user in RESTANTE_DATABASE_URL has privileges on every database of the server. "
            "Create a user that can access only Restante's database (GRANT ALL ON name.*).",
        )


def check_sqlite_size(agents: int, pending: float) -> Iterator[Finding]:
    """Warn if SQLite holds too many agents or pending events."""
    if agents > MAX_SQLITE_AGENTS or pending > 100_000:
        yield Finding.warning(
            "sqlite_size",
            f"SQLite holds {agents} agents and {pending:.0f} pending events. "
            "If requests are slow, move to MySQL or MariaDB with `restante db copy`.",
        )


def check_disk_space(engine: Engine) -> Iterator[Finding]:
    """Warn if the disk of a SQLite database is almost full."""
    if disk := find_low_disk(engine):
        yield Finding.warning(
            "disk_space",
            f"The disk of {disk.folder} has only {disk.free_mib} MiB free. When it is full, the "
            "server rejects new events. Free up space, enlarge the disk, or lower "
            "RESTANTE_ARCHIVE_DAYS or RESTANTE_RETENTION_DAYS, after which the database file "
            "shrinks by itself.",
        )


def check_integrity(engine: Engine) -> Iterator[Finding]:
    """Read a whole SQLite file, and report damage. A running server can keep writing."""
    with Progress("Checking the database file"):
        ((verdict,),) = execute_without_lock(engine, "PRAGMA integrity_check(1)")
    if verdict != "ok":
        message = f"The SQLite file {engine.url.database} is damaged. {RESTORE_ADVICE}"
        yield Finding.fatal("database", message)


def check_timer_lag(
    settings: Settings, due_at: datetime | None, now: datetime
) -> Iterator[Finding]:
    """Warn if timers are not being run. `due_at` is when the oldest timer was due."""
    lag = 0.0 if due_at is None else (now - due_at).total_seconds()
    if lag > MAX_TIMER_LAG_SECONDS:
        off = settings.maintenance == "off"
        remedy = (
            "RESTANTE_MAINTENANCE is off, so start `restante maintain`."
            if off
            else "Start `restante serve` or `restante maintain`. If either is already running, "
            "check its log."
        )
        yield Finding.warning(
            "maintenance",
            f"Background maintenance is {lag:.0f} s behind, so agents are not notified of retries "
            f"and scheduled events. {remedy}",
        )


class Doctor:
    """One run of all checks. `server` is the database's product and version, once known."""

    def __init__(self, url: str | None = None, *, patient: bool = False) -> None:
        """Prepare the checks. `url` names a running server to test; `patient` waits for its heartbeat."""
        self.url = url and url.rstrip("/")
        self.patient = patient
        self.self_test: Literal["passed", "failed", "skipped"] = "skipped"
        self.server = self.database = "none"
        self.connection: connection_check.ConnectionReport | None = None
        self.findings: list[Finding] = []

    @property
    def ok(self) -> bool:
        """Return whether `serve` would start and the self-test did not fail."""
        return all(finding.level is not Severity.FATAL for finding in self.findings)

    def run(self, migrations: Path, environ: Mapping[str, str]) -> None:
        """Run every check, and the self-test if the checks found no error."""
        self.findings += check_unknown_settings(environ)
        if self.url is not None:
            self.findings += check_proxy(self.url, environ, patient=self.patient)
        try:
            settings = load_settings()
            is_missing = is_database_missing(settings)
        except SettingsError as error:
            self.findings += [Finding.fatal("settings", message) for message in error.errors]
            return
        self.database = settings.redacted_database_url
        if is_missing:
            message = (
                f"The SQLite file {settings.database_file} does not exist. Change to the server's "
                "folder, or set RESTANTE_INSTANCE. For a new installation, run `restante db upgrade`."
            )
            self.findings.append(Finding.fatal("database", message))
            return
        _, files = resource.getrlimit(resource.RLIMIT_NOFILE)  # `serve` raises its limit to this.
        self.findings += check_settings(settings)
        self.findings += check_passkeys(settings)
        self.findings += check_host(settings, environ, files=files)
        engine = make_engine(settings.database_url, busy_seconds=10)
        self.findings += check_disk_space(engine)  # A full disk can make the next checks fail.
        try:
            self._check_database(engine, settings, migrations)
        except DBAPIError as error:
            message = (
                f"Cannot connect to the database {self.database}: {error.orig}. Check that it is "
                "running, and check the host, port, user and password in RESTANTE_DATABASE_URL."
            )
            if refusal_remedy(error) is not None:
                message = explain_error(error)
            elif error.orig is not None and error.orig.args[:1] == (CR.CR_SSL_CONNECTION_ERROR,):
                # A TLS error includes its own remedy.
                message = f"Cannot connect to the database {self.database}: {error.orig.args[-1]}."
            elif settings.embedded:
                message = (
                    f"SQLite cannot use {settings.database_file}: {error.orig}. Check the free "
                    "disk space and the path in RESTANTE_DATABASE_URL."
                )
            self.findings.append(Finding.fatal("database", message))
        except Overloaded as error:
            self.findings.append(Finding.fatal("database", explain_error(error)))
        finally:
            engine.dispose()

    def _check_database(self, engine: Engine, settings: Settings, migrations: Path) -> None:
        server = check_server(engine)
        self.server = server.name
        findings = list(server.findings)
        if settings.embedded:
            findings += check_integrity(engine)
        else:
            with engine.connect() as connection:
                self.connection = connection_check.describe_connection(connection)
                address = parse_database_url(settings.database_url)
                findings += [
                    *connection_check.check_transport(address, self.connection),
                    *connection_check.check_session(connection),
                ]
        self.findings += findings
        if any(finding.level is Severity.FATAL for finding in findings):
            return
        try:
            migrate.check(engine, migrations)
        except migrate.SchemaError as error:
            self.findings.append(Finding.fatal("schema", error.detail))
            return
        if missing := migrate.list_missing(engine):
            message = (
                f"The database lacks {', '.join(missing)}, although its migrations are up to date. "
                "Check that the database user can see all tables. If the missing tables were "
                "dropped, restore a backup and run `restante db restored`."
            )
            self.findings.append(Finding.fatal("schema", message))
            return
        self._check_stored_data(settings, Database(engine))

    def _check_stored_data(self, settings: Settings, database: Database) -> None:
        self.findings += check_clock(database)
        try:
            settings = unlock(settings, database)
        except SecretKeyError as error:
            self.findings.append(Finding.fatal("secret_key", error.detail))
        else:
            self.findings += check_stored_secrets(settings, database)
        if database.run(epochs.is_trial):
            self.findings.append(Finding.warning("trial_restore", TRIAL_MESSAGE))
        self.findings += check_database_load(settings, database)
        try:
            current = database.run(epochs.current)
            epochs.check_seen(settings.instance, settings.database_url, current)
        except (epochs.DatabaseOlderThanSeen, epochs.HalfCopied) as error:
            self.findings.append(Finding.fatal("epoch", error.detail))
        if since := database.run(epochs.commits_lost_at):
            message = (
                f"{COMMITS_LOST_ADVICE} The loss was noticed at {since:%Y-%m-%d %H:%M:%S} UTC."
            )
            self.findings.append(Finding.fatal("lost_commits", message))
        self.findings += check_identity_provider(settings, database)
        # The self-test writes, which is unsafe with a wrong secret key or a restored database.
        if self.ok:
            round_trip = RoundTrip(settings, database, self.url)
            failures = round_trip.run()
            self.findings += failures
            self.self_test = "failed" if failures else "passed"


def check_unknown_settings(environ: Mapping[str, str]) -> Iterator[Finding]:
    """Report `RESTANTE_*` variables that are not settings."""
    for name, message in list_unknown_variables(environ, Settings.model_fields):
        yield Finding.warning(name, message)


def check_clock(database: Database) -> Iterator[Finding]:
    """Warn if this host's clock differs from the database's, which Restante relies on."""
    started_at = time.time()
    database_time = database.run(database_now).replace(tzinfo=UTC).timestamp()
    difference = database_time - (started_at + time.time()) / 2
    if abs(difference) > MAX_CLOCK_SKEW_SECONDS:
        yield Finding.warning(
            "clock",
            f"The database's clock differs from this machine's by {difference:+.0f} s. Restante "
            "uses the database's clock, so valid signed requests may be rejected. Run NTP on both "
            "machines.",
        )


def check_stored_secrets(settings: Settings, database: Database) -> Iterator[Finding]:
    """Warn about stored values that were encrypted with another key than the token key."""
    warnings = database.run(lambda s: list_decryption_warnings(s, settings.secret_keys))
    for contents, message in warnings.items():
        if contents == "source secrets":
            yield Finding.warning("source_secrets", message)
        else:
            yield Finding.warning("stored_secrets", message)


def check_database_load(settings: Settings, database: Database) -> Iterator[Finding]:
    """Check that timers are being run, and check the database's capacity and privileges."""
    yield from check_timer_lag(settings, *database.run(_load_due_time_and_now))
    if database.engine.dialect.name == "sqlite":
        yield from check_sqlite_size(*database.run(_count_agents_and_pending))
        return
    limit, grants = database.run(_load_limit_and_grants)
    yield from check_max_connections(settings, limit)
    yield from check_database_grants(grants)


def _load_due_time_and_now(session: Session) -> tuple[datetime | None, datetime]:
    """Count a backup's overdue timers as due since the restore, because nothing could run them."""
    due_at, started_at = oldest_due(session), session.scalar(select(DatabaseEpoch.started_at))
    return due_at and max(due_at, started_at or due_at), database_now(session)


def _count_agents_and_pending(session: Session) -> tuple[int, float]:
    agents = session.execute(select(func.count()).select_from(Inbox)).scalar_one()
    return agents, latest_samples(session).get((GLOBAL_SCOPE, Measure.PENDING), 0.0)


def _load_limit_and_grants(session: Session) -> tuple[ConnectionLimit, list[str]]:
    connection = session.connection()
    grants = connection.execute(text("SHOW GRANTS")).scalars().all()
    return load_connection_limit(connection), [str(grant) for grant in grants]


def check_identity_provider(settings: Settings, database: Database) -> Iterator[Finding]:
    """Check the identity provider, and that the tenants in the group mapping exist.

    These findings are only warnings, because members can still sign in with links.
    """
    if (oidc_config := settings.oidc) is None:
        return
    from restante_server.extensions import make_egress  # noqa: PLC0415 - It loads Flask and the metrics.

    provider = OidcProvider(oidc_config, make_egress(settings))
    try:
        provider.check()
        if not (provider.metadata().may_verify_email or oidc_config.trust_email):
            message = (
                "The identity provider does not list the claim email_verified, so a first sign-in "
                "will probably be refused. If users cannot choose their own address at this "
                "provider, set RESTANTE_OIDC_TRUST_EMAIL=on."
            )
            yield Finding.warning("identity_provider", message)
        if not (provider.metadata().may_send_auth_time or oidc_config.trust_sign_in):
            message = (
                "The identity provider does not list the claim auth_time, so sensitive actions will "
                "probably need a link from restante member link. To accept the provider's session "
                "instead of a new password prompt, set RESTANTE_OIDC_TRUST_SIGN_IN=on."
            )
            yield Finding.warning("identity_provider", message)
    except ProviderFailed as error:
        yield Finding.warning(
            "identity_provider",
            f"Members cannot sign in through the identity provider: {error.note}. Check "
            "RESTANTE_OIDC_ISSUER.",
        )
    for name in oidc_config.tenants:
        try:
            database.run(partial(get_tenant, text=name))
        except NotFound as error:
            message = (
                "RESTANTE_OIDC_GROUPS assigns a role in a tenant that does not exist. "
                f"{error.detail}"
            )
            yield Finding.warning("identity_provider", message)


@command(examples=["restante doctor", "restante doctor --url https://inbox.example.com"])
@click.option(
    "--url", metavar="URL", help="Test the running server at this URL, and its reverse proxy."
)
@click.option(
    "--patient",
    is_flag=True,
    help="With --url, also check that an idle stream stays open until its first heartbeat. This "
    "usually takes 30 seconds.",
)
def doctor(*, url: str | None, patient: bool) -> None:
    """Check the settings and the database, and run a self-test.

    The self-test gets a token, then publishes, claims and acknowledges an event. The test data is
    deleted afterwards. The command exits with status 1 if the server would not start or the
    self-test fails.
    """
    clean_up_when_stopped()
    checks = Doctor(url, patient=patient)
    checks.run(MIGRATIONS, os.environ)
    report = {
        "ok": checks.ok,
        "server": checks.server,
        "database": checks.database,
        "connection": checks.connection and dataclasses.asdict(checks.connection),
        "self_test": checks.self_test,
        "findings": [dataclasses.asdict(finding) for finding in checks.findings],
    }
    lines = [
        f"{'ERROR' if f.level is Severity.FATAL else f.level.upper():8} {f.subject}: {f.message}"
        for f in checks.findings
    ]
    known = [part for part in (checks.server, checks.database) if part != "none"]
    database_line = f"Database: {', '.join(known) or 'not checked'}"
    if checks.connection is not None:
        database_line += f"\nConnection: {checks.connection}"
    target = "in this process" if url is None else f"against {checks.url}"
    result = {
        "passed": f"Self-test passed {target}: token, publish, claim, ack.",
        "failed": "Self-test failed.",
        "skipped": "Self-test (token, publish, claim, ack) not run: fix the errors above first.",
    }[checks.self_test]
    text = "\n".join([database_line, *lines, result, *([] if lines else ["No problems found."])])
    print_result(report, text)
    sys.exit(0 if checks.ok else 1)
