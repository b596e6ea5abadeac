"""Regenerate the command tables in docs/reference/cli.md from the commands' help."""

from __future__ import annotations

import re
from collections.abc import Iterator

import click

from restante_agent.cli import main as agent_cli
from restante_server.cli import main as server_cli
from tests.support.paths import ROOT

PAGE = ROOT / "docs/reference/cli.md"
PROGRAMS = {
    "restante": (server_cli.main, server_cli.SECTIONS),
    "restante-agent": (agent_cli.main, agent_cli.SECTIONS),
}
SHARED_OPTIONS = {
    "restante": {"--tenant", "--limit", "--page-token"},
    "restante-agent": {
        "--url",
        "--client-id",
        "--client-secret-file",
        "--state-dir",
        "--proxy",
        "--ca-file",
        "--project",
    },
}
"""The page describes these once, so a row lists them only if they are required."""
_BLOCK = re.compile(
    r"(\[//\]: # \(tests/docs/cli_reference.py (\S+)\)\n).*?(?=\[//\]: # \(end\))", re.DOTALL
)


def update_tables(page: str) -> str:
    """Return the page's text with current tables."""
    return _BLOCK.sub(lambda block: f"{block[1]}{_format_tables(block[2])}\n\n", page)


def _format_tables(program: str) -> str:
    group, sections = PROGRAMS[program]
    lines = []
    for heading, names in sections.items():
        lines += ["", f"### {heading}", "", "| Command | Purpose | Options |", "|---|---|---|"]
        for name in names:
            lines += _format_rows([program, name], group.commands[name])
    return "\n".join(lines)


def _format_rows(words: list[str], command: click.Command) -> Iterator[str]:
    if isinstance(command, click.Group):
        for name, child in sorted(command.commands.items()):
            yield from _format_rows([*words, name], child)
        return
    shared = {"--json", *SHARED_OPTIONS[words[0]]}
    arguments, required, optional = [], [], []
    for parameter in command.params:
        name = next((name for name in parameter.opts if name.startswith("--")), parameter.opts[0])
        if not isinstance(parameter, click.Option):
            shown = parameter.human_readable_name
            arguments.append(shown if parameter.required or parameter.metavar else f"[{shown}]")
        elif parameter.required:
            required.append(f"**`{name}`**")
        elif not parameter.hidden and name not in shared:
            optional += [f"`{flag}`" for flag in (name, *parameter.secondary_opts)]
    usage, summary = " ".join(words + arguments), command.get_short_help_str(limit=200)
    yield f"| `{usage}` | {summary} | {', '.join(required + optional)} |"


if __name__ == "__main__":
    PAGE.write_text(update_tables(PAGE.read_text("utf-8")), "utf-8")
