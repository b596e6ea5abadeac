"""The `mcp` command, which connects an MCP client's stdio to the server."""

from __future__ import annotations

import logging
from typing import Any

import anyio
import click

from restante_agent._internal.logs import log_to_stderr
from restante_agent.cli.env_file import env_file_option
from restante_agent.cli.options import (
    Connection,
    option_with_default,
    pass_connection_without_json,
    projects_option,
)
from restante_agent.mcp.stdio import ProxyOptions, serve_stdio


@click.command()
@pass_connection_without_json
@projects_option
@env_file_option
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
    help="Name that identifies this process as the holder of the leases. Default: the host's name "
    "and a suffix that is reused after a restart.",
)
def mcp(connection: Connection, **options: Any) -> None:
    """Give Claude Code, Codex and other MCP clients the inbox as tools.

    The client starts this command and communicates with it over stdio. The command forwards each
    call to the server, signs it and renews the leases of claimed events. If the client exits, or if
    it kills this process, all claimed events are released immediately. These releases do not count
    as failed attempts.
    """
    log_to_stderr(logging.WARNING)
    anyio.run(serve_stdio, connection, ProxyOptions(**options))
