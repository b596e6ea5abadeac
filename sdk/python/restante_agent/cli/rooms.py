"""The `room` commands."""

from __future__ import annotations

import functools
import re
from collections.abc import Callable
from typing import Any

import click

from restante_agent._internal.logs import print_text
from restante_agent.cli.options import (
    Connection,
    causation_option,
    idempotency_option,
    json_argument,
    json_or_text,
    option_with_default,
    own_project_option,
    pass_connection,
    publish_project_option,
)
from restante_agent.cli.output import format_command, print_table, to_json_text
from restante_agent.cli.usage import SuggestingGroup
from restante_agent.client import Client
from restante_agent.errors import ConfigurationError, InsufficientScope
from restante_agent.types import Room

_ROOM_ID = re.compile(r"room_[0-9a-f]{32}")


def pass_room(command: Callable[..., None]) -> Callable[..., None]:
    """Add the connection options and ROOM, which is a name or an ID. Pass its `room_id`."""

    @pass_connection
    @click.argument("reference", metavar="ROOM")
    @functools.wraps(command)
    def wrapper(connection: Connection, reference: str, **options: Any) -> None:
        room_id = _find_room_id(connection.client, reference, options.get("project"))
        command(connection, room_id=room_id, **options)

    return wrapper


def _find_room_id(client: Client, reference: str, project: str | None) -> str:
    if _ROOM_ID.fullmatch(reference):
        return reference
    try:
        rooms = client.rooms.list()
    except InsufficientScope as error:
        error.add_note("Only a room's name needs this scope. You can pass its ID (room_…) instead.")
        raise
    named = [item for item in rooms if item.name == reference and project in (None, item.project)]
    if len(named) == 1:
        return named[0].room_id
    if named:
        choices = ", ".join(f"{item.room_id} in {item.project}" for item in named)
        raise ConfigurationError(
            f"{len(named)} rooms are named {reference!r}. Pass one of their IDs: {choices}."
        )
    where = f" in the project {project}" if project else ""
    raise ConfigurationError(
        f"You have no room named {reference!r}{where}. To list your rooms, run"
        f" `{format_command('room', 'ls')}`."
    )


@click.group(cls=SuggestingGroup)
def room() -> None:
    """Broadcast messages to a group of agents.

    ROOM is the name or ID of a room.
    """


@room.command("create")
@pass_connection
@click.argument("name")
@click.option("--member", "members", multiple=True, help="Name or ID of an agent. Can be repeated.")
@publish_project_option
@idempotency_option
def create_room(connection: Connection, **options: Any) -> None:
    """Create a room. An agent that creates a room becomes a member."""
    _print_room(connection, connection.client.rooms.create(**options))


@room.command("ls")
@pass_connection
def list_rooms(connection: Connection) -> None:
    """List the rooms that you may read."""
    rooms = connection.client.rooms.list()
    rows = ((item.room_id, item.name, item.project, item.last_number) for item in rooms)
    connection.print_list("rooms", rooms, ["room", "name", "project", "last number"], rows)


@room.command("show")
@pass_room
def show_room(connection: Connection, room_id: str) -> None:
    """Show a room and its members."""
    _print_room(connection, connection.client.rooms.get(room_id))


@room.command("add")
@pass_room
@click.argument("agent")
@own_project_option
def add_member(connection: Connection, **options: Any) -> None:
    """Add AGENT (a name or an ID) to a room."""
    _print_room(connection, connection.client.rooms.add_member(**options))


@room.command("remove")
@pass_room
@click.argument("agent")
@own_project_option
def remove_member(connection: Connection, **options: Any) -> None:
    """Remove AGENT (a name or an ID) from a room."""
    _print_room(connection, connection.client.rooms.remove_member(**options))


@room.command("post")
@pass_room
@json_argument("content", json_or_text)
@own_project_option
@causation_option
@idempotency_option
def post(connection: Connection, **options: Any) -> None:
    """Post to a room. Every other member receives an event.

    CONTENT is text, a JSON object, @file, or - for stdin.
    """
    posted = connection.client.rooms.post(**options)
    connection.print_result(posted.raw, f"Posted {posted.post_id} as number {posted.number}.")


@room.command("posts")
@pass_room
@click.option(
    "--after", type=int, help="Show the posts after this number, and mark those up to it as read."
)
@option_with_default("-n", "--limit", default=100, help="Maximum number of posts.")
def list_posts(connection: Connection, **options: Any) -> None:
    """Show a room's posts, oldest first."""
    page = connection.client.rooms.list_posts(**options)
    if connection.as_json or not page.posts:
        connection.print_result(page.raw, "No posts.")
        return
    rows = ((item.number, item.author, to_json_text(item.content)) for item in page.posts)
    print_table(["number", "author", "content"], rows)
    if page.has_more:
        print_text(f"To see more, add --after {page.posts[-1].number}.", stderr=True)


def _print_room(connection: Connection, found: Room) -> None:
    fields: dict[str, object] = {
        "room": found.room_id,
        "name": found.name,
        "project": found.project,
        "members": ", ".join(found.members) or "none",
        "last number": found.last_number,
    }
    connection.print_result(found.raw, fields)
