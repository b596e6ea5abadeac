"""The `restante keys` and `restante secrets` commands, which rotate signing and encryption keys."""

from __future__ import annotations

import sys
from functools import partial
from typing import Any

import click

from restante.audit.chain import record
from restante.audit.entries import Action
from restante.auth.server_keys import RotationResult, remove_server_key, rotate_keys
from restante.operations.reencrypt import ENCRYPTED_COLUMNS, EncryptedColumn, reencrypt_batch
from restante.storage.transaction import Database
from restante_server.cli.base import Group
from restante_server.cli.output import print_result, serialize_fields
from restante_server.cli.progress import Progress
from restante_server.cli.transactions import (
    command_audit_context,
    load_installed_settings,
    open_database,
    run,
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
    secret_keys, audit = load_installed_settings().secret_keys, command_audit_context()
    if emergency is None:
        rotation = run(rotate_keys, secret_keys, audit=audit)
    else:
        rotation = run(remove_server_key, emergency, secret_keys, audit=audit)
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

    Put the new key in RESTANTE_SECRET_KEY and the old key in RESTANTE_SECRET_KEY_PREVIOUS. If the
    command is interrupted, run it again to resume. It exits with status 1 if neither key can
    decrypt a value.
    """
    secret_keys = load_installed_settings().secret_keys
    with open_database() as database, Progress("Re-encrypting", unit="values") as progress:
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
    print_result(result, summary, *undecryptable)
    sys.exit(1 if undecryptable else 0)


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
