"""Open the database for a command, and run its transactions.

A transaction may be retried, so prompt and print outside of it.
"""

from __future__ import annotations

import getpass
import logging
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Concatenate, ParamSpec, TypeVar

import click
from sqlalchemy import Engine
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.accounts.tenants import get_tenant, load_tenant_page
from restante.audit.entries import Actor, ActorKind, AuditContext
from restante.errors import RestanteError, TrialRestore
from restante.models.members import Role
from restante.operations import epochs
from restante.operations.instance_dir import describe_unusable_folder
from restante.operations.owners import check_owner
from restante.operations.reencrypt import list_decryption_warnings
from restante.storage import migrate
from restante.storage.diagnostics import check_server
from restante.storage.engine import make_engine
from restante.storage.transaction import Database
from restante.storage.url import check_database_url
from restante_server.app_root import MIGRATIONS
from restante_server.config import Settings, SettingsError, load_settings
from restante_server.engine_context import build_engine_context
from restante_server.secret_key import check_secret_key, load_secret_key, unlock

COMMAND_READ_TIMEOUT_SECONDS = 3600
BUSY_TIMEOUT_SECONDS = 10

P = ParamSpec("P")
T = TypeVar("T")
log = logging.getLogger("restante.start")


class DatabaseMissing(RestanteError):
    """The SQLite file does not exist."""


def run(work: Callable[Concatenate[Session, P], T], /, *args: P.args, **kwargs: P.kwargs) -> T:
    """Open the database and call `work(session, *args, **kwargs)` in one transaction."""
    with open_database() as database:
        return database.run(lambda session: work(session, *args, **kwargs))


def run_as_admin(
    tenant: str,
    work: Callable[Concatenate[Session, AdminCaller, P], T],
    /,
    *args: P.args,
    **kwargs: P.kwargs,
) -> T:
    """Like `run`, but pass an administrator of the tenant after the session."""
    return run(lambda session: work(session, get_admin_caller(session, tenant), *args, **kwargs))


def select_tenant(tenant: str | None) -> str:
    """Return the value of `--tenant`, or the ID of the only tenant if the option was omitted."""
    if tenant is not None:
        return tenant
    found = run(load_tenant_page, limit=2).items
    if not found:
        raise click.ClickException("There is no tenant yet. Run `restante init` first.")
    if len(found) > 1:
        raise click.UsageError(
            "There are several tenants, so pass --tenant. `restante tenant list` shows them."
        )
    return found[0].tenant.public_id


def get_admin_caller(session: Session, tenant: str) -> AdminCaller:
    """Return an administrator of the tenant. Access to the database implies that role."""
    return AdminCaller(
        get_tenant(session, tenant).id, command_audit_context(), role=Role.TENANT_ADMIN, sudo=True
    )


@contextmanager
def open_database(settings: Settings | None = None) -> Iterator[Database]:
    """Open the configured database, check its schema and the secret key, and close it afterwards."""
    settings = settings or load_settings()
    with open_without_key(settings) as database:
        _check_not_moved(settings, database)
        database.context = build_engine_context(unlock(settings, database))
        yield database


@contextmanager
def open_without_key(settings: Settings) -> Iterator[Database]:
    """Like `open_database`, but leave the secret key to the caller."""
    with open_engine(settings) as engine:
        migrate.check(engine, MIGRATIONS)
        database = Database(engine, marks_commits=True)
        database.run(epochs.current)  # Raises if the database is an unfinished copy.
        yield database


def check_installed_key(settings: Settings) -> Settings:
    """Check the secret key before an upgrade, and return the settings with it. This changes nothing."""
    settings = load_secret_key(settings)
    if is_database_missing(settings):
        return settings
    with open_engine(settings) as engine:
        return check_secret_key(settings, Database(engine))


def load_server_settings(settings: Settings) -> Settings:
    """Check the database for a process that keeps running, and return the settings to run with."""
    with open_without_key(settings) as database:
        _check_not_moved(settings, database)
        return prepare_for_serving(settings, database)


def _check_not_moved(settings: Settings, database: Database) -> None:
    epochs.check_not_moved(settings.instance, settings.database_url, database.run(epochs.current))


def prepare_for_serving(settings: Settings, database: Database) -> Settings:
    """Like `load_server_settings`, for an open database with this release's schema."""
    settings = unlock(settings, database, creates_token_key=True)
    warnings = database.run(lambda s: list_decryption_warnings(s, settings.secret_keys))
    for message in warnings.values():
        log.warning(message, extra={"tag": "undecryptable"})
    if not database.run(epochs.is_trial):
        return settings
    log.warning(TrialRestore().detail, extra={"tag": "trial_restore"})
    return settings.for_trial()


def is_database_missing(settings: Settings) -> bool:
    """Return whether the SQLite file does not exist. Raises SettingsError if that is unknown."""
    try:
        return settings.embedded and not settings.database_file.exists()
    except OSError as error:
        message = f"Cannot use {settings.database_file}: {error.strerror}."
        if settings.uses_default_database:
            message = describe_unusable_folder(settings.instance, error)
        raise SettingsError(message) from None


def require_database(settings: Settings) -> None:
    """Fail if the SQLite file does not exist, as when a command runs in the wrong folder."""
    if is_database_missing(settings):
        raise DatabaseMissing(
            f"There is no database at {settings.database_file}. Change to the server's data "
            "folder, or set RESTANTE_INSTANCE or RESTANTE_DATABASE_URL as for the server. For a "
            "new installation, run `restante init`, or `restante db upgrade` for only the tables."
        )


def open_engine(settings: Settings) -> AbstractContextManager[Engine]:
    """Open an engine on the configured database, which must exist."""
    require_database(settings)
    if settings.embedded:
        check_owner(settings.database_file)
    return open_engine_on(settings.database_url)


@contextmanager
def open_engine_on(url: str) -> Iterator[Engine]:
    """Open an engine on `url`, check that the server is supported, and disconnect afterwards."""
    # Commands wait longer than the server does, for a busy `serve` or for a long migration.
    engine = make_engine(
        url, read_timeout_seconds=COMMAND_READ_TIMEOUT_SECONDS, busy_seconds=BUSY_TIMEOUT_SECONDS
    )
    try:
        check_server(engine).require_supported()
        yield engine
    finally:
        engine.dispose()


def check_url_option(option: str, url: str) -> str:
    """Return the database URL of an option, or raise an error that names the option."""
    try:
        return check_database_url(url)
    except ValueError as error:
        raise click.ClickException(f"{option} {error}.") from None


def command_audit_context() -> AuditContext:
    """Return the audit context of this command, with the local user name if there is one."""
    try:
        return AuditContext(Actor(ActorKind.COMMAND, getpass.getuser()))
    except (ImportError, KeyError, OSError):  # The uid has no name, or this is Windows.
        return AuditContext(Actor(ActorKind.COMMAND))
