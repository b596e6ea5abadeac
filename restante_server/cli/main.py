"""The `restante` command. It imports a subcommand's module only when the subcommand is used.

With `--json`, a command prints exactly one JSON object on standard output, and all other messages
on standard error.
"""

from __future__ import annotations

import logging
from collections import UserDict
from pkgutil import resolve_name
from typing import Any

import click

from restante import __version__
from restante_server.cli.usage import SuggestingGroup
from restante_server.error_reports import hide_locals

COMMANDS = {
    "agent": ("account_groups:agent", "Manage agents: clients that have an inbox."),
    "audit": ("audit:audit", "Verify the audit log."),
    "client": ("clients:client", "Manage the OAuth clients that log in to /mcp through a browser."),
    "db": ("db:db", "Upgrade, back up, restore or copy the database."),
    "doctor": ("doctor:doctor", "Check the settings and the database, and run a self-test."),
    "egress": ("egress:egress", "Check the rules for outbound requests, such as webhooks."),
    "event": ("events:event", "List, show, resend, cancel or erase events."),
    "init": ("init:init", "Set up a new server and print a sign-in link."),
    "keys": ("keys:keys", "Manage the keys that sign access tokens and webhooks."),
    "leak-test": ("leak_test:leak_test", "Test that this installation does not lose events."),
    "maintain": ("maintain:maintain", "Run background maintenance in a separate process."),
    "member": ("members:member", "Manage members: the people who sign in to the console."),
    "project": ("account_groups:project", "Manage projects, which group events and permissions."),
    "quarantine": ("quarantine:quarantine", "Triage failed events (the dead-letter queue)."),
    "secrets": ("keys:secrets", "Manage data that is encrypted with RESTANTE_SECRET_KEY."),
    "serve": ("serve:serve", "Start the HTTP server."),
    "service": ("account_groups:service", "Manage services: clients without an inbox."),
    "source": ("sources:source", "Manage webhook sources, which turn deliveries into events."),
    "tenant": ("account_groups:tenant", "Manage tenants, which are isolated from each other."),
}
"""The location in this package and the summary of each command."""

SECTIONS = {
    "Run the server": ("init", "serve", "doctor"),
    "Manage access": ("agent", "service", "member", "project", "tenant", "client"),
    "Manage events": ("source", "quarantine", "event"),
    "Maintain the server": ("db", "keys", "secrets", "audit", "egress", "maintain", "leak-test"),
}
"""The headings of the help, with their commands in order."""


EXAMPLES = """\b
Examples:
  restante serve --demo
  restante init --email you@example.com
  restante doctor
  restante agent create --help"""


class _LazyCommands(UserDict[str, Any]):
    """A mapping that imports a command when Click looks it up."""

    def __getitem__(self, name: str) -> Any:
        location, _ = self.data[name]
        return resolve_name(f"{__package__}.{location}")


class _Group(SuggestingGroup):
    @hide_locals
    def main(self, *args: Any, **options: Any) -> Any:
        return super().main(*args, **options)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        width = max(map(len, COMMANDS))
        for heading, names in SECTIONS.items():
            with formatter.section(heading):
                formatter.write_dl([(name.ljust(width), COMMANDS[name][1]) for name in names])


@click.group(cls=_Group, commands=_LazyCommands(COMMANDS), epilog=EXAMPLES)
@click.version_option(__version__, prog_name="restante")
def main() -> None:
    """Run and manage Restante, a durable inbox for AI agents that are often offline.

    Commands read their settings from RESTANTE_* environment variables. Without
    RESTANTE_DATABASE_URL, they use a SQLite file in the folder RESTANTE_INSTANCE (default:
    instance/).
    """
    logging.getLogger("alembic").setLevel(logging.WARNING)
