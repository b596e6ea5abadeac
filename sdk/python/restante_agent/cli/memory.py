"""The `memory` commands."""

from __future__ import annotations

from typing import Any

import click

from restante_agent.cli.options import (
    Connection,
    env_option,
    json_argument,
    json_value,
    pass_connection,
)
from restante_agent.cli.output import preview, print_json, print_table
from restante_agent.cli.usage import SuggestingGroup
from restante_agent.types import MemoryEntry

project_option = env_option(
    "--project",
    envvar="RESTANTE_PROJECT",
    help="Project of the key. Default: the first project that you could use.",
)
if_version_option = click.option(
    "--if-version",
    type=int,
    help="Fail unless the key has this version. Version 0 means that the key does not exist.",
)


@click.group(cls=SuggestingGroup)
def memory() -> None:
    """Read and write the agent's key-value memory."""


@memory.command("get")
@pass_connection
@click.argument("key")
@project_option
def get_key(connection: Connection, key: str, project: str | None) -> None:
    """Print the value of KEY. With --json, print the whole entry."""
    entry = connection.client.memory.get(key, project=project)
    print_json(entry.raw if connection.as_json else entry.value)


@memory.command("put")
@pass_connection
@click.argument("key")
@json_argument("value", json_value)
@project_option
@if_version_option
def put_key(connection: Connection, **options: Any) -> None:
    """Set KEY to VALUE (any JSON value, @file, or - for stdin)."""
    _print_version(connection, connection.client.memory.put(**options))


@memory.command("rm")
@pass_connection
@click.argument("key")
@project_option
@if_version_option
def delete_key(
    connection: Connection, key: str, project: str | None, if_version: int | None
) -> None:
    """Delete KEY."""
    _print_version(
        connection, connection.client.memory.delete(key, project=project, if_version=if_version)
    )


@memory.command("ls")
@pass_connection
@click.option(
    "--project",
    "projects",
    multiple=True,
    help="List only the keys in this project. Can be repeated. Default: all projects.",
)
def list_keys(connection: Connection, projects: tuple[str, ...]) -> None:
    """List the keys in the order in which they were last written."""
    entries: dict[tuple[str, str], MemoryEntry] = {}
    revision, has_more = None, True
    while has_more:
        page = connection.client.memory.list(revision, limit=1_000, projects=projects or None)
        for entry in page.entries:
            # A key that changes during the listing appears again on a later page.
            entries.pop((entry.project, entry.key), None)
            if not entry.deleted:
                entries[entry.project, entry.key] = entry
        revision, has_more = page.memory_revision, page.has_more
    if connection.as_json:
        print_json([entry.raw for entry in entries.values()])
    else:
        print_table(
            ["project", "key", "version", "updated", "value"], map(_to_row, entries.values())
        )


def _to_row(entry: MemoryEntry) -> list[object]:
    written = entry.updated_at and f"{entry.updated_at:%Y-%m-%d %H:%M:%S} UTC"
    return [entry.project, entry.key, entry.version, written, preview(entry.value)]


def _print_version(connection: Connection, entry: MemoryEntry) -> None:
    state = "was deleted at" if entry.deleted else "is at"
    connection.print_result(entry.raw, f"{entry.key} {state} version {entry.version}")
