"""Build distributions and install them into new virtual environments."""

from __future__ import annotations

import subprocess
import sys
import venv
from pathlib import Path

from testkit import unavailable


def build(project: Path, target: str, folder: Path) -> Path:
    """Build the project's `wheel` or `sdist` into an empty folder and return the file."""
    command = [sys.executable, "-m", "hatchling", "build", "-t", target, "-d", str(folder)]
    subprocess.run(command, cwd=project, check=True, capture_output=True, timeout=120)
    (built,) = folder.iterdir()
    return built


def create_environment(folder: Path) -> Path:
    """Create an empty virtual environment and return its Python."""
    venv.create(folder, with_pip=False)
    return folder / "bin" / "python"


def pip_command(python: Path, *arguments: str) -> list[str]:
    """Return the command that runs this environment's pip on the environment of `python`."""
    options = ["--disable-pip-version-check", "--quiet", "--python", str(python)]
    return [sys.executable, "-m", "pip", *options, *arguments]


def install_from_index(requirements: list[str], folder: Path) -> Path:
    """Install into a new environment without the lock, and return its bin directory.

    Raises:
        Unavailable: No package index responds.
    """
    python = create_environment(folder / "env")
    probe = ["download", "--no-deps", "--no-cache-dir", "-d", str(folder), "markupsafe"]
    unavailable.run(pip_command(python, *probe), failing="contacting the package index")
    for arguments in (["install", "--no-compile", *requirements], ["check"]):
        command = pip_command(python, *arguments)
        result = subprocess.run(command, capture_output=True, text=True, check=False)
        assert result.returncode == 0, result.stdout + result.stderr
    return python.parent
