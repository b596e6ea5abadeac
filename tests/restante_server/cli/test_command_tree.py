"""Test that the CLI has the expected commands and options."""

from __future__ import annotations

import click
import pytest

from restante_server.cli.main import main

pytestmark = pytest.mark.quick

COMMANDS = {
    "init": ("--email", "--url", "--tenant"),
    "db upgrade": (),
    "db backup": (),
    "db restore": ("--key-file", "--trial", "--yes"),
    "db restored": ("--trial",),
    "db copy": ("--to",),
    "serve": ("--host", "--port", "--workers"),
    "maintain": ("--once",),
    "keys rotate": ("--emergency",),
    "secrets rotate": (),
    "secrets reset": ("--yes",),
    "audit verify": (),
    "leak-test": ("--database-url", "--seed"),
    "doctor": ("--url",),
    "tenant create": ("--unsigned-ok",),
    "project create": ("--tenant",),
    "agent create": ("--tenant", "--name", "--grant", "--capability", "--description", "--a2a"),
    "agent update": ("--tenant", "--a2a", "--capability", "--description"),
    "agent erase": ("--tenant", "--reason"),
    "event erase": ("--tenant", "--reason"),
    "event cancel": ("--tenant", "--sender", "--project", "--type", "--reason", "--dry-run"),
    "project update": ("--tenant", "--keep-payload-seconds"),
    "service create": ("--tenant", "--name", "--scope"),
    "source create": ("--tenant", "--name", "--scheme", "--recipient", "--if-missing"),
    "member invite": ("--tenant", "--email", "--role"),
}
REPEATED = {"--grant", "--capability", "--scope", "--recipient"}


def find_command(words: str) -> click.Command:
    command: click.Command = main
    for word in words.split():
        assert isinstance(command, click.Group)
        command = command.commands[word]
    return command


@pytest.mark.parametrize("words", COMMANDS)
def test_command_has_its_expected_options(words: str) -> None:
    options = {name: option for option in find_command(words).params for name in option.opts}
    assert {*COMMANDS[words], "--json"} <= options.keys()
    for name in REPEATED & {*COMMANDS[words]}:
        assert options[name].multiple, f"{name} is repeated, it takes no list"


def test_every_command_has_help_and_a_json_option() -> None:

    def leaves(command: click.Command, words: str) -> list[tuple[str, click.Command]]:
        if not isinstance(command, click.Group):
            return [(words, command)]
        return [
            leaf
            for name, child in command.commands.items()
            for leaf in leaves(child, f"{words} {name}".strip())
        ]

    for words, command in leaves(main, ""):
        assert command.help, words
        options = [option for option in command.params if isinstance(option, click.Option)]
        assert not [option.name for option in options if not option.help], words
        assert "--json" in {name for option in command.params for name in option.opts}, words


def test_every_command_that_creates_something_has_if_missing() -> None:
    for name, group in main.commands.items():
        for verb in {"create", "invite"} & getattr(group, "commands", {}).keys():
            options = [option.name for option in find_command(f"{name} {verb}").params]
            assert "if_missing" in options, f"{name} {verb}"
