"""The exit codes of `wake`, which also apply to usage errors before the command is imported."""

from __future__ import annotations

import re

import click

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
