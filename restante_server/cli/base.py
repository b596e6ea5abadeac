"""Helpers that all `restante` commands share: database access, output and error handling."""

from __future__ import annotations

import functools
import getpass
import json
import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, TypeVar

import click
from sqlalchemy import Engine
from sqlalchemy.exc import DBAPIError

from restante.accounts.grants import MAX_REASON_LENGTH
from restante.accounts.names import REASON_MESSAGE, REASON_PATTERN
from restante.audit.entries import Actor, ActorKind, AuditContext
from restante.errors import RestanteError, ValidationFailed
from restante.operations import incarnation
from restante.operations.instance_dir import make_database_file
from restante.storage import migrate
from restante.storage.diagnostics import check_server
from restante.storage.engine import make_engine
from restante.storage.transaction import Database
from restante.storage.url import check_database_url
from restante_server.app_root import MIGRATIONS
from restante_server.config import Settings, SettingsError, load_settings
from restante_server.engine_context import build_engine_context
from restante_server.logs import escape_unprintable

COMMAND_READ_TIMEOUT_SECONDS = 3600
BUSY_TIMEOUT_SECONDS = 10

Command = TypeVar("Command", bound=Callable[..., Any])
json_option = click.option(
    "--json", "as_json", is_flag=True, help="Print the result as a JSON object."
)
tenant_option = click.option(
    "--tenant", required=True, metavar="TENANT", help="The tenant's ID or name."
)


def format_examples(*commands: str) -> str:
    """Format shell commands as a help epilog that click does not rewrap."""
    heading = "Example:" if len(commands) == 1 else "Examples:"
    return "\n  ".join([f"\b\n{heading}", *(text.replace("\n", " \\\n    ") for text in commands)])


def check_reason(_: click.Context, __: click.Parameter, text: str | None) -> str | None:
    """Validate a `--reason` option as the API validates a reason. This is a click callback."""
    if text is not None and len(text) > MAX_REASON_LENGTH:
        raise click.BadParameter(f"It must have at most {MAX_REASON_LENGTH} characters.")
    if text is not None and not re.fullmatch(REASON_PATTERN, text):
        raise click.BadParameter(f"It {REASON_MESSAGE}.")
    return text


def _name_parameter(pointer: str) -> str:
    """Return the option or argument behind a JSON pointer: `--grant` for `/grants/0`."""
    field = pointer.lstrip("/").partition("/")[0]
    for parameter in click.get_current_context().command.params:
        if parameter.name == field:
            is_argument = isinstance(parameter, click.Argument) and parameter.metavar
            return str(parameter.metavar).strip("[].") if is_argument else parameter.opts[0]
    return field


def handle_errors(command: Command) -> Command:
    """Decorate a command so that expected errors print a message and exit with code 1."""

    @functools.wraps(command)
    def run(*args: Any, **kwargs: Any) -> Any:
        try:
            return command(*args, **kwargs)
        except SettingsError as error:
            raise click.ClickException("\n       ".join(error.errors)) from None
        except ValidationFailed as error:
            field_errors = error.members.get("errors", [])
            raise click.ClickException(
                "; ".join(f"{_name_parameter(f['pointer'])}: {f['detail']}" for f in field_errors)
                or error.detail
            ) from None
        except RestanteError as error:
            cause = error.__cause__
            reason = f" The database said: {cause.orig}" if isinstance(cause, DBAPIError) else ""
            raise click.ClickException(
                escape_unprintable(error.detail + reason, keep="\n")
            ) from None
        except UnicodeEncodeError:
            raise click.ClickException("An argument or a variable is not valid UTF-8.") from None
        except OSError as error:
            if error.filename is None:
                raise
            raise click.ClickException(f"Cannot use {error.filename}: {error.strerror}.") from None
        except DBAPIError as error:
            raise click.ClickException(
                f"The database returned an error: {error.orig}. Run `restante doctor` to check the "
                "database."
            ) from None

    return run  # type: ignore[return-value]  # The wrapper has the command's signature.


@contextmanager
def open_database(settings: Settings | None = None) -> Iterator[Database]:
    """Open the configured database, check its schema, and close its connections afterwards."""
    settings = settings or load_settings()
    engine = open_engine(settings)
    try:
        migrate.check(engine, MIGRATIONS)
        database = Database(engine, context=build_engine_context(settings), marks_commits=True)
        database.run(incarnation.current)  # Raises if the database is an unfinished copy.
        yield database
    finally:
        engine.dispose()


def open_engine(settings: Settings) -> Engine:
    """Open an engine on the configured database. For SQLite, create its folder if necessary."""
    if settings.embedded:
        make_database_file(settings.database_file)
    return _open_checked_engine(settings.database_url)


def open_engine_on(url: str, option: str) -> Engine:
    """Open an engine on `url`, ignoring the settings. Errors name the command's `option`."""
    try:
        return _open_checked_engine(check_database_url(url))
    except ValueError as error:
        raise click.ClickException(f"{option} {error}.") from None


def _open_checked_engine(url: str) -> Engine:
    # Commands wait longer than the server does, for a busy `serve` or for a long migration.
    engine = make_engine(
        url, read_timeout_seconds=COMMAND_READ_TIMEOUT_SECONDS, busy_seconds=BUSY_TIMEOUT_SECONDS
    )
    check_server(engine).require_supported()
    return engine


def command_audit_context() -> AuditContext:
    """Return the audit context of this command, with the local user name if there is one."""
    try:
        return AuditContext(Actor(ActorKind.COMMAND, getpass.getuser()))
    except (ImportError, KeyError, OSError):  # The uid has no name, or this is Windows.
        return AuditContext(Actor(ActorKind.COMMAND))


def format_result(data: dict[str, Any], text: str, *, as_json: bool) -> str:
    """Return `data` as JSON if `json_option` is set, and `text` otherwise."""
    return json.dumps(data) if as_json else escape_unprintable(text, keep="\n")


def print_result(data: dict[str, Any], text: str, *, as_json: bool) -> None:
    """Print `data` as JSON if `json_option` is set, and `text` otherwise."""
    click.echo(format_result(data, text, as_json=as_json))
