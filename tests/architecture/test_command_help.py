"""Test the help and the usage errors of `restante` and `restante-agent`."""

from __future__ import annotations

import re
from collections.abc import Iterator

import click
import pytest
from click.testing import CliRunner, Result

from restante_agent.cli.listen import listen
from restante_agent.cli.main import main as agent_main
from restante_server.cli.main import main as server_main

PROGRAMS = {"restante": server_main, "restante-agent": agent_main}
HELP_WIDTH = 78
"""Click leaves two columns of an 80-column terminal empty."""


def run(line: str) -> Result:
    program, *words = line.split()
    return CliRunner().invoke(
        PROGRAMS[program], words, prog_name=program, terminal_width=HELP_WIDTH
    )


def walk_groups(path: str, command: click.Command) -> Iterator[tuple[str, click.Group]]:
    if isinstance(command, click.Group):
        yield path, command
        for name, child in command.commands.items():
            yield from walk_groups(f"{path} {name}", child)


@pytest.mark.parametrize("program", PROGRAMS)
def test_each_command_has_a_whole_summary_on_one_line(program: str) -> None:
    cut_off = []
    for path, group in walk_groups(program, PROGRAMS[program]):
        shown = run(f"{path} --help").output
        for command in group.commands.values():
            (row,) = re.findall(rf"^  {command.name}  .*(?:\n   .*)*", shown, re.MULTILINE)
            if row.endswith("...") or len(row) > HELP_WIDTH:
                cut_off.append(path + row)
    assert not cut_off, "\n".join(cut_off)


@pytest.mark.parametrize(
    ("line", "start"),
    [
        ("restante", "Run the server:\n  init "),
        ("restante-agent", "Common commands:\n  login "),
        ("restante-agent listen", "Handler (choose one):\n  --exec "),
    ],
)
def test_help_starts_with_the_common_entries(line: str, start: str) -> None:
    sections = re.findall(r"^(?!Options)\w.*:\n.*", run(f"{line} --help").output, re.MULTILINE)
    assert sections[0].startswith(start)


def test_listen_help_shows_each_option_once() -> None:
    options = run("restante-agent listen --help").output.partition("(choose one):")[2]
    shown = re.findall(r"^  (-[\w-]+)", options, re.MULTILINE)
    expected = {option.opts[0] for option in listen.params} - {"--check"} | {"--help"}
    assert sorted(shown) == sorted(expected)


@pytest.mark.parametrize(
    ("line", "suggestions"),
    [
        ("restante agent pause", ["disable"]),
        ("restante agent resume", ["enable"]),
        ("restante tenant pause", ["suspend"]),
        ("restante tenant unsuspend", []),
        ("restante agent rename", []),
        ("restante agent remote", []),
        ("restante db restart", []),
        ("restante agent lists", ["list"]),
        ("restante agent delete", ["remove"]),
        ("restante quarantine retry", ["redrive"]),
        ("restante server", ["serve"]),
        ("restante operator", ["member"]),
        ("restante-agent nack", ["release"]),
        ("restante-agent send", ["publish"]),
        ("restante-agent services", ["service"]),
        ("restante-agent service resume", []),
        ("restante-agent service uninstall", ["remove"]),
        ("restante-agent schedule unpause", []),
        ("restante-agent room remote", []),
        ("restante-agent memory list", ["ls"]),
    ],
)
def test_suggestion_never_guesses_a_harmful_command(line: str, suggestions: list[str]) -> None:
    result = run(line)
    assert result.exit_code == 2
    assert re.findall(r"'(.+?)'", result.stderr.partition("Did you mean")[2]) == suggestions


@pytest.mark.parametrize(
    ("line", "remedy"),
    [
        ("restante listen", "`restante-agent listen`"),
        ("restante agent rename", "The commands are create, disable,"),
        ("restante agent create --scope x", "--grant"),
        ("restante-agent serve", "`restante serve`"),
        ("restante-agent service create", "`restante service create`"),
        ("restante-agent cancel", "`restante event cancel`"),
        ("restante-agent --url x tail", "after the command"),
        ("restante-agent login https://inbox.example", "login --url"),
        ("restante-agent listen --exec python agent.py", "in quotes"),
        ("restante-agent ask bob hello", "ask --to NAME"),
        ("restante-agent publish --payload {}", "publish --to NAME"),
        ("restante-agent publish --delay 5m", "number of seconds"),
        ("restante-agent listen --timeout 5m", "number of seconds"),
        ("restante-agent ack evt_1", "that `claim` printed"),
        ("restante-agent ack 1 --generation 1", "evt_…"),
    ],
)
def test_usage_error_names_the_remedy(line: str, remedy: str) -> None:
    result = run(line)
    assert result.exit_code == 2
    assert remedy in result.stderr
