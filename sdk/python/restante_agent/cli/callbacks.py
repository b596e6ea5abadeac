"""The `callback` commands."""

from __future__ import annotations

import os
from typing import Any, TextIO

import click

from restante_agent._internal.logs import print_text
from restante_agent.callbacks.verifier import CREATE_SECRET, SECRET_VARIABLE
from restante_agent.cli.options import Connection, pass_connection
from restante_agent.cli.usage import SuggestingGroup
from restante_agent.errors import ConfigurationError
from restante_agent.protocol.network import parse_headers

_TEXT_FILE = click.File(encoding="utf-8-sig", errors="replace")
project_option = click.option("--project", help="Limit the access token to this project.")
max_in_flight_option = click.option(
    "--max-in-flight",
    type=int,
    help="Most requests that the endpoint gets at once, from 1 to 1000. A new callback has 10.",
)
timeout_option = click.option(
    "--timeout",
    "timeout_seconds",
    type=int,
    help="Seconds that the endpoint may work on an event, from 1 to 600. A new callback has 60.",
)
headers_option = click.option(
    "--headers-file",
    type=_TEXT_FILE,
    help="File of up to five `Name: value` lines for the endpoint's gateway, such as"
    " Authorization, or - for stdin.",
)


@click.group(cls=SuggestingGroup)
def callback() -> None:
    """Have the server post this agent's events to a URL."""


@callback.command("register")
@click.argument("endpoint")
@click.option(
    "--project",
    "projects",
    multiple=True,
    help="Project to cover. Can be repeated. A new callback has all in which the agent has the"
    " callback scope.",
)
@click.option(
    "--signing-secret-file",
    type=_TEXT_FILE,
    help="File whose first line is the secret with which the endpoint verifies deliveries."
    f" Default: {SECRET_VARIABLE}.",
)
@max_in_flight_option
@timeout_option
@headers_option
@click.option(
    "--mode",
    type=click.Choice(["deliver", "notify"]),
    help="Whether to post the events, or only a notification that events are available."
    " A new callback has deliver.",
)
@pass_connection
def register_callback(
    connection: Connection,
    endpoint: str,
    signing_secret_file: TextIO | None,
    headers_file: TextIO | None,
    **options: Any,
) -> None:
    """Register a callback. A tenant admin must then approve it.

    ENDPOINT is an HTTPS URL. It must already be running, because the server sends it a challenge.
    Repeating the command keeps the callback's ID, and the value of each option that you omit. Only
    a new mode or other projects need approval again.
    """
    secret = _read_secret(signing_secret_file)
    headers = _read_headers(headers_file)
    created = connection.client.callbacks.create(endpoint, secret, headers=headers, **options)
    connection.print_result(
        created.raw,
        f"Registered {created.callback_id} with the mode {created.mode}. Its status is {created.status}.",
    )
    action = {"pending_approval": "approve", "suspended": "resume"}.get(created.status)
    if action and not connection.as_json:
        page = f"{connection.client.session.base_url}/callbacks/{created.callback_id}"
        print_text(f"Next, a tenant admin must {action} it at {page}")


def _read_headers(file: TextIO | None) -> dict[str, str] | None:
    return parse_headers(file.read(), "--headers-file") if file else None


def _read_secret(file: TextIO | None) -> str:
    secret = (file.readline() if file else os.environ.get(SECRET_VARIABLE, "")).strip()
    if not secret:
        raise ConfigurationError(
            f"The callback's secret is missing or empty. Set {SECRET_VARIABLE} or pass"
            " --signing-secret-file, and give the endpoint the same secret. To create one, run"
            f" `{CREATE_SECRET}`."
        )
    return secret


@callback.command("list")
@pass_connection
@project_option
def list_callbacks(connection: Connection, project: str | None) -> None:
    """List the agent's callbacks."""
    found = connection.client.callbacks.list(project=project)
    rows = ((item.callback_id, item.status, item.mode, item.url) for item in found)
    connection.print_list("callbacks", found, ["callback", "status", "mode", "url"], rows)


@callback.command("update")
@click.argument("callback_id")
@project_option
@max_in_flight_option
@timeout_option
@headers_option
@pass_connection
def update_callback(
    connection: Connection,
    callback_id: str,
    project: str | None,
    headers_file: TextIO | None,
    **limits: int | None,
) -> None:
    """Change a callback's limits or headers. It stays approved."""
    if set(limits.values()) == {None} and headers_file is None:
        raise click.UsageError(
            "There is nothing to change. Pass --max-in-flight, --timeout or --headers-file."
        )
    updated = connection.client.callbacks.update(
        callback_id, project=project, headers=_read_headers(headers_file), **limits
    )
    connection.print_result(updated.raw, f"Updated {callback_id}.")


@callback.command("remove")
@pass_connection
@click.argument("callback_id")
@project_option
def remove_callback(connection: Connection, callback_id: str, project: str | None) -> None:
    """Remove a callback. The agent's events stay in its inbox."""
    connection.client.callbacks.delete(callback_id, project=project)
    connection.print_result(
        {"callback_id": callback_id, "status": "removed"}, f"Removed {callback_id}."
    )
