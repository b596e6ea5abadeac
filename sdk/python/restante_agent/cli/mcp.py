"""The `mcp` command, which runs the MCP server over stdio."""

from __future__ import annotations

import logging
import os
import sys
from dataclasses import replace
from typing import Any

import anyio
import click

from restante_agent.cli.options import (
    Connection,
    option_with_default,
    pass_connection,
    projects_option,
)
from restante_agent.errors import ConfigurationError
from restante_agent.mcp.watchdog import Watchdog
from restante_agent.protocol.messages import RetryPolicy
from restante_agent.storage import state_directory

RETRY = RetryPolicy(attempts=4, budget_seconds=10.0)
"""Few retries, because MCP clients cancel slow tool calls. The error tells the model to call again."""


@click.command()
@pass_connection
@projects_option
@option_with_default(
    "--lease",
    "lease_seconds",
    type=click.IntRange(10, 43_200),
    default=120,
    help="Lease duration in seconds. Leases are renewed automatically.",
)
@option_with_default(
    "--idle",
    "idle_seconds",
    type=click.FloatRange(1),
    default=1800.0,
    help="Release a claimed event after this many seconds without a tool call for it. This "
    "counts as a failed attempt.",
)
@option_with_default(
    "--max-held",
    "max_held",
    type=click.IntRange(1, 100),
    default=10,
    help="Maximum number of events that the model can hold at once.",
)
@click.option(
    "--consumer",
    help="Name that identifies this process as the holder of the leases. Default: a generated name "
    "that is reused after a restart.",
)
def mcp(
    connection: Connection, projects: tuple[str, ...], consumer: str | None, **limits: Any
) -> None:
    """Run an MCP server for Claude Code, Codex and other clients.

    The client starts this command and communicates with it over stdio. The client's model can then
    use these tools: wait, claim, held, renew, ack, release, reject, turn, publish, receipt,
    memory_get, memory_list, memory_put, memory_delete and read_more. If the client exits, or if it
    kills this process, all claimed events are released immediately. These releases do not count as
    failed attempts.

    This command needs the mcp extra. In a clone of the repository, run
    `pip install './sdk/python[mcp]'`.
    """
    parent_pid = os.getppid()
    logging.basicConfig(stream=sys.stderr, level=logging.WARNING, format="%(asctime)s %(message)s")
    try:
        from restante_agent.mcp import leases, server  # noqa: PLC0415 - needs an optional extra
    except ModuleNotFoundError as error:
        raise ConfigurationError(
            "This command needs the mcp extra. In a clone of the repository, run `pip install"
            " './sdk/python[mcp]'`."
        ) from error
    options = leases.LeaseOptions(projects or None, **limits)
    client = connection.async_client(retry=RETRY)
    directory = state_directory(client.session.base_url, client.agent_id, connection.state_dir)
    # Name the agent, so that a login made later cannot change which one the watchdog uses.
    account = replace(connection, url=client.session.base_url, client_id=client.agent_id)
    watchdog = Watchdog(account, directory, lease_seconds=options.lease_seconds)
    context = server.open_server(
        client, options, state_dir=connection.state_dir, consumer=consumer, watchdog=watchdog
    )
    anyio.run(server.serve_stdio, context, parent_pid)
