"""Build distributions, install them into new virtual environments and run their commands."""

from __future__ import annotations

import os
import subprocess
import sys
import venv
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

from tests.support.ports import free_port
from tests.support.processes import Process
from tests.support.programs import unavailable
from tests.support.waiting import wait_until


def build(project: Path, target: str, folder: Path) -> Path:
    """Build the project's `wheel` or `sdist` into an empty folder and return the file."""
    command = [sys.executable, "-m", "hatchling", "build", "-t", target, "-d", str(folder)]
    subprocess.run(command, cwd=project, check=True, capture_output=True, timeout=120)
    (built,) = folder.iterdir()
    return built


def find_distributions(folder: Path, suffix: str) -> list[str]:
    """Return the server's file and the Python SDK's file with this suffix, in this order."""
    found = sorted(map(str, folder.glob(f"*{suffix}")))
    assert len(found) == 2, f"Expected two {suffix} files in {folder}. Run `make dist` first."
    return found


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


def environment(folder: Path, cwd: Path, extra: Mapping[str, str] | None) -> dict[str, str]:
    return {
        "PATH": f"{folder}:{os.environ['PATH']}",
        "HOME": str(cwd),
        "RESTANTE_INSTANCE": str(cwd / "instance"),
        **(extra or {}),
    }


@contextmanager
def serving(
    folder: Path, cwd: Path, extra: Mapping[str, str] | None = None, options: Sequence[str] = ()
) -> Iterator[str]:
    """Run the installed `restante serve` in `cwd`, and yield its URL once it responds."""
    port = free_port()
    argv = [str(folder / "restante"), "serve", "--port", str(port), *options]
    server = Process(argv, log=cwd / "serve.log", env=environment(folder, cwd, extra), cwd=cwd)
    try:
        wait_until(
            lambda: "Restante is running at" in server.tail(60) or not server.is_running(),
            "the server has started or exited",
            timeout_seconds=100,
        )
        assert server.is_running(), server.tail()
        yield f"http://127.0.0.1:{port}"
    finally:
        server.kill_group()


def run(folder: Path, *words: str, cwd: Path, extra: Mapping[str, str] | None = None) -> str:
    env = environment(folder, cwd, extra)
    done = subprocess.run(
        [str(folder / words[0]), *words[1:]],
        cwd=cwd,
        env=env,
        capture_output=True,
        text=True,
        check=False,
        timeout=120,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout
