"""Commands explain a missing or misplaced JSON argument before they contact the server."""

from __future__ import annotations

import io

import pytest
from click.testing import CliRunner

from restante_agent.cli.main import main

SCHEDULE = ("schedule", "create", "--name", "n", "--to", "bob", "--cron")


class Terminal(io.BytesIO):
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
    for stdin, message in ((Terminal(), "Missing argument"), (io.BytesIO(), "stdin is empty")):
        result = CliRunner().invoke(main, words, stdin)
        assert result.exit_code == 2
        assert message in result.stderr


@pytest.mark.parametrize("cron", ["app.py docs app.py docs", "0 9 * * *"])
def test_unquoted_cron_expression_is_explained(cron: str) -> None:
    result = CliRunner().invoke(main, [*SCHEDULE, *cron.split(), "{}"])
    assert result.exit_code == 2
    assert "Put the expression in quotes" in result.stderr
