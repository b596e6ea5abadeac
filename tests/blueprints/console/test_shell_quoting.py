"""Test shell quoting of names in the commands that pages show."""

from __future__ import annotations

import subprocess

import pytest

from blueprints.console.common.filters import shell_quote


@pytest.mark.parametrize(
    "name", ["acme", "O'Brien", "Alder Freight", "$(id)", "a; id", "`id`", "'\"; id #", "é ü"]
)
def test_quoted_name_is_one_shell_word(name: str) -> None:
    line = f"printf '<%s>' {shell_quote(name)}"
    result = subprocess.run(["sh", "-c", line], capture_output=True, text=True, check=True)
    assert result.stdout == f"<{name}>"


def test_control_characters_are_shown_as_escapes() -> None:
    assert shell_quote("a\nid") == "'a\\u000aid'"
