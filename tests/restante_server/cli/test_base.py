"""Test what all commands share: the JSON option, error messages and tables."""

from __future__ import annotations

import json
from collections.abc import Callable
from datetime import datetime
from functools import partial
from types import SimpleNamespace
from unittest.mock import Mock

import click
import pytest
from click.testing import CliRunner, Result
from sqlalchemy.exc import DBAPIError

from restante.errors import NotFound, ValidationFailed
from restante.storage.pagination import Page
from restante_server.cli.base import command
from restante_server.cli.output import print_page, serialize_fields
from restante_server.config import SettingsError


def invoke(action: Callable[[], None], *arguments: str) -> Result:
    @command(examples=["restante example"])
    @click.option("--grant", "grants")
    def example(grants: str | None) -> None:
        action()

    return CliRunner().invoke(example, arguments, catch_exceptions=False)


@pytest.mark.parametrize(
    ("error", "message"),
    [
        (SettingsError("First.", "Second."), "First.\n       Second."),
        (ValidationFailed.at("/grants/0", "is unknown"), "--grant: is unknown"),
        (NotFound("No \x1b agent."), "No \\u001b agent."),
        (PermissionError(13, "Permission denied", "a.db"), "Cannot use a.db: Permission denied."),
        (DBAPIError(None, None, Exception("full")), "The database returned an error: full."),
    ],
)
def test_expected_error_prints_a_message_and_exits_with_1(error: Exception, message: str) -> None:
    result = invoke(Mock(side_effect=error), "--json")
    assert (result.exit_code, result.stdout) == (1, "")
    assert result.stderr.startswith(f"Error: {message}")


def test_unexpected_error_keeps_its_traceback() -> None:
    with pytest.raises(KeyError):
        invoke(Mock(side_effect=KeyError))


def test_help_ends_with_the_examples() -> None:
    assert invoke(Mock(), "--help").stdout.endswith("Example:\n    restante example\n")


def test_page_is_a_table_or_json() -> None:
    record = SimpleNamespace(tags=("a", "b"), at=datetime(2026, 3, 1), secret="hidden")
    page = Page([serialize_fields(record, "tags", "at")], "next")
    show = partial(print_page, "records", page, ["tags", "at"])
    table, as_json = invoke(show), invoke(show, "--json")
    assert table.stdout == "tags  at\na b   2026-03-01T00:00:00.000000Z\n"
    assert table.stderr.endswith("--page-token next\n")
    assert json.loads(as_json.output) == {
        "records": [{"tags": ["a", "b"], "at": "2026-03-01T00:00:00.000000Z"}],
        "next_page_token": "next",
    }


def test_empty_page_has_no_heading() -> None:
    assert invoke(partial(print_page, "records", Page([]), ["name"])).output == "No records.\n"
