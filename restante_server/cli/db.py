"""The `restante db` commands: upgrade, back up, restore and copy."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any, BinaryIO

import click
from pydantic import SecretStr
from sqlalchemy.exc import DBAPIError
from sqlalchemy.orm import Session

from restante.audit.chain import record
from restante.audit.entries import Action
from restante.audit.verify import VerificationProgress
from restante.errors import Overloaded
from restante.inbox.events.regrouping import split_causes
from restante.notifications.registry import count_live_nodes
from restante.operations import copy, epochs, instance_dir, restore, sqlite_files
from restante.operations.copy import CopyError
from restante.operations.epochs import RestoreLog
from restante.operations.owners import check_owner
from restante.storage import migrate as schema
from restante.storage.engine import make_engine
from restante.storage.migrate import newest
from restante.storage.transaction import Database
from restante.storage.url import parse_database_url
from restante_server import migrate
from restante_server.app_root import MIGRATIONS
from restante_server.cli.audit import describe_verification, verify_audit_log
from restante_server.cli.base import Group, clean_up_when_stopped, confirm_destruction
from restante_server.cli.output import print_notice, print_result, serialize_fields
from restante_server.cli.progress import Progress
from restante_server.cli.running_servers import require_no_server
from restante_server.cli.transactions import (
    COMMAND_READ_TIMEOUT_SECONDS,
    check_installed_key,
    check_url_option,
    command_audit_context,
    open_engine,
    open_without_key,
    require_database,
)
from restante_server.config import PUBLIC_URL_FILE, Settings, load_settings
from restante_server.escaping import escape_unprintable
from restante_server.secret_key import (
    SecretKeyError,
    get_key_file,
    load_secret_key,
    with_secret_key,
)

MAX_KEY_FILE_BYTES = 4_096

trial_option = click.option(
    "--trial",
    is_flag=True,
    help="Only try the backup. A server on this copy sends no callbacks, challenges or "
    "notifications.",
)


@click.group(cls=Group)
def db() -> None:
    """Upgrade, back up, restore or copy the database."""


@db.command(
    "upgrade",
    examples=["RESTANTE_DATABASE_URL=mysql://user:password@host/restante\nrestante db upgrade"],
)
def db_upgrade() -> None:
    """Create or upgrade Restante's tables.

    If the upgrade is interrupted, run the command again to resume it. It needs no secret key.
    """
    settings = load_settings()
    warn_if_default_database(settings)
    revision = upgrade_schema(settings)
    with open_without_key(settings):  # Raises if the database is an unfinished copy.
        pass
    url = settings.redacted_database_url
    text = f"The database {url} is up to date (schema revision {revision})."
    print_result({"revision": revision, "database": url}, text)


@db.command("backup", examples=["restante db backup ~/restante-backups/monday.db"])
@click.argument("file", type=click.Path(dir_okay=False, path_type=Path))
def db_backup(file: Path) -> None:
    """Save a SQLite database to the new file FILE.

    The server can keep running. The backup does not contain the secret key, which a restore needs.
    """
    settings = _load_sqlite_settings()
    require_database(settings)
    clean_up_when_stopped()
    database_file = settings.database_file.resolve()
    is_url_saved = (settings.instance / PUBLIC_URL_FILE).exists()
    url = settings.public_url if is_url_saved else None
    with Progress("Backing up"):
        tenants = sqlite_files.back_up(database_file, file, url)
    print_result(
        {"database": str(database_file), "backup": str(file.resolve()), "tenants": tenants},
        f"Backed up {database_file} to {file}.",
        f"Tenants: {_format_names(tenants)}.",
        _describe_backup_key(settings),
    )


@db.command(
    "restore",
    examples=["restante db restore ~/restante-backups/monday.db --key-file ~/restante-secret.key"],
)
@click.argument("file", type=click.Path(dir_okay=False, path_type=Path))
@click.option(
    "--key-file",
    type=click.File("rb"),
    metavar="KEY",
    help="The saved secret key of the backup, or - for standard input. It replaces secret.key.",
)
@trial_option
@click.option("--yes", is_flag=True, help="Replace an existing database without asking.")
def db_restore(file: Path, key_file: BinaryIO | None, *, trial: bool, yes: bool) -> None:
    """Replace a SQLite database with the backup FILE.

    Stop the server and every outbox relay first. The command checks the file and the secret key
    before it changes anything, keeps the database and the key that it replaces, and includes
    `restante db restored`. With --trial, use an empty folder, and leave the server running.
    """
    settings = _load_sqlite_settings()
    clean_up_when_stopped()
    database_file = settings.database_file.resolve()
    if trial:
        _require_trial_folder(settings, database_file)
    key = None if key_file is None else _read_saved_key(key_file)
    with sqlite_files.copy_backup(file, database_file) as restored:
        url = sqlite_files.pop_public_url(restored)
        copy_settings = settings.model_copy(update={"database_url": f"sqlite:///{restored}"})
        backup_key = _find_backup_key(copy_settings, key)
        upgrade_schema(copy_settings)
        tenants = sqlite_files.list_tenants(restored)
        # Without --key-file, a key in RESTANTE_SECRET_KEY is not meant to be written to a file.
        uses_key_file = key is not None or not settings.secret_keys
        is_installed = backup_key == _find_installed_key(settings)
        new_key = backup_key if uses_key_file and not is_installed else None
        with os.fdopen(instance_dir.lock_for_serving(settings.database_file)):
            if database_file.exists():
                sqlite_files.require_unused(database_file)
                confirm_destruction(_describe_replacement(database_file, tenants), yes=yes)
            elif new_key and get_key_file(settings).exists() and not settings.uses_default_database:
                question = f"Replace {get_key_file(settings)}, which another database may need?"
                confirm_destruction(question, yes=yes)
            result, effects = _recover(copy_settings, is_trial=trial)
            if settings.has_public_url:
                url = settings.public_url
            elif trial:
                url = None  # Its links must not lead to the real server.
            elif url:
                instance_dir.write_private(settings.instance / PUBLIC_URL_FILE, url + "\n")
            kept = sqlite_files.replace_database(
                database_file, restored, key_file=get_key_file(settings), new_key=new_key
            )
    result |= {
        "database": str(database_file),
        "tenants": tenants,
        "replaced": kept.database and str(kept.database),
        "replaced_key": kept.key and str(kept.key),
        "public_url": url,
    }
    lines = [f"Restored {database_file} from {file}.", f"Tenants: {_format_names(tenants)}."]
    lines += _describe_replaced_files(settings, kept, has_new_key=new_key is not None)
    _warn_about_key_variables(settings, backup_key)
    if url:
        lines.append(f"Public URL: {escape_unprintable(url)}")
    print_result(result, *lines, effects)


@db.command("restored")
@trial_option
def db_restored(*, trial: bool) -> None:
    """Recover after a manual restore or a lossy failover.

    Stop every outbox relay, and run this command once. It changes the epoch (the ID of the history)
    of every inbox, so that agents reload their state. It also signs out all devices and members. On
    SQLite, stop the server first. Other servers answer 503 until the command has finished.
    """
    settings = load_settings()
    require_database(settings)
    warn_if_default_database(settings)
    check_installed_key(settings)
    if trial:
        _require_copy(settings)
    elif settings.embedded:
        instance_dir.lock_for_serving(settings.database_file)  # Held until the command exits.
    result, effects = _recover(settings, is_trial=trial)
    url = settings.redacted_database_url
    print_result(result | {"database": url}, f"Recovered {url}.\n{effects}")


@db.command("copy", examples=["restante db copy --to mysql://user:password@host/restante"])
@click.option(
    "--to",
    "url",
    required=True,
    metavar="URL",
    help="The URL of the target database. The database must be empty. Run `restante db upgrade` on "
    "it first.",
)
def db_copy(url: str) -> None:
    """Copy all data to another database.

    Use this command to move from SQLite to MySQL or MariaDB. Stop all other Restante processes
    first. The copy keeps all IDs and counters, and does not change the source database. If the
    copy is interrupted, run the command again to resume it. Afterwards, the server and the commands
    with this instance folder refuse the source.
    """
    settings = load_settings()
    require_database(settings)
    target_settings = settings.model_copy(update={"database_url": check_url_option("--to", url)})
    if _database_identity(settings) == _database_identity(target_settings):
        raise CopyError(
            "The source and the target are the same database. Pass a different URL to --to."
        )
    check_installed_key(settings)
    instance_dir.require_writable(settings.instance)
    with (
        open_idle_database(settings, "source") as source,
        open_idle_database(target_settings, "target") as target,
        Progress("Reading the source") as progress,
    ):

        def copy_tables(session: Session) -> tuple[Any, ...]:
            before = copy.load_epoch_row(session), copy.checksum_activity(session)
            return *before, copy.copy(session, target, progress)

        epoch, activity, contents = source.run(copy_tables)
        progress.start_step("Checking that the source is unchanged")
        _require_idle(source, "source")
        if source.run(copy.checksum_activity) != activity:
            raise CopyError(
                "The source database changed during the copy, so the copy is incomplete. Stop all "
                "Restante processes, empty the target, run `restante db upgrade` on it, and copy "
                "again."
            )
        chains = _require_intact_audit_log(target, progress)
        target.run(lambda session: copy.finish(session, epoch))
        epochs.record_move(
            settings.instance,
            settings.database_url,
            target_settings.database_url,
            epoch["epoch_id"],
        )
        target.run(lambda s: record(s, None, command_audit_context(), Action.DATABASE_COPIED))
    result = {
        "epoch_id": epoch["epoch_id"],
        "rows": sum(content.rows for content in contents.values()),
        "tables": {name: content.rows for name, content in contents.items()},
        "left_out": {table.name: why for table, why in copy.SKIPPED_TABLES.items()},
        "audit": {"chains": chains.chains, "entries": chains.entries},
    }
    text = (
        f"Copied and verified {result['rows']} rows in {len(contents)} tables. The audit log is "
        "intact.\nSet RESTANTE_DATABASE_URL to the target database, and keep the same "
        "RESTANTE_SECRET_KEY. If you used SQLite without that variable, the key is in secret.key "
        "in the instance folder.\nDo not start a server on the source database again."
    )
    print_result(result, text)


def warn_if_default_database(settings: Settings) -> None:
    """Print a warning if the default database is used, in case another one was intended."""
    if settings.uses_default_database:
        is_new = not settings.database_file.exists()
        suffix = " The file does not exist yet and will be created." if is_new else ""
        print_notice(
            f"Using the default database, {settings.redacted_database_url}.{suffix} Set "
            "RESTANTE_DATABASE_URL to use a different one."
        )


@contextmanager
def open_idle_database(settings: Settings, label: str) -> Iterator[Database]:
    """Open a database for copying. It must have this release's schema and no running server.

    `label` is "source" or "target", for error messages.
    """
    with open_engine(settings) as engine:
        revision, newest = schema.revision(engine), schema.newest(MIGRATIONS)
        if revision != newest:
            raise CopyError(
                f"The {label} database is at schema revision {revision or 'none'}, but this "
                f"release needs {newest}. Use this release to run `restante db upgrade` on that "
                "database."
            )
        if settings.embedded:
            instance_dir.lock_for_serving(settings.database_file)  # Held until the command exits.
            database = Database(engine)
        else:
            # Read all tables from one snapshot, however long the copy takes.
            database = Database(engine.execution_options(isolation_level="REPEATABLE READ"))
        _require_idle(database, label)
        yield database


def upgrade_schema(settings: Settings) -> str | None:
    """Create or upgrade the tables, and return the schema revision."""
    if settings.embedded:
        check_owner(settings.database_file)
    # Not open_engine(), whose check would time out behind another upgrade on SQLite. The upgrade
    # checks the server itself once it has the lock.
    engine = make_engine(
        settings.database_url, read_timeout_seconds=COMMAND_READ_TIMEOUT_SECONDS, busy_seconds=1
    )
    try:
        with Progress("Upgrading the schema"):
            revision = migrate.upgrade(engine, MIGRATIONS)
            if revision == newest(MIGRATIONS):  # A later release has its own causes.
                split_causes(Database(engine))
            return revision
    finally:
        engine.dispose()


def _load_sqlite_settings() -> Settings:
    settings = load_settings()
    if not settings.embedded:
        raise click.UsageError(
            f"This command is for SQLite, but the database is {settings.redacted_database_url}. "
            "For MySQL and MariaDB, follow docs/how-to/upgrade-and-back-up.md. If you used "
            "deploy/systemd/install.sh, run it with `--restore DUMP` to restore."
        )
    return settings


def _require_trial_folder(settings: Settings, database_file: Path) -> None:
    """Fail unless the database and the instance folder are new, or belong to an earlier trial."""
    instance = settings.instance.resolve()
    is_trial = database_file.exists() and sqlite_files.is_trial(database_file)
    if database_file.exists() and not is_trial:
        problem = f"replace the database {database_file}"
    elif any(instance.glob("*")) and not (is_trial and database_file.parent == instance):
        problem = f"write to {instance}, which may belong to the real server"
    else:
        return
    raise click.ClickException(
        f"A trial must not {problem}. Run the command in an empty folder, without "
        "RESTANTE_INSTANCE and RESTANTE_DATABASE_URL."
    )


def _require_copy(settings: Settings) -> None:
    """Fail if the settings seem to name the real database, which a trial would silence."""
    with open_without_key(settings) as database:
        is_trial = database.run(epochs.is_trial)
    if not is_trial and epochs.has_seen(settings.instance, settings.database_url):
        raise click.ClickException(
            f"A server with the folder {settings.instance} has used "
            f"{settings.redacted_database_url}, so that database may be the real one. For a trial, "
            "restore the backup to another database, and run this command in an empty folder."
        )
    require_no_server(settings)


def _describe_backup_key(settings: Settings) -> str:
    """Say which key a restore will need."""
    try:
        check_installed_key(settings)
    except SecretKeyError:
        return "A restore also needs the server's secret key, which this shell does not have."
    except (Overloaded, DBAPIError):  # The backup has succeeded, so a busy database is no error.
        return "A restore also needs the server's secret key."
    place = "RESTANTE_SECRET_KEY" if settings.secret_keys else get_key_file(settings)
    return f"A restore also needs the secret key. Keep a copy of {place}."


def _read_saved_key(key_file: BinaryIO) -> str:
    key = key_file.read(MAX_KEY_FILE_BYTES).decode("utf-8-sig", "replace").strip()
    if not key or not key.isprintable():
        raise click.ClickException("--key-file must be a file that contains only the secret key.")
    return key


def _find_backup_key(copy_settings: Settings, saved_key: str | None) -> str | None:
    """Return the saved key, or else the configured one that belongs to the copy of a backup.

    Raises:
        SecretKeyError: The backup needs another key.
    """
    if saved_key is None:
        try:
            keys = check_installed_key(copy_settings).secret_keys
        except SecretKeyError as error:
            message = f"Pass the backup's secret key as --key-file.\n{error.detail}"
            raise SecretKeyError(message) from None
        return next((key for key in keys if _accepts_key(copy_settings, key)), None)
    if not _accepts_key(copy_settings, saved_key):
        raise SecretKeyError(
            "The secret key in --key-file is wrong: the backup was encrypted with a different key. "
            "Pass the key that the server had when the backup was taken."
        )
    return saved_key


def _accepts_key(settings: Settings, key: str) -> bool:
    """Return whether the database opens with this key alone."""
    alone = settings.model_copy(update={"secret_key_previous": SecretStr("")})
    try:
        check_installed_key(with_secret_key(alone, key))
    except SecretKeyError:
        return False
    return True


def _find_installed_key(settings: Settings) -> str | None:
    """Return the key in the key file, which every shell finds. Without a file, the variable counts."""
    if os.path.lexists(get_key_file(settings)):
        settings = with_secret_key(settings, "")
    try:
        return next(iter(load_secret_key(settings).secret_keys), None)
    except SecretKeyError:  # The file is damaged, or others can read it.
        return None


def _warn_about_key_variables(settings: Settings, backup_key: str | None) -> None:
    if not settings.secret_keys or backup_key == settings.secret_keys[0]:
        return
    if backup_key in settings.secret_keys:
        print_notice(
            "The backup needs the key in RESTANTE_SECRET_KEY_PREVIOUS. Keep that variable until "
            "you have run `restante secrets rotate`."
        )
    else:
        print_notice(
            "RESTANTE_SECRET_KEY is set to another key, with which the server will not start. "
            "Unset the variable, or set it to the backup's key."
        )


def _describe_replacement(database_file: Path, tenants: list[str]) -> str:
    try:
        present = _format_names(sqlite_files.list_tenants(database_file))
    except sqlite_files.DatabaseFileError:
        present = "unreadable"
    return (
        f"Replace {database_file} (tenants: {present}) with the backup "
        f"(tenants: {_format_names(tenants)})?"
    )


def _describe_replaced_files(
    settings: Settings, kept: sqlite_files.ReplacedFiles, *, has_new_key: bool
) -> Iterator[str]:
    if has_new_key:
        yield f"The backup's secret key is now in {get_key_file(settings)}."
    for label, path in (("database", kept.database), ("secret key", kept.key)):
        if path:
            yield f"The previous {label} is now {path}. Delete it when you no longer need it."


def _format_names(names: list[str]) -> str:
    return escape_unprintable(", ".join(names)) or "none"


def _recover(settings: Settings, *, is_trial: bool) -> tuple[dict[str, Any], str]:
    """Make a restored database safe to serve, and return the effects as data and as text."""
    instance_dir.require_writable(settings.instance)
    with open_without_key(settings) as database, Progress("Recovering", unit="inboxes") as progress:
        restore_log = RestoreLog(settings.instance, database.run(epochs.current).id)
        database.run(epochs.mark_commits_lost)
        audit = command_audit_context()
        last: bytes | None = b""
        while last is not None:
            last = database.run(partial(restore.record_restore, after=last, audit=audit))
        inboxes = restore.restore_inboxes(
            database, skip_count=restore_log.skip_count, report=progress.advance
        )
        progress.start_step("Recovering memory, rooms and logins")
        restore.restore_memory(database)
        restore.restore_rooms(database)
        ended = restore.end_logins(database)
        restore.delete_stream_records(database)
        new_epoch = database.run(partial(epochs.begin, is_trial=is_trial))
        if not is_trial:
            restore_log.record(new_epoch.id)
        database.run(lambda s: record(s, None, audit, Action.DATABASE_RESTORED))
    result = {"epoch_id": new_epoch.id, "inboxes": inboxes, "trial": is_trial}
    result |= serialize_fields(ended, "logins", "sessions")
    if is_trial:
        return result, (
            "This is a trial, so a server on this copy sends no callbacks, challenges or "
            "notifications.\nStart it on its own port and URL, and sign in with `restante member "
            "link`. Delete the copy when you are done."
        )
    return result, (
        f"Inboxes with a new epoch: {inboxes}. Their agents will be told to reload their state.\n"
        f"Device logins revoked: {ended.logins}. Those devices must sign in again.\n"
        f"Console sessions closed: {ended.sessions}. Create new sign-in links for members who "
        "need them.\nIf you revoked or disabled anything in the time that was lost, revoke or "
        "disable it again now.\nKeep every outbox relay stopped until `restante-agent outbox "
        "resend` has queued the lost events again."
    )


def _database_identity(settings: Settings) -> Any:
    if settings.embedded:
        return settings.database_file.resolve()
    return parse_database_url(settings.database_url).location


def _require_idle(database: Database, label: str) -> None:
    if nodes := database.run(count_live_nodes):
        raise CopyError(
            f"The {label} database is in use (running processes: {nodes}). Stop every `restante "
            "serve` and `restante maintain` first. If a process was killed, wait 30 seconds and "
            "try again."
        )


def _require_intact_audit_log(database: Database, display: Progress) -> VerificationProgress:
    """Verify the audit log's hash chains, and raise an error if one is broken."""
    display.start_step("Verifying the audit log", unit="entries")
    progress = verify_audit_log(database, display)
    if progress.broken is not None:
        raise CopyError(
            f"{describe_verification(progress)} The source database has the same problem. Run "
            "`restante audit verify` on it."
        )
    return progress
