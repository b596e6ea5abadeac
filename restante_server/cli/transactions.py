"""Open the database for a command, and run its transactions.

A transaction may be retried, so prompt and print outside of it.
"""

from __future__ import annotations

import getpass
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Concatenate, ParamSpec, TypeVar

import click
from sqlalchemy import Engine
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.accounts.tenants import get_tenant, load_tenant_page
from restante.audit.entries import Actor, ActorKind, AuditContext
from restante.models.members import Role
from restante.operations import epochs
from restante.operations.owners import check_owner
from restante.storage import migrate
from restante.storage.diagnostics import check_server
from restante.storage.engine import make_engine
from restante.storage.transaction import Database
from restante.storage.url import check_database_url
from restante_server.app_root import MIGRATIONS
from restante_server.config import KeyOptionalSettings, Settings, load_settings
from restante_server.engine_context import build_engine_context

COMMAND_READ_TIMEOUT_SECONDS = 3600
BUSY_TIMEOUT_SECONDS = 10

P = ParamSpec("P")
T = TypeVar("T")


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
    """Open the configured database, check its schema, and close its connections afterwards."""
    settings = settings or load_installed_settings()
    with open_engine(settings) as engine:
        migrate.check(engine, MIGRATIONS)
        database = Database(engine, context=build_engine_context(settings), marks_commits=True)
        database.run(epochs.current)  # Raises if the database is an unfinished copy.
        yield database


def load_installed_settings() -> Settings:
    """Load the settings, but fail before that creates a secret key for a missing database.

    A stray key would be mistaken for the saved one when a backup is restored to this folder.
    """
    require_database(load_settings(KeyOptionalSettings))
    return load_settings()


def is_database_missing(settings: Settings) -> bool:
    """Return whether the SQLite file is known not to exist."""
    try:
        return settings.embedded and not settings.database_file.exists()
    except OSError:  # The next use of the folder reports that it cannot be read.
        return False


def require_database(settings: Settings) -> None:
    """Fail if the SQLite file does not exist, as when a command runs in the wrong folder."""
    if is_database_missing(settings):
        raise click.ClickException(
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
