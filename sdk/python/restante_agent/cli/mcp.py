"""`restante-agent mcp`: the MCP server, over stdio."""

from __future__ import annotations

import logging
import os
import sys
from dataclasses import replace

import anyio
import click

from restante_agent.cli.connection import Connection, connected_without_json, of_projects
from restante_agent.errors import ConfigurationError
from restante_agent.mcp.watchdog import Watchdog
from restante_agent.runtime.places import state_directory
from restante_agent.wire.retry import RetryPolicy

RETRY = RetryPolicy(attempts=4, budget_seconds=10.0)
"""A harness ends calls that take long; the model is told to call again."""


@click.command("mcp")
@connected_without_json
@of_projects
@click.option(
    "--lease",
    "lease_seconds",
    type=click.IntRange(10, 43_200),
    default=120,
    show_default=True,
    help="Lease duration in seconds. Leases are renewed automatically.",
)
@click.option(
    "--idle",
    "idle_seconds",
    type=click.FloatRange(1),
    default=1800.0,
    show_default=True,
    help="Release an event as a failed attempt if no tool call uses its lease for this many seconds.",
)
@click.option(
    "--most-held",
    type=click.IntRange(1, 100),
    default=10,
    show_default=True,
    help="Maximum number of events that the model can hold at once.",
)
@click.option(
    "--consumer",
    help="Name under which this process holds its leases. Default: a generated name"
    " that is reused after a restart.",
)
def mcp(
    connection: Connection,
    /,
    *,
    projects: tuple[str, ...],
    lease_seconds: int,
    idle_seconds: float,
    most_held: int,
    consumer: str | None,
) -> None:
    """Serve the inbox to an MCP client such as Claude Code or Codex (stdio).

    The client starts this command and gives its model the tools: wait, claim, held, renew, ack,
    release, reject, turn, publish, receipt, memory_get, memory_list, memory_put, memory_delete and
    read_more. When the client exits or kills this process, its leases are released at once, and the
    attempt does not count.

    Requires the mcp extra: `pip install 'restante-agent[mcp]'`, or
    `pip install './sdk/python[mcp]'` in a clone of the repository.
    """
    parent_pid = os.getppid()
    logging.basicConfig(stream=sys.stderr, level=logging.WARNING, format="%(asctime)s %(message)s")
    try:
        from restante_agent.mcp.desk import Rules  # noqa: PLC0415 - an extra, for this command alone
        from restante_agent.mcp.server import inbox_server  # noqa: PLC0415 - likewise
        from restante_agent.mcp.stdio import serve_stdio  # noqa: PLC0415 - likewise
    except ModuleNotFoundError as error:
        raise ConfigurationError(
            "pip install 'restante-agent[mcp]', or in a clone './sdk/python[mcp]', brings what is missing"
        ) from error
    rules = Rules(projects or None, lease_seconds, idle_seconds, most_held)
    client = connection.async_client(retry=RETRY)
    folder = state_directory(client.core.base_url, client.agent_id, connection.state_dir)
    # Name the agent, so that a login made later cannot change which one the watchdog uses.
    account = replace(connection, url=client.core.base_url, client_id=client.agent_id)
    watchdog = Watchdog(account, folder, lease_seconds=lease_seconds)
    served = inbox_server(
        client, rules, state_dir=connection.state_dir, consumer=consumer, watchdog=watchdog
    )
    anyio.run(serve_stdio, served, parent_pid)
