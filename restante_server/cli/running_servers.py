"""Notice running servers, for commands that would harm them."""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from datetime import datetime
from functools import partial

import click
from sqlalchemy.orm import Session

from restante.notifications.registry import NODE_TIMEOUT, load_heartbeats
from restante.operations import sqlite_files
from restante.operations.instance_dir import lock_for_serving
from restante.storage.transaction import Database
from restante_server.cli.progress import Progress
from restante_server.cli.transactions import open_without_key
from restante_server.config import Settings

POLL_SECONDS = 0.5


def require_no_server(settings: Settings) -> None:
    """Fail if a server is running. On SQLite, none can start until the command has ended."""
    if settings.embedded:
        lock = lock_for_serving(settings.database_file)
        click.get_current_context().call_on_close(partial(os.close, lock))
        sqlite_files.require_unused(settings.database_file)
        return
    with open_without_key(settings) as database:
        count = _count_running(database, load_heartbeats)
    if count:
        raise click.ClickException(
            f"The database {settings.redacted_database_url} is in use (running processes: {count}). "
            "If it is the right database, stop every `restante serve` and `restante maintain` first."
        )


def require_same_key(database: Database, secret_key: str) -> None:
    """Fail unless `secret_key` is the current key of every running server."""
    if count := _count_running(database, partial(load_heartbeats, without_key=secret_key)):
        raise click.ClickException(
            f"Some running processes ({count}) have another secret key than this shell, so nothing "
            "was changed. Put the new key in RESTANTE_SECRET_KEY and the old one in "
            "RESTANTE_SECRET_KEY_PREVIOUS, both in this shell and for every `restante serve` and "
            "`restante maintain`. Then restart those."
        )


def _count_running(database: Database, load: Callable[[Session], dict[bytes, datetime]]) -> int:
    """Count the processes whose heartbeats `load` returns.

    A recent heartbeat can also come from a killed process or a new backup. So this waits for the
    next heartbeat, or until the last one is too old.
    """
    first = heartbeats = database.run(load)
    deadline = time.monotonic() + NODE_TIMEOUT.total_seconds() + 2 * POLL_SECONDS
    with Progress("Checking for running servers, for up to 30 seconds"):
        while heartbeats and heartbeats.items() <= first.items() and time.monotonic() < deadline:
            time.sleep(POLL_SECONDS)
            heartbeats = database.run(load)
    return len(heartbeats)
