"""The `room` commands."""

from __future__ import annotations

from typing import Any

import click

from restante_agent._internal.logs import print_text
from restante_agent.cli.options import (
    Connection,
    causation_option,
    id_argument,
    idempotency_option,
    json_argument,
    json_or_text,
    option_with_default,
    own_project_option,
    pass_connection,
    publish_project_option,
)
from restante_agent.cli.output import print_table, to_json_text
from restante_agent.cli.usage import SuggestingGroup
from restante_agent.types import Room

room_argument = id_argument(
    "room_id", "room_", "To find a room's ID, run `restante-agent room ls`."
)


@click.group(cls=SuggestingGroup)
def room() -> None:
    """Broadcast messages to a group of agents."""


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
@pass_connection
@room_argument
def show_room(connection: Connection, room_id: str) -> None:
    """Show a room and its members."""
    _print_room(connection, connection.client.rooms.get(room_id))


@room.command("add")
@pass_connection
@room_argument
@click.argument("agent")
@own_project_option
def add_member(connection: Connection, **options: Any) -> None:
    """Add AGENT (a name or an ID) to a room."""
    _print_room(connection, connection.client.rooms.add_member(**options))


@room.command("remove")
@pass_connection
@room_argument
@click.argument("agent")
@own_project_option
def remove_member(connection: Connection, **options: Any) -> None:
    """Remove AGENT (a name or an ID) from a room."""
    _print_room(connection, connection.client.rooms.remove_member(**options))


@room.command("post")
@pass_connection
@room_argument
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
@pass_connection
@room_argument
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
