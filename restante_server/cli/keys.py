"""The `restante keys` and `restante secrets` commands, which rotate signing and encryption keys."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from functools import partial
from typing import Any

import click
from sqlalchemy.orm import Session

from restante.audit.chain import record
from restante.audit.entries import Action
from restante.auth.server_keys import (
    RotationResult,
    find_token_secret_key,
    remove_server_key,
    rotate_keys,
)
from restante.crypto import DecryptionFailed
from restante.models.auth import ServerKey
from restante.operations.reencrypt import (
    ENCRYPTED_COLUMNS,
    EncryptedColumn,
    list_undecryptable,
    reencrypt_batch,
    reset_secrets,
)
from restante.storage.transaction import Database
from restante_server.cli.base import Group, confirm_destruction
from restante_server.cli.output import print_result, serialize_fields
from restante_server.cli.progress import Progress
from restante_server.cli.running_servers import require_no_server, require_same_key
from restante_server.cli.transactions import (
    command_audit_context,
    open_without_key,
    run,
)
from restante_server.config import load_settings
from restante_server.secret_key import (
    create_missing_key,
    get_key_file,
    list_command_secret_keys,
    load_secret_key,
    unlock,
)


@click.group(cls=Group)
def keys() -> None:
    """Manage the keys that sign access tokens and webhooks."""


@keys.command("rotate")
@click.option(
    "--emergency",
    metavar="KID",
    help="Remove the key with this ID immediately, for example after a leak. Everything that the "
    "key signed becomes invalid.",
)
def keys_rotate(emergency: str | None) -> None:
    """Replace the server keys.

    The server starts to sign with the new keys after five and a half minutes. The old keys remain
    valid for verification until everything they signed has expired.
    """

    def rotate(session: Session) -> RotationResult:
        secret_keys, audit = list_command_secret_keys(session), command_audit_context()
        if emergency is None:
            return rotate_keys(session, secret_keys, audit=audit)
        return remove_server_key(session, emergency, secret_keys, audit=audit)

    rotation = run(rotate)
    names = ("kid", "purpose", "created_at", "signs_until", "verifies_until")
    result = {
        "created": list(rotation.created),
        "removed": [emergency] if emergency else [],
        "keys": [serialize_fields(key, *names) for key in rotation.keys],
    }
    print_result(result, *_describe_rotation(rotation, emergency))


def _describe_rotation(rotation: RotationResult, removed: str | None) -> list[str]:
    lines = [f"Removed {removed}. Everything that it signed is now invalid."] if removed else []
    signing: set[str] = set()
    for key in rotation.keys:
        label = f"{key.kid} ({key.purpose})"
        if not key.may_sign(rotation.now):
            lines.append(f"{label} is used only for verification, until {key.verifies_until} UTC.")
        elif key.purpose in signing:
            lines.append(
                f"{label} is published. It becomes the active key when the previous key retires."
            )
        else:
            until = "" if key.signs_until is None else f" until {key.signs_until} UTC"
            lines.append(f"{label} is the active key{until}.")
            signing.add(key.purpose)
    return lines


@click.group(cls=Group)
def secrets() -> None:
    """Manage data that is encrypted with RESTANTE_SECRET_KEY."""


@secrets.command(
    "rotate",
    examples=[
        'RESTANTE_SECRET_KEY="$NEW_KEY" RESTANTE_SECRET_KEY_PREVIOUS="$OLD_KEY"\nrestante secrets rotate'
    ],
)
def secrets_rotate() -> None:
    """Re-encrypt stored secrets with a new secret key.

    Put the new key in RESTANTE_SECRET_KEY and the old key in RESTANTE_SECRET_KEY_PREVIOUS, and
    restart every server with both first. If the command is interrupted, run it again to resume. It
    exits with status 1 if neither key can decrypt a value.
    """
    settings = load_settings()
    with open_without_key(settings) as database:
        secret_keys = unlock(settings, database).secret_keys
        require_same_key(database, secret_keys[0])
        with Progress("Re-encrypting", unit="values") as progress:
            columns = {
                str(column): _reencrypt_column(database, column, secret_keys, progress)
                for column in ENCRYPTED_COLUMNS
            }
        reencrypted = sum(counts["reencrypted"] for counts in columns.values())
        unchanged = sum(counts["already_current"] for counts in columns.values())
        undecryptable = [
            f"Cannot decrypt {name} in row {row} with RESTANTE_SECRET_KEY or "
            "RESTANTE_SECRET_KEY_PREVIOUS."
            for name, counts in columns.items()
            for row in counts["undecryptable"]
        ]
        reason = f"re-encrypted {reencrypted}, could not decrypt {len(undecryptable)}"
        audit = command_audit_context()
        database.run(lambda s: record(s, None, audit, Action.SECRETS_ROTATE, reason=reason))
    result = {
        "ok": not undecryptable,
        "reencrypted": reencrypted,
        "already_current": unchanged,
        "columns": columns,
    }
    summary = f"Values re-encrypted: {reencrypted}. Values that already used the current key: {unchanged}."
    if len(secret_keys) == 1:
        summary = "No key was replaced, because RESTANTE_SECRET_KEY_PREVIOUS is not set."
    print_result(result, summary, *undecryptable)
    sys.exit(1 if undecryptable else 0)


@secrets.command("reset")
@click.option("--yes", is_flag=True, help="Delete the encrypted values without asking.")
def secrets_reset(*, yes: bool) -> None:
    """Continue with a new secret key after the old one is lost.

    This deletes what only the lost key can decrypt: the server keys, the secrets of sources and
    callbacks, the headers of callbacks, and members' notification URLs. Events, client secrets,
    device logins and passkeys stay. Stop every server first.

    The new key is RESTANTE_SECRET_KEY. Without that variable, SQLite uses secret.key in the
    instance folder, which the command creates if necessary. If you have only a backup, see
    docs/how-to/upgrade-and-back-up.md.
    """
    settings = load_secret_key(load_settings())
    with open_without_key(settings) as database:
        lost = database.run(partial(_list_lost_values, secret_keys=settings.secret_keys))
    require_no_server(settings)
    listed = "".join(f"\n  {column.contents}: {len(rows)}" for column, rows in lost.items())
    confirm_destruction(
        f"This permanently deletes these values from {settings.redacted_database_url}:{listed}\n"
        "If the old key may still exist, for example in the server's settings, use it instead.\n"
        "Delete them?",
        yes=yes,
    )
    place = "RESTANTE_SECRET_KEY" if load_settings().secret_keys else get_key_file(settings)
    secret_keys, audit = create_missing_key(settings).secret_keys, command_audit_context()
    with open_without_key(settings) as database:
        deleted = database.run(partial(reset_secrets, secret_keys=secret_keys, audit=audit))
    print_result(
        {"deleted": {str(column): count for column, count in deleted.items()}, "key": str(place)},
        f"The database now uses the secret key in {place}. Back it up, and start the server.",
        *(
            f"Deleted {column.contents}: {count}. {_describe_next_step(column)}"
            for column, count in deleted.items()
        ),
    )


def _list_lost_values(
    session: Session, secret_keys: Sequence[str]
) -> dict[EncryptedColumn, list[Any]]:
    """Return what a reset would delete, or fail if the key is not lost."""
    try:
        find_token_secret_key(session, secret_keys)
    except DecryptionFailed:
        return list_undecryptable(session, secret_keys)
    raise click.ClickException(
        "The database accepts the configured secret key, so there is nothing to reset. To replace "
        "a key that has leaked, see `restante secrets rotate --help`."
    )


def _describe_next_step(column: EncryptedColumn) -> str:
    is_replaced = column.column is ServerKey.private_encrypted
    return "Clients get new access tokens automatically." if is_replaced else column.remedy


def _reencrypt_column(
    database: Database, column: EncryptedColumn, secret_keys: tuple[str, ...], progress: Progress
) -> dict[str, Any]:
    totals: dict[str, Any] = {"reencrypted": 0, "already_current": 0, "undecryptable": []}
    reencrypt, after = partial(reencrypt_batch, target=column, secret_keys=secret_keys), None
    while True:
        batch = database.run(partial(reencrypt, after=after))
        for name in totals:
            totals[name] += getattr(batch, name)
        progress.advance(batch.reencrypted + batch.already_current)
        if (after := batch.after) is None:
            return totals
