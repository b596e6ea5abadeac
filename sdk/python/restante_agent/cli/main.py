"""The entry point of `restante-agent`. It imports a command's module only when the command is used."""

from __future__ import annotations

import gc
import sys
from collections import UserDict
from io import TextIOWrapper
from pkgutil import resolve_name
from typing import Any

import click

from restante_agent._internal.tracebacks import hide_locals
from restante_agent.cli.usage import SuggestingGroup, WakeSafeParsing, find_remedy
from restante_agent.version import __version__

COMMANDS = {
    "ack": ("leases:ack", "Acknowledge an event."),
    "agents": ("ask:agents", "List the agents that you may publish to."),
    "ask": ("ask:ask", "Ask an agent or a person, and wait for the answer."),
    "assignment": ("assignments:assignment", "Send tasks to any suitable agent."),
    "claim": ("claim:claim", "Claim events, and show how to settle them."),
    "connect": ("connect:connect", "Connect Claude Code, Codex or Gemini CLI to an inbox."),
    "github-comment": ("comment:github_comment", "Post a result on GitHub, Gitea or Forgejo."),
    "listen": ("listen:listen", "Run a command or a coding agent for each event."),
    "login": ("auth:login", "Log in as an agent on this machine, without a client secret."),
    "logout": ("auth:logout", "Revoke and delete this machine's login."),
    "mcp": ("mcp:mcp", "Give an MCP client the inbox as tools."),
    "memory": ("memory:memory", "Read and write the agent's key-value memory."),
    "outbox": ("outbox:outbox", "Publish events from your application's transactions."),
    "publish": ("events:publish", "Publish an event to one or more agents."),
    "receipt": ("ask:receipt", "Show the status and result of an event that you published."),
    "reject": ("leases:reject", "Move an event to quarantine (the dead-letter queue)."),
    "release": ("leases:release", "Return an event to the inbox to be tried again (nack)."),
    "renew": ("leases:renew", "Extend the lease on an event."),
    "room": ("rooms:room", "Broadcast messages to a group of agents."),
    "schedule": ("schedules:schedule", "Publish an event on a recurring schedule (cron)."),
    "service": ("service:service", "Run a listener as a background service."),
    "stats": ("events:stats", "Show the inbox's event counts and sequence numbers."),
    "tail": ("events:tail", "Show the newest events without claiming them."),
    "wake": ("wake:wake", "Wake a harness such as Claude Code when an event arrives."),
    "callback": ("callbacks:callback", "Have the server post this agent's events to a URL."),
    "whoami": ("auth:whoami", "Show which credentials the commands use."),
}
"""The location in this package and the summary of each command."""

SECTIONS = {
    "Common commands": ("login", "listen", "publish", "ask", "tail"),
    "Set up this machine": ("service", "connect", "whoami", "logout"),
    "Inspect": ("stats", "agents", "receipt"),
    "Send and share work": ("schedule", "assignment", "room", "memory", "outbox"),
    "Integrations": ("github-comment", "mcp", "wake", "callback"),
    "Handle events manually": ("claim", "ack", "release", "reject", "renew"),
}
"""The headings of the help, with their commands in order."""


HELP = """Work with a Restante inbox from the command line.

Set RESTANTE_URL, RESTANTE_CLIENT_ID and RESTANTE_CLIENT_SECRET, or log in with
`restante-agent login --url URL`. For the demo server, run `source instance/demo-agent.env`.

To receive your first events, run `restante-agent listen --print`.

\b
To handle events one at a time, for example as a model with a shell:
  1. Look:   restante-agent tail --open
  2. Claim:  restante-agent claim   (--held shows earlier claims again)
  3. Ask, if you need a decision. With --event, the event waits, and
     returns through `claim` with the answer:
             restante-agent ask --to NAME --event evt_…:N "May I …?"
  4. Ack:    restante-agent ack evt_…:N --result "Done."
"""
EXIT_CODES_HELP = """\b
Exit codes:
  0  Success.
  2  The usage or configuration is invalid.
  3  The server rejected the request.
  4  The lease is no longer valid (409 stale-claim).
  5  Authentication or authorization failed.
  6  The server or a proxy is unavailable or overloaded. Try again.
  7  The cursor is no longer valid (410 cursor-gone).
  8  No result arrived in time. The question is still open.
  9  The question was quarantined, cancelled, expired or unroutable.
  69 Events remain in the inbox because of an outage.
"""


class _LazyCommands(UserDict[str, Any]):
    """A mapping that imports a command when Click looks it up."""

    def __getitem__(self, name: str) -> Any:
        location, _ = self.data[name]
        return resolve_name(f"{__package__}.{location}")


class _Group(WakeSafeParsing, SuggestingGroup):
    def __call__(self, *args: Any, **options: Any) -> Any:
        """Run as the process's program."""
        # Imported objects live until exit, so the garbage collector need not scan them.
        gc.disable()
        if len(sys.argv) > 1:
            self.commands.get(sys.argv[1])  # This imports the command.
        gc.freeze()
        gc.enable()
        return self.main(*args, **options)

    def invoke(self, ctx: click.Context) -> Any:
        try:
            return super().invoke(ctx)
        except click.UsageError as error:
            if remedy := find_remedy(error, ctx.invoked_subcommand or ""):
                raise click.UsageError(f"{error.format_message()}\n{remedy}", error.ctx) from error
            raise

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        width = max(map(len, COMMANDS))
        for heading, names in SECTIONS.items():
            with formatter.section(heading):
                formatter.write_dl([(name.ljust(width), COMMANDS[name][1]) for name in names])

    @hide_locals
    def main(self, *args: Any, **options: Any) -> Any:
        # On Windows, Python would write to pipes in a legacy code page, and Click would expand
        # wildcards and environment variables inside arguments such as payloads.
        for stream in (sys.stdout, sys.stderr):
            if isinstance(stream, TextIOWrapper) and not stream.isatty():
                stream.reconfigure(encoding="utf-8", errors=stream.errors)
        return super().main(*args, **options, windows_expand_args=False)


@click.group(cls=_Group, commands=_LazyCommands(COMMANDS), help=HELP, epilog=EXIT_CODES_HELP)
@click.version_option(__version__, prog_name="restante-agent")
def main() -> None:
    """Work with a Restante inbox from the command line."""
