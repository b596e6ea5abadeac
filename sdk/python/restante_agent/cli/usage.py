"""Remedies and exit codes for mistakes on the command line.

The exit codes of `wake` are here, because they also apply before that command is imported.
"""

from __future__ import annotations

import re
from difflib import get_close_matches

import click

_SYNONYMS = (
    ("create", "add", "new", "register"),
    ("delete", "remove", "rm", "uninstall"),
    ("list", "ls"),
    ("listen", "run", "start", "receive"),
    ("publish", "send"),
    ("put", "set"),
    ("release", "nack"),
    ("tail", "events", "inbox", "logs"),
)
_DESTRUCTIVE = {"ack", "cancel", "delete", "dismiss", "logout", "reject", "remove", "rm"}
_SERVER_COMMANDS = {
    "cancel": "event cancel",
    "doctor": "doctor",
    "init": "init",
    "quarantine": "quarantine",
    "serve": "serve",
    "service create": "service create",
    "service grant": "service grant",
    "service revoke": "service revoke",
    "source": "source",
}
_EXAMPLES = {
    "ask": 'ask --to NAME "What is 2+2?"',
    "listen": 'listen --exec "python3 agent.py"',
    "login": "login --url https://inbox.example --agent NAME",
    "publish": 'publish --to NAME --type greeting "Hello again."',
}


class SuggestingGroup(click.Group):
    """A group that never suggests a destructive command because of a similar spelling."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        try:
            return super().parse_args(ctx, args)
        except click.NoSuchOption as error:
            ctx.fail(f"No such option {error.option_name!r}. Put options after the command.")

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        if args[0] not in self.commands and not ctx.resilient_parsing:
            ctx.fail(f"No such command {args[0]!r}. {self._suggest(ctx, args[0])}")
        return super().resolve_command(ctx, args)

    def _suggest(self, ctx: click.Context, word: str) -> str:
        if command := _SERVER_COMMANDS.get(f"{self.name} {word}" if ctx.parent else word):
            return f"On the server, run `restante {command}`."
        names = sorted(self.commands)
        synonyms = [name for group in _SYNONYMS if word in group for name in group if name in names]
        # The first letter must match, because a prefix can reverse the meaning, as in "unpause".
        safe = [name for name in names if name[0] == word[:1] and name not in _DESTRUCTIVE]
        if matches := synonyms or get_close_matches(word, safe, cutoff=0.75):
            return f"Did you mean {matches[0]!r}?"
        return f"The commands are {', '.join(names)}."


def find_remedy(error: click.UsageError, command: str) -> str:
    """Return advice for one of Click's own errors in a command, or an empty string."""
    example = f"Example: restante-agent {_EXAMPLES[command]}" if command in _EXAMPLES else ""
    if isinstance(error, click.BadParameter) and isinstance(option := error.param, click.Option):
        if isinstance(error, click.MissingParameter):
            return example or f"{option.opts[0]}: {option.help}"
        takes_seconds = "seconds" in f"{option.name} {option.metavar}".lower()
        if takes_seconds and "is not a valid" in error.message:
            return "Pass a number of seconds, such as 300 for five minutes."
    if "unexpected extra argument" in error.message:
        return f"Check for a missing option, and put text with spaces in quotes.\n{example}".strip()
    return example if isinstance(error, click.NoSuchOption) and not error.possibilities else ""


STOPPED, FAILED, FALLBACK = 1, 3, 4
"""Exit codes. `FALLBACK` replaces either of the others if --exit-code has the same value."""


class WakeSafeParsing(click.Command):
    """Keeps a usage error of `wake` from exiting with 2, which wakes Claude Code."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        is_wake, line = ctx.info_name == "wake" or "wake" in args, " ".join(args)
        try:
            return super().parse_args(ctx, args)
        except click.UsageError as error:
            if not is_wake:
                raise
            error.show()
            codes = map(int, re.findall(r"--exit-code[= ]+\+?(\d{1,9})", line))
            ctx.exit(FALLBACK if FAILED in codes else FAILED)
