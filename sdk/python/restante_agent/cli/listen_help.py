"""The sections of `listen --help`."""

from __future__ import annotations

import click

_SECTIONS = {
    "Handler (choose one)": "--exec --harness --print",
    "Common options": "--concurrency --timeout --only-if --until-empty --project --env-file",
    "Claude Code and Codex": (
        "--prompt --prompt-file --review --trust --folder --tools --max-cost --mcp-config"
        " --folder-instructions --harness-arg"
    ),
    "Results and approvals": "--on-result --confirm --approvals --approval-timeout",
    "Your commands": "--fenced --pass-credentials --delay --no-traces",
    "Connection": "--url --client-id --client-secret-file --state-dir --proxy --ca-file",
    "Tuning": "--lease --max-waiting --drain --give-up --consumer --no-stream --no-prefetch",
    "Output": "--quiet --json --help",
}


class ListenCommand(click.Command):
    """A command whose help groups the options of `listen` by purpose."""

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        rows = {
            name: row
            for option in self.get_params(ctx)
            if (row := option.get_help_record(ctx))
            for name in option.opts
        }
        for heading, names in _SECTIONS.items():
            with formatter.section(heading):
                formatter.write_dl([rows[name] for name in names.split()])
