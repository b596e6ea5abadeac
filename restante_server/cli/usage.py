"""Suggestions for a mistyped command."""

from __future__ import annotations

from difflib import get_close_matches

import click

_SYNONYMS = (
    ("create", "add", "new", "invite"),
    ("delete", "remove", "rm"),
    ("disable", "pause", "stop", "suspend"),
    ("enable", "resume"),
    ("list", "ls"),
    ("member", "operator", "user"),
    ("redrive", "replay", "retry"),
    ("serve", "run", "start"),
    ("source", "webhook"),
    ("upgrade", "migrate"),
)
_DESTRUCTIVE = ("cancel", "delete", "discard", "erase", "remove", "restore", "revoke", "rotate")
_AGENT_COMMANDS = ("ask", "connect", "listen", "login", "outbox", "publish", "schedule", "tail")


class SuggestingGroup(click.Group):
    """A group that never suggests a destructive command because of a similar spelling."""

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        if args[0] not in self.commands and not ctx.resilient_parsing:
            ctx.fail(f"No such command {args[0]!r}. {self._suggest(args[0])}")
        return super().resolve_command(ctx, args)

    def _suggest(self, word: str) -> str:
        if word in _AGENT_COMMANDS:
            return f"Run `restante-agent {word}` instead."
        names = sorted(self.commands)
        synonyms = [name for group in _SYNONYMS if word in group for name in group if name in names]
        # The first letter must match, because a prefix can reverse the meaning, as in "unsuspend".
        safe = [name for name in names if name[0] == word[:1] and not name.startswith(_DESTRUCTIVE)]
        if matches := synonyms or get_close_matches(word, safe, cutoff=0.75):
            return f"Did you mean {matches[0]!r}?"
        return f"The commands are {', '.join(names)}."
