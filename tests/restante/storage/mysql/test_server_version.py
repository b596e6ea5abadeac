"""Check that `make test-older-mysql` tests the version that it asks for."""

from __future__ import annotations

import os

import pytest

from tests.support.databases import mysql
from tests.support.programs.unavailable import run, skip_if_unavailable


@pytest.mark.slow
def test_mysql_has_the_selected_version() -> None:
    version = os.environ.get(mysql.VERSION_VARIABLE, "9")
    server, *_ = skip_if_unavailable(mysql.server_command)
    assert f"Ver {version}." in run([server, "--version"], failing="reading MySQL's version")
