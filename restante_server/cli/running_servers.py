"""Notice running servers, for commands that would harm them."""

from __future__ import annotations

import os
import time
from functools import partial

import click

from restante.notifications.registry import NODE_TIMEOUT, count_live_nodes, load_heartbeats
from restante.operations import sqlite_files
from restante.operations.instance_dir import lock_for_serving
from restante.storage.transaction import Database
from restante_server.cli.progress import Progress
from restante_server.cli.transactions import open_without_key
from restante_server.config import Settings

POLL_SECONDS = 0.5


def require_no_server(settings: Settings) -> None:
    """Fail if a server is running. On SQLite, none can start until the command has ended."""
    if not settings.embedded:
        with open_without_key(settings) as database:
            require_idle(database, f"database {settings.redacted_database_url}")
        return
    lock = lock_for_serving(settings.database_file)
    click.get_current_context().call_on_close(partial(os.close, lock))
    sqlite_files.require_unused(settings.database_file)


def require_idle(database: Database, name: str) -> None:
    """Fail if a server has just used the database. The error calls the database `name`."""
    if count := database.run(count_live_nodes):
        raise click.ClickException(
            f"The {name} is in use (running processes: {count}). Stop every `restante serve` and "
            "`restante maintain` first. If a process was killed, or the data is from a new backup, "
            "wait 30 seconds and try again."
        )


def require_servers_have_key(database: Database, secret_key: str) -> None:
    """Fail if a running server could not decrypt what `secret_key` encrypts.

    The servers have usually just been restarted, and a killed one leaves its last heartbeat behind.
    So this waits for the next heartbeat, or until the last one is too old.
    """
    load = partial(load_heartbeats, lacking_key=secret_key)
    first = heartbeats = database.run(load)
    deadline = time.monotonic() + NODE_TIMEOUT.total_seconds() + 2 * POLL_SECONDS
    with Progress("Checking the keys of running servers"):
        while heartbeats and heartbeats.items() <= first.items() and time.monotonic() < deadline:
            time.sleep(POLL_SECONDS)
            heartbeats = database.run(load)
    if heartbeats:
        raise click.ClickException(
            f"Some running processes ({len(heartbeats)}) do not have the key in RESTANTE_SECRET_KEY, "
            "so nothing was changed. Restart every `restante serve` and `restante maintain` with the "
            "new key in RESTANTE_SECRET_KEY and the old one in RESTANTE_SECRET_KEY_PREVIOUS."
        )
