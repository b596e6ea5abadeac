"""Check docs/reference/cli.md against the commands of `restante` and `restante-agent`."""

from __future__ import annotations

import re

from tests.docs.cli_reference import PAGE, update_tables
from tests.docs.command_words import PROGRAMS, walk_commands
from tests.support.paths import ROOT

COMMANDS = dict(pair for name, program in PROGRAMS.items() for pair in walk_commands(name, program))


def read_rows() -> list[tuple[str, str]]:
    """Return the command name and the options cell of each row in the page's command tables."""
    page = PAGE.read_text()
    return re.findall(
        r"^\| `(restante[a-z -]*?)(?: -- listen)?(?: [][A-Z_.]+)*` \|.*\|(.*)\|$",
        page,
        re.MULTILINE,
    )


def test_cli_page_is_current() -> None:
    page = PAGE.read_text("utf-8")
    assert page == update_tables(page), "Run `.venv/bin/python -m tests.docs.cli_reference`."


def test_listen_page_names_each_variable_of_a_command() -> None:
    source = (ROOT / "sdk/python/restante_agent/runner/listener/command_handler.py").read_text(
        "utf-8"
    )
    page = (ROOT / "docs/reference/listen.md").read_text("utf-8")
    assert set(re.findall(r"RESTANTE_\w+", source)) <= set(re.findall(r"RESTANTE_\w+", page))


def test_cli_page_lists_each_command_once() -> None:
    assert sorted(name for name, _ in read_rows()) == sorted(COMMANDS)


def test_options_on_the_cli_page_exist() -> None:
    for name, cell in read_rows():
        options = {
            option
            for parameter in COMMANDS[name].params
            for option in parameter.opts + parameter.secondary_opts
        }
        assert set(re.findall(r"`(--[a-z-]+)`", cell)) <= options, name
