"""The `restante db` commands: upgrade, copy, and recover after a restore."""

from __future__ import annotations

import functools
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import click
from sqlalchemy.orm import Session

from restante.audit.chain import record
from restante.audit.entries import Action, AuditEntry
from restante.audit.verify import VerificationProgress, verify_batch
from restante.notifications.registry import count_live_nodes
from restante.operations import copy, incarnation
from restante.operations.copy import CopyError
from restante.operations.incarnation import RestoreLog
from restante.operations.instance_dir import lock_for_serving, make_database_file
from restante.operations.restore import (
    delete_stream_records,
    end_logins,
    restore_inboxes,
    restore_memory,
    restore_rooms,
)
from restante.storage import migrate as schema
from restante.storage.engine import check_database_url, make_engine, parse_database_url
from restante.storage.transaction import Database
from restante_server import migrate
from restante_server.app_root import MIGRATIONS
from restante_server.cli.base import (
    COMMAND_READ_TIMEOUT_SECONDS,
    command_audit_context,
    handle_errors,
    json_option,
    open_database,
    open_engine,
    print_result,
)
from restante_server.config import Settings, load_settings


@click.group()
def db() -> None:
    """Manage the database."""


@db.command("upgrade")
@json_option
@handle_errors
def db_upgrade(*, as_json: bool) -> None:
    """Create or upgrade Restante's tables. If it is interrupted, run it again."""
    settings = load_settings()
    warn_if_default_database(settings)
    if settings.embedded:
        make_database_file(settings.database_file)
    # Not open_engine(), whose check would time out behind another upgrade on SQLite. The upgrade
    # checks the server itself once it has the lock.
    engine = make_engine(
        settings.database_url, read_timeout_seconds=COMMAND_READ_TIMEOUT_SECONDS, busy_seconds=1
    )
    try:
        revision = migrate.upgrade(engine, MIGRATIONS)
    finally:
        engine.dispose()
    with open_database():  # Raises if the database is an unfinished copy.
        pass
    result = {"revision": revision, "database": settings.redacted_database_url}
    text = f"The schema is at revision {revision}, in {settings.redacted_database_url}."
    print_result(result, text, as_json=as_json)


@db.command("restored")
@json_option
@handle_errors
def db_restored(*, as_json: bool) -> None:
    """Start new inbox epochs after restoring a backup. Stop every `serve` first."""
    settings = load_settings()
    warn_if_default_database(settings)
    with open_database() as database:
        if settings.embedded:
            lock_for_serving(settings.database_file)  # Held until the command exits.
        restore_log = RestoreLog(settings.instance, database.run(incarnation.current).id)
        last: bytes | None = b""
        inboxes = 0
        while last is not None:
            last, count = database.run(
                functools.partial(restore_inboxes, after=last, skip_count=restore_log.skip_count)
            )
            inboxes += count
        last = b""
        while last is not None:
            last = database.run(functools.partial(restore_memory, after=last))
        database.run(restore_rooms)
        ended = database.run(end_logins)
        database.run(delete_stream_records)
        new_incarnation = database.run(incarnation.begin)
        restore_log.record(new_incarnation.id)
        database.run(
            lambda s: record(s, AuditEntry(None, command_audit_context(), Action.DATABASE_RESTORED))
        )
    print_result(
        {
            "incarnation_id": new_incarnation.id,
            "inboxes": inboxes,
            "logins": ended.logins,
            "sessions": ended.sessions,
            "database": settings.redacted_database_url,
        },
        f"In {settings.redacted_database_url} {inboxes} inboxes have begun a new epoch; their agents will be "
        "told to fetch their state. "
        f"{ended.logins} logins of devices and {ended.sessions} sessions have ended: log in again, and make "
        "new links for operators who sign in by them. "
        "Whatever was revoked or disabled after the backup was made is not so any more: do it again.",
        as_json=as_json,
    )


@db.command("copy")
@click.option("--to", "url", required=True, metavar="URL", help="An empty database, upgraded.")
@json_option
@handle_errors
def db_copy(url: str, *, as_json: bool) -> None:
    """Copy everything to another database. Stop all other Restante processes first.

    Ids, sequence numbers, generations and epochs are preserved, and the old database is not
    changed. If the copy is interrupted, run the command again to resume it.
    """
    settings = load_settings()
    try:
        target_settings = settings.model_copy(update={"database_url": check_database_url(url)})
    except ValueError as error:
        raise click.ClickException(f"--to {error}.") from None
    if _database_identity(settings) == _database_identity(target_settings):
        raise CopyError("The old and the new database are the same: name another.")
    with (
        open_idle_database(settings, "old") as source,
        open_idle_database(target_settings, "new") as target,
    ):
        contents, source_state = source.run(lambda session: _copy_tables(session, target))
        _require_idle(source, "old")
        if source.run(copy.checksum_activity) != source_state[1]:
            raise CopyError(
                "The old database was written to while it was copied, so the copy is not whole. Stop every "
                "`serve`, `maintain` and command, empty the target, `restante db upgrade` it, begin anew."
            )
        chains = _verify_audit_log(target)
        target.run(lambda session: copy.finish(session, source_state[0]))
        target.run(
            lambda s: record(s, AuditEntry(None, command_audit_context(), Action.DATABASE_COPIED))
        )
    result = {
        "incarnation_id": source_state[0]["incarnation_id"],
        "rows": sum(content.rows for content in contents.values()),
        "tables": {name: content.rows for name, content in contents.items()},
        "left_out": {table.name: why for table, why in copy.SKIPPED_TABLES.items()},
        "audit": {"chains": chains.chains, "entries": chains.entries},
    }
    text = (
        f"{result['rows']} rows in {len(contents)} tables are there as they are here, "
        "and the audit is whole. "
        "Set RESTANTE_DATABASE_URL to the new database, keep RESTANTE_SECRET_KEY (on SQLite: what secret.key "
        "of the instance folder holds), and do not serve the old one again."
    )
    print_result(result, text, as_json=as_json)


def warn_if_default_database(settings: Settings) -> None:
    """Print a warning if the default database is used, in case another one was intended."""
    if settings.uses_default_database:
        suffix = "" if settings.database_file.exists() else ", which is made now"
        click.echo(
            "RESTANTE_DATABASE_URL names no other, so the database is "
            f"{settings.redacted_database_url}{suffix}.",
            err=True,
        )


@contextmanager
def open_idle_database(settings: Settings, label: str) -> Iterator[Database]:
    """Open a database for copying. It must have this release's schema and no running server.

    `label` is "old" or "new", for error messages.
    """
    engine = open_engine(settings)
    try:
        revision, newest = schema.revision(engine), schema.newest(MIGRATIONS)
        if revision != newest:
            raise CopyError(
                f"The {label} database's schema is at revision {revision or 'none'}, and this release copies "
                f"{newest}: run `restante db upgrade` of this release on it, both have to be alike."
            )
        if settings.embedded:
            lock_for_serving(settings.database_file)  # Held until the command exits.
        else:
            # Read all tables from one snapshot, however long the copy takes.
            engine = engine.execution_options(isolation_level="REPEATABLE READ")
        database = Database(engine)
        _require_idle(database, label)
        yield database
    finally:
        engine.dispose()


def _database_identity(settings: Settings) -> Any:
    if settings.embedded:
        return settings.database_file.resolve()
    return parse_database_url(settings.database_url).location


def _require_idle(database: Database, label: str) -> None:
    if nodes := database.run(count_live_nodes):
        raise CopyError(
            f"The {label} database is served by {nodes} processes: stop every `serve` and `maintain` first "
            "(one that was killed is taken for gone after half a minute)."
        )


def _copy_tables(source: Session, target: Database) -> Any:
    """Copy all tables. Return their contents, and the source's history and write marker."""
    source_state = copy.load_incarnation_row(source), copy.checksum_activity(source)
    return copy.copy(source, target, lambda line: click.echo(line, err=True)), source_state


def _verify_audit_log(database: Database) -> VerificationProgress:
    """Verify the audit log's hash chains, and raise an error if one is broken."""
    progress = VerificationProgress()
    while not progress.finished:
        progress = database.run(functools.partial(verify_batch, progress=progress))
    if (broken := progress.broken) is not None:
        raise CopyError(
            f"The audit is broken at entry {broken.number} of {broken.tenant_id or 'the platform'}: "
            f"{broken.problem}. It is so in the old database too; see `restante audit verify`."
        )
    return progress
