"""`restante doctor`: what an operator should know about settings, server, schema, clocks and proxy."""

from __future__ import annotations

import difflib
import resource
import time
from collections.abc import Collection, Iterable, Iterator, Mapping
from datetime import UTC, datetime
from functools import partial
from itertools import takewhile
from pathlib import Path
from typing import Literal
from urllib.parse import urlsplit

from sqlalchemy import Engine, func, select, text
from sqlalchemy.exc import DBAPIError

from restante.accounts.tenants import find_tenant
from restante.auth.login.oidc_client import Provider, ProviderFailed
from restante.auth.server_keys import Purpose, ServerKeys
from restante.crypto import SealBroken
from restante.egress.policy import parse_allowance
from restante.errors import NotFound, Overloaded
from restante.inbox.timers import oldest_due
from restante.operations import incarnation
from restante.stats.samples import ALL, Measure, latest_samples
from restante.storage import migrate
from restante.storage.clock import database_now
from restante.storage.diagnostics import Finding, Level, examine
from restante.storage.engine import make_engine
from restante.storage.tables.inbox import inbox
from restante.storage.transaction import Database, Session
from restante_server.cli.proxy_check import look_from_outside
from restante_server.cli.self_test import RoundTrip, explain_error, permission_remedy
from restante_server.config import PREFIX, Settings, SettingsRefused, is_loopback, load_settings
from restante_server.extensions import make_egress
from restante_server.run_dir import RunFolderRefused, run_folder
from restante_server.tracing import can_be_had, wanted

# MERGED workers/conditions
# What does not go together of a host, its settings and its database, though each would do by itself.

CALLS = 1_000
SERVICES_SLOTS = 8
USUAL_PATIENCE_SECONDS = 60
LAG_SECONDS = 30.0
_NO_RIGHT = "GRANT USAGE ON "


def of_settings(settings: Settings) -> Iterator[Finding]:
    """What an operator has said that he can hardly mean."""
    url = urlsplit(settings.public_url)
    if url.scheme == "https" and not settings.trusted_proxies:
        yield _warning(
            "trusted_proxies",
            "RESTANTE_PUBLIC_URL is https, which a proxy speaks for this server, and "
            "RESTANTE_TRUSTED_PROXIES is 0: every caller has the proxy's address, in the audit and "
            "for what is limited by address. Set it to the number of proxies that set X-Forwarded-*.",
        )
    if is_loopback(url.hostname or "") and url.scheme == "http" and settings.trusted_proxies:
        yield _warning(
            "trusted_proxies",
            f"RESTANTE_TRUSTED_PROXIES is {settings.trusted_proxies}, and RESTANTE_PUBLIC_URL is on "
            "loopback, where no proxy is: who calls directly can claim any address. Remove the one, "
            "or set the other.",
        )
    if settings.heartbeat_seconds >= USUAL_PATIENCE_SECONDS:
        yield _warning(
            "heartbeat_seconds",
            f"RESTANTE_HEARTBEAT_SECONDS is {settings.heartbeat_seconds:g}: most proxies end a stream after "
            f"{USUAL_PATIENCE_SECONDS} s of silence, and withdrawn access ends a stream at its heartbeat. "
            "Take 30.",
        )
    wide = [
        str(network)
        for network in parse_allowance(settings.egress_allow).networks
        if network.prefixlen == 0
    ]
    if wide:
        yield _warning(
            "egress_allow",
            f"RESTANTE_EGRESS_ALLOW has {', '.join(wide)}, which lets tenants have every address of your "
            "networks called. Name the networks, or host:port, that are meant.",
        )

    if not is_loopback(url.hostname or "") and not settings.egress_own:
        yield Finding(
            Level.NOTE,
            "egress_own",
            f"RESTANTE_EGRESS_OWN is empty, so of this installation only {url.hostname} is known not to be "
            "called: put the public addresses of your servers there.",
        )


def of_host(settings: Settings, environ: Mapping[str, str], *, files: int) -> Iterator[Finding]:
    """What the machine lacks. `files`: how many a process may have open, -1 for any number."""
    if 0 <= files < settings.max_streams + CALLS:
        yield _warning(
            "open_files",
            f"A process may open {files} files, and RESTANTE_MAX_STREAMS is {settings.max_streams}: "
            f"it will take fewer streams. Raise the limit to {settings.max_streams + CALLS} "
            "(systemd: LimitNOFILE=; docker: --ulimit nofile=), or lower the setting.",
        )
    if wanted(environ) and not can_be_had():
        yield _warning(
            "tracing",
            "A collector of traces is named (OTEL_EXPORTER_OTLP_ENDPOINT), and what sends them is "
            "not installed: pip install 'restante[otel]', or remove the variable.",
        )
    try:
        run_folder(settings.database_url)
    except RunFolderRefused as error:
        yield Finding(Level.REFUSED, "run_folder", str(error))


def of_connections(settings: Settings, most: int) -> Iterator[Finding]:
    """`most`: how many connections the database server gives."""
    needed = 2 * (settings.database_slots + SERVICES_SLOTS)
    if needed > most:
        yield _warning(
            "max_connections",
            f"The database gives {most} connections, and two processes of `serve` here may want {needed}: "
            "others are refused, and calls answered 503. Raise its max_connections, or lower "
            "RESTANTE_DATABASE_SLOTS.",
        )


def of_rights(grants: Iterable[str]) -> Iterator[Finding]:
    """`grants`: what the database server says the user of RESTANTE_DATABASE_URL may do."""
    wide = [grant for grant in grants if " ON *.* TO " in grant and not grant.startswith(_NO_RIGHT)]
    if wide:
        yield Finding(
            Level.NOTE,
            "database_user",
            "The user of RESTANTE_DATABASE_URL has rights on every database of its server: give it "
            "one of its own, with GRANT ALL ON this database alone.",
        )


def of_embedded(agents: int, pending: float) -> Iterator[Finding]:
    """How much there is on SQLite; `pending`: events, by the last sample."""
    if agents > 50 or pending > 100_000:
        yield _warning(
            "sqlite_size",
            f"SQLite has {agents} agents and {pending:.0f} pending events, and is meant for up to 50 "
            "and 100,000: calls will wait for each other. `restante db copy --to` takes all of it "
            "to MySQL or MariaDB.",
        )


def of_maintenance(settings: Settings, due_at: datetime | None, now: datetime) -> Iterator[Finding]:
    """`due_at`: when the oldest timer should have run."""
    lag = 0.0 if due_at is None else (now - due_at).total_seconds()
    if lag > LAG_SECONDS:
        off = settings.maintenance == "off"
        remedy = (
            "RESTANTE_MAINTENANCE is off here: start `restante maintain`."
            if off
            else "Start `restante serve` or `restante maintain`, and see what their lines say."
        )
        yield _warning(
            "maintenance",
            f"A timer has been due for {lag:.0f} s, and nothing has run it: mail that is due is not rung "
            f"for. {remedy}",
        )


def _warning(subject: str, sentence: str) -> Finding:
    return Finding(Level.WARNING, subject, sentence)


# MERGED doctor

CLOCK_SECONDS = 5.0
# an agent's own, and those of the tests
_OTHERS = ("RESTANTE_URL", "RESTANTE_CLIENT_", "RESTANTE_TEST_")


class Examination:
    """Everything found; `server` is the database's product and version, once it answered."""

    def __init__(self, url: str | None = None, *, patient: bool = False) -> None:
        """Prepare the checks. `url` names a running server to test; `patient` waits for its heartbeat."""
        self.url = url and url.rstrip("/")
        self.patient = patient
        self.self_test: Literal["passed", "failed", "skipped"] = "skipped"
        self.server = self.database = "none"
        self.findings: list[Finding] = []

    @property
    def ok(self) -> bool:
        """Return whether `serve` would start and the self-test did not fail."""
        return all(finding.level is not Level.REFUSED for finding in self.findings)

    def run(self, migrations: Path, environ: Mapping[str, str]) -> None:
        """Run every check, and the self-test if the checks found no error."""
        self.findings += unknown_settings(environ)
        if self.url is not None:
            self.findings += look_from_outside(self.url, environ, patient=self.patient)
        try:
            settings = load_settings()
        except SettingsRefused as error:
            self.findings += [_refused("settings", fault) for fault in error.faults]
            return
        self.database = settings.database_shown
        if settings.embedded and not settings.database_file.exists():
            sentence = f"{settings.database_file} is not there yet: run `restante db upgrade`."
            self.findings.append(_refused("database", sentence))
            return
        _, files = resource.getrlimit(resource.RLIMIT_NOFILE)  # serve takes as many as it may
        self.findings += of_settings(settings)
        self.findings += of_host(settings, environ, files=files)
        engine = make_engine(settings.database_url, busy_seconds=10)
        try:
            self._look(engine, settings, migrations)
        except DBAPIError as error:
            sentence = (
                f"The database, {self.database}, does not answer: {error.orig}. See that it runs, and that "
                "RESTANTE_DATABASE_URL has its right host, port, user and password."
            )
            if permission_remedy(error) is not None:
                sentence = explain_error(error)
            elif settings.embedded:
                sentence = (
                    f"SQLite cannot use {settings.database_file}: {error.orig}. Check the path in "
                    "RESTANTE_DATABASE_URL, or restore a backup."
                )
            self.findings.append(_refused("database", sentence))
        except Overloaded as error:
            self.findings.append(_refused("database", explain_error(error)))
        finally:
            engine.dispose()

    def _look(self, engine: Engine, settings: Settings, migrations: Path) -> None:
        server = examine(engine)
        self.server = server.name
        self.findings += server.findings
        if any(finding.level is Level.REFUSED for finding in server.findings):
            return
        try:
            migrate.check(engine, migrations)
        except migrate.SchemaError as error:
            self.findings.append(_refused("schema", error.detail))
            return
        if missing := migrate.find_missing(engine):
            sentence = (
                f"The database lacks {', '.join(missing)}, although its migrations are up to date. "
                "Check that the database user can see all tables. If they were dropped, restore a "
                "backup and run `restante db restored`."
            )
            self.findings.append(_refused("schema", sentence))
            return
        database = Database(engine)
        self.findings += clocks(database)
        self.findings += keys(settings, database)
        self.findings += burdens(settings, database)
        try:
            present = database.run(incarnation.current)
            incarnation.check_seen(settings.instance, settings.database_url, present)
        except (incarnation.DatabaseOlderThanSeen, incarnation.HalfCopied) as error:
            self.findings.append(_refused("incarnation", error.detail))
        self.findings += identity_provider(settings, database)
        if self.ok:  # it writes, which a wrong secret key or a restored database must not do
            round_trip = RoundTrip(settings, database, self.url)
            failures = round_trip.run()
            self.findings += failures
            self.self_test = "failed" if failures else "passed"


def unknown_settings(environ: Mapping[str, str]) -> Iterator[Finding]:
    """Variables that look like settings and are none."""
    known = {name.upper() for name in Settings.model_fields}
    for name in sorted(environ):
        own = name.removeprefix(PREFIX)
        if name.startswith(PREFIX) and own not in known and not name.startswith(_OTHERS):
            near = _nearest(own, known)
            hint = f"; did you mean {PREFIX}{near}?" if near else "."
            yield Finding(Level.WARNING, name, f"{name} is no setting and has no effect{hint}")


def _nearest(name: str, known: Collection[str]) -> str | None:
    """The one that begins like it, for half of its length at least, else the one most alike, if any is."""

    def alike(other: str) -> int:
        return len(list(takewhile(lambda pair: pair[0] == pair[1], zip(name, other, strict=False))))

    near = max(sorted(known), key=alike)
    if alike(near) >= len(name) / 2:
        return near
    return next(iter(difflib.get_close_matches(name, known, n=1)), None)


def clocks(database: Database) -> Iterator[Finding]:
    """The database's clock, which decides everything, against this machine's."""
    began = time.time()
    theirs = database.run(database_now).replace(tzinfo=UTC).timestamp()
    difference = theirs - (began + time.time()) / 2
    if abs(difference) > CLOCK_SECONDS:
        yield Finding(
            Level.WARNING,
            "clock",
            f"The database's clock differs from this machine's by {difference:+.0f} s. Restante goes by "
            "the database's; signed requests of agents with a right clock would be refused. Run NTP on both.",
        )


def keys(settings: Settings, database: Database) -> Iterator[Finding]:
    """Whether the server's keys open. None is made here: without any there is nothing to find."""
    try:
        signing = ServerKeys(settings.secret_keys, Purpose.TOKEN)
        database.run(lambda session: signing.check(session, database_now(session)))
    except SealBroken as error:
        yield _refused("secret_key", error.detail)


def burdens(settings: Settings, database: Database) -> Iterator[Finding]:
    """Whether timers run, and whether connections last."""
    due_at, now = database.run(lambda session: (oldest_due(session), database_now(session)))
    yield from of_maintenance(settings, due_at, now)
    if database.engine.dialect.name == "sqlite":
        yield from of_embedded(*database.run(_size))
        return
    most, grants = database.run(_server)
    yield from of_connections(settings, most)
    yield from of_rights(grants)


def _size(session: Session) -> tuple[int, float]:
    agents = session.connection().execute(select(func.count()).select_from(inbox)).scalar_one()
    return agents, latest_samples(session).get((ALL, Measure.PENDING), 0.0)


def _server(session: Session) -> tuple[int, list[str]]:
    connection = session.connection()
    most = connection.execute(text("SELECT @@max_connections")).scalar_one()
    grants = connection.execute(text("SHOW GRANTS")).scalars()
    return int(most), [str(grant) for grant in grants]


def identity_provider(settings: Settings, database: Database) -> Iterator[Finding]:
    """Whether it can be asked and is the one configured, and whether the tenants of groups are there.

    None refuses to serve: while the provider is down, links let in.
    """
    if (configured := settings.oidc) is None:
        return
    try:
        Provider(configured, make_egress(settings)).check()
    except ProviderFailed as error:
        yield Finding(
            Level.WARNING,
            "identity_provider",
            f"RESTANTE_OIDC_ISSUER does not do, so nobody can sign in through it: {error.note}.",
        )
    for name in configured.tenants:
        try:
            database.run(partial(find_tenant, text=name))
        except NotFound as error:
            sentence = (
                f"RESTANTE_OIDC_GROUPS gives a role in a tenant that is not there. {error.detail}"
            )
            yield Finding(Level.WARNING, "identity_provider", sentence)


def _refused(subject: str, sentence: str) -> Finding:
    return Finding(Level.REFUSED, subject, sentence)
