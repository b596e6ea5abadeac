"""The `callback` commands."""

from __future__ import annotations

from typing import Any, TextIO

import click

from restante_agent.cli.options import Connection, option_with_default, pass_connection
from restante_agent.cli.usage import SuggestingGroup

project_option = click.option(
    "--project", required=True, help="A project in which the agent has the callback scope."
)


@click.group(cls=SuggestingGroup)
def callback() -> None:
    """Have the server post this agent's events to a URL."""


@callback.command("register")
@pass_connection
@click.argument("endpoint")
@click.option(
    "--project",
    "projects",
    required=True,
    multiple=True,
    help="Project to cover. The agent needs the callback scope in it. Can be repeated.",
)
@click.option(
    "--signing-secret-file",
    required=True,
    type=click.File(encoding="utf-8-sig", errors="replace"),
    help="File whose first line is the secret with which the endpoint verifies deliveries.",
)
@option_with_default(
    "--mode",
    type=click.Choice(["deliver", "notify"]),
    default="deliver",
    help="Whether to post the events, or only a notification that events are available.",
)
def register_callback(
    connection: Connection, endpoint: str, signing_secret_file: TextIO, **options: Any
) -> None:
    """Register a callback. A tenant admin must then approve it.

    ENDPOINT is an HTTPS URL. It must already be running, because the server sends it a challenge.
    """
    secret = signing_secret_file.readline().strip()
    created = connection.client.callbacks.create(endpoint, secret, **options)
    connection.print_result(
        created.raw, f"Registered {created.callback_id}. Its status is {created.status}."
    )


@callback.command("list")
@pass_connection
@project_option
def list_callbacks(connection: Connection, project: str) -> None:
    """List the agent's callbacks."""
    found = connection.client.callbacks.list(project=project)
    rows = ((item.callback_id, item.status, item.mode, item.url) for item in found)
    connection.print_list("callbacks", found, ["callback", "status", "mode", "url"], rows)


@callback.command("remove")
@pass_connection
@click.argument("callback_id")
@project_option
def remove_callback(connection: Connection, callback_id: str, project: str) -> None:
    """Remove a callback. The agent's events stay in its inbox."""
    connection.client.callbacks.delete(callback_id, project=project)
    connection.print_result(
        {"callback_id": callback_id, "status": "removed"}, f"Removed {callback_id}."
    )
