"""Commands explain a missing or misplaced JSON argument before they contact the server."""

from __future__ import annotations

import io
from pathlib import Path
from typing import Any

import click
import pytest
from click.testing import CliRunner

from restante_agent.cli.main import main

SCHEDULE = ("schedule", "create", "--name", "n", "--to", "bob", "--cron")


class TerminalInput(io.BytesIO):
    def isatty(self) -> bool:
        return True


@pytest.mark.parametrize(
    "words",
    [
        (*SCHEDULE, "0 9 * * *"),
        ("publish", "--recipient", "bob"),
        ("ask", "--recipient", "bob"),
        ("memory", "put", "key"),
    ],
)
def test_missing_argument_is_explained(words: tuple[str, ...]) -> None:
    for stdin, message in ((TerminalInput(), "Missing argument"), (io.BytesIO(), "stdin is empty")):
        result = CliRunner().invoke(main, words, stdin)
        assert result.exit_code == 2
        assert message in result.stderr


@pytest.mark.parametrize("cron", ["app.py docs app.py docs", "0 9 * * *"])
def test_unquoted_cron_expression_is_explained(cron: str) -> None:
    result = CliRunner().invoke(main, [*SCHEDULE, *cron.split(), "{}"])
    assert result.exit_code == 2
    assert "Put the expression in quotes" in result.stderr


@pytest.mark.parametrize("text", ["What is 2+2?", "2+2", '"Dune" is by whom?', "Infinity → {x}"])
@pytest.mark.parametrize(
    "words",
    [
        ("ask", "--to", "bob"),
        ("publish", "--to", "bob"),
        ("assignment", "create"),
        (*SCHEDULE, "0 9 * * *"),
        ("schedule", "update", "n"),
    ],
)
def test_plain_text_becomes_a_payload(words: tuple[str, ...], text: str) -> None:
    assert parse(*words, text)["payload"] == {"text": text}


def test_room_post_keeps_plain_text_as_a_string() -> None:
    assert parse("room", "post", "room_1", "It works.")["content"] == "It works."


def test_file_can_have_plain_text_unless_it_is_a_json_file(tmp_path: Path) -> None:
    for name in ("note.txt", "note.json"):
        (tmp_path / name).write_text("Hello\n")
    assert parse("ask", f"@{tmp_path}/note.txt")["payload"] == {"text": "Hello"}
    with pytest.raises(click.BadParameter, match="not valid JSON"):
        parse("ask", f"@{tmp_path}/note.json")


@pytest.mark.parametrize(
    "text", ['{"a": 1', " {a: 1}", "'{a: 1}'", '"a": 1}', "[1,", "[1]", "null", "", '"{"a": 1}"']
)
def test_broken_json_is_not_sent_as_text(text: str) -> None:
    with pytest.raises(click.BadParameter, match="Pass an object"):
        parse("ask", text)


def test_file_name_is_not_sent_as_text() -> None:
    with pytest.raises(click.BadParameter, match=r"@event\.json"):
        parse("ask", "event.json")


def parse(*words: str) -> dict[str, Any]:
    """Return the arguments that a command would be called with."""
    command: click.Command = main
    while isinstance(command, click.Group):
        command, words = command.commands[words[0]], words[1:]
    return command.make_context(command.name, list(words)).params
