"""The entry point of `restante-agent`."""

from __future__ import annotations

import sys
from io import TextIOWrapper
from typing import Any

import click

from restante_agent.cli.ask import agents, ask, receipt
from restante_agent.cli.assignments import assignment
from restante_agent.cli.auth import login, logout, whoami
from restante_agent.cli.connect import connect
from restante_agent.cli.events import ack, claim, publish, reject, release, renew, stats, tail
from restante_agent.cli.listen import listen
from restante_agent.cli.mcp.command import mcp
from restante_agent.cli.memory import memory
from restante_agent.cli.outbox import outbox
from restante_agent.cli.output import EXIT_CODES_HELP
from restante_agent.cli.rooms import room
from restante_agent.cli.schedules import schedule
from restante_agent.cli.service.commands import service
from restante_agent.cli.wake import WakeSafeParsing, wake
from restante_agent.cli.webhook_serve import webhook_serve
from restante_agent.cli.webhooks import webhook
from restante_agent.version import __version__


class _Group(WakeSafeParsing, click.Group):
    def main(self, *args: Any, **options: Any) -> Any:
        # On Windows, Python would write to pipes in a legacy code page, and Click would expand
        # wildcards and environment variables inside arguments such as payloads.
        for stream in (sys.stdout, sys.stderr):
            if isinstance(stream, TextIOWrapper) and not stream.isatty():
                stream.reconfigure(encoding="utf-8", errors=stream.errors)
        return super().main(*args, **options, windows_expand_args=False)


@click.group(cls=_Group, epilog=EXIT_CODES_HELP)
@click.version_option(__version__, prog_name="restante-agent")
def main() -> None:
    """Work with a Restante inbox from the command line.

    Set RESTANTE_URL, RESTANTE_CLIENT_ID and RESTANTE_CLIENT_SECRET, or log in with
    `restante-agent login --url URL`. For the demo server, run `source instance/demo-agent.env`.

    To receive your first events, run `restante-agent listen --print`.
    """


for command in (login, logout, whoami, listen, service, memory, mcp, connect, wake, webhook_serve):
    main.add_command(command)
for command in (publish, claim, ack, release, reject, renew, tail, stats):
    main.add_command(command)
for command in (agents, ask, receipt, assignment, room, schedule, webhook, outbox):
    main.add_command(command)
