"""Repeat the schema, race and upgrade tests on the older versions of MySQL that are supported."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.databases import mysql
from tests.support.paths import ROOT
from tests.support.programs.unavailable import run, skip_if_unavailable

pytestmark = pytest.mark.version_matrix(reason="repeats tests on MySQL 8.0 and 8.4")

FOLDERS = ("tests/databases/migrations", "tests/databases/races", "tests/restante/storage")


@pytest.mark.timeout(3600, func_only=True)
@pytest.mark.parametrize("version", ["8.0", "8.4"])
def test_schema_races_and_upgrades_pass(
    version: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setenv(mysql.VERSION_VARIABLE, version)
    server, *_ = skip_if_unavailable(mysql.server_command)
    assert f"Ver {version}." in run([server, "--version"], failing="reading MySQL's version")
    options = [
        "-q",
        "-n0",
        "--backends=mysql",
        "-k",
        "mysql",
        "--tb=short",
        f"--basetemp={tmp_path}",
    ]
    argv = [sys.executable, "-m", "pytest", *options, *FOLDERS]
    done = subprocess.run(argv, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert int(re.findall(r"(\d+) passed", done.stdout)[-1]) > 200
