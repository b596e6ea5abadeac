"""Setup finds a supported Python, shows its progress and errors, and recovers from an interruption."""

from __future__ import annotations

import shutil
import subprocess
import sys
import zipfile
from pathlib import Path
from unittest.mock import Mock

import bootstrap
import pytest

from tests.support.paths import ROOT

SCRIPT = ROOT / "scripts" / "bootstrap.sh"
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


def test_progress_counts_packages_and_shows_network_errors(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(bootstrap, "PROGRESS_SECONDS", 0)
    lock = tmp_path / "lock"
    lock.write_text("a==1 \\\n    --hash=sha256:0\nb==2\n")
    output = "Collecting a==1\n  Downloading a.whl\nWARNING: Retrying\nCollecting b==2"
    bootstrap.run("echo", output, why="Installing", on_line=bootstrap.PipProgress(lock).report)
    assert capsys.readouterr().out.splitlines() == [
        "  Downloading package 1 of 2",
        "  WARNING: Retrying",
        "  Downloading package 2 of 2",
    ]


def test_list_of_hashes_does_not_hide_the_error() -> None:
    output = "ERROR: DO NOT MATCH\n" + "        Expected     or 00\n" * 50
    with pytest.raises(
        SystemExit, match=r"Installing failed \(exit code 1\):\nERROR: DO NOT MATCH"
    ):
        bootstrap.run(sys.executable, "-c", f"exit({output!r})", why="Installing")


def test_environment_gets_a_pip_command(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with zipfile.ZipFile(tmp_path / "pip.whl", "w") as wheel:
        wheel.writestr("pip/__main__.py", "import sys; print(sys.prefix)")
    monkeypatch.setattr(bootstrap, "fetch_pip", lambda _: tmp_path / "pip.whl")
    venv = tmp_path / "my venv"
    bootstrap.make_venv(venv)
    assert subprocess.check_output([venv / "bin" / "pip"], text=True) == f"{venv}\n"


@pytest.mark.parametrize(("name", "value"), [("PIP_NO_INDEX", "1"), ("PIP_CERT", "/missing")])
def test_bundled_pip_is_used_if_the_download_is_impossible(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str, value: str
) -> None:
    monkeypatch.setenv(name, value)
    monkeypatch.setattr(bootstrap, "run", commands := Mock())
    monkeypatch.setattr("importlib.util.find_spec", Mock())
    bootstrap.make_venv(tmp_path / "venv")
    assert "ensurepip" in commands.call_args.args


def test_only_partly_installed_packages_are_forgotten(tmp_path: Path) -> None:
    site = bootstrap.find_site_packages(tmp_path)
    for name in ("partial", "pip", "whole"):
        (site / f"{name}-1.dist-info").mkdir(parents=True)
    (site / "whole-1.dist-info" / "INSTALLER").touch()
    bootstrap.forget_partial_packages(tmp_path)
    assert {folder.stem for folder in site.iterdir()} == {"pip-1", "whole-1"}
