"""Setup finds a supported Python when `python3` is too old or missing."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest

SCRIPT = Path(__file__).parents[2] / "scripts" / "bootstrap.sh"
OLD = '#!/bin/sh\n[ "$1" = --version ] && echo Python 3.9.2 && exit 0\nexit 1\n'
NEW = '#!/bin/sh\n[ "$1" = -c ] && exit 0\necho "$(basename "$0") ran $2"\n'


@pytest.fixture
def path(tmp_path: Path) -> Path:
    """Return a directory to use as PATH, with only the tools that the script needs."""
    for tool in ("sh", "dirname", "basename"):
        found = shutil.which(tool)
        assert found
        (tmp_path / tool).symlink_to(found)
    return tmp_path


def put(path: Path, name: str, script: str) -> None:
    (path / name).write_text(script)
    (path / name).chmod(0o755)


def run(path: Path, **variables: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        ["/bin/sh", str(SCRIPT), "runtime"],
        env={"PATH": str(path), **variables},
        capture_output=True,
        text=True,
        check=False,
    )


def test_old_python_error_names_the_required_version(path: Path) -> None:
    put(path, "python3", OLD)
    done = run(path)
    assert done.returncode == 1
    assert "needs Python 3.11 or newer, but found Python 3.9.2 on PATH" in done.stderr


def test_missing_python_is_reported(path: Path) -> None:
    done = run(path)
    assert done.returncode == 1
    assert "found no python3 on PATH" in done.stderr


def test_newer_python_is_preferred_to_old_python3(path: Path) -> None:
    put(path, "python3", OLD)
    put(path, "python3.12", NEW)
    assert run(path).stdout == "python3.12 ran runtime\n"


def test_explicit_python_is_the_only_one_tried(path: Path) -> None:
    put(path, "python3", NEW)
    put(path, "mine", OLD)
    done = run(path, PYTHON="mine")
    assert done.returncode == 1
    assert "PYTHON=mine is older or cannot be run" in done.stderr
