"""Create the project's virtual environment: `bootstrap.py runtime|dev [--venv DIR]`.

This needs only Python 3.11. It installs the hashed lock file, and then the checkout and
`sdk/python` as editable packages. A stamp file records the inputs, so a run without changes does
nothing.
"""

from __future__ import annotations

import argparse
import fcntl
import hashlib
import importlib.util
import os
import re
import shutil
import subprocess
import sys
import sysconfig
import tempfile
import time
import tomllib
from collections.abc import Callable
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent))

from pip_wheel import NoPip, fetch_pip

ROOT = Path(__file__).resolve().parent.parent
LOCKS = {"runtime": ROOT / "requirements.lock", "dev": ROOT / "requirements-dev.lock"}
PROJECTS = (ROOT, ROOT / "sdk" / "python")
PROGRESS_SECONDS = 2
PACKAGE_PREFIXES = ("Collecting", "Processing", "Requirement already", "Ignoring")
"""pip prints one line with such a prefix for each package of the lock file."""


def fingerprint(kind: str, venv: Path) -> str:
    """Return a digest of the inputs that determine an environment of this kind."""
    digest = hashlib.sha256(f"{sys.version}\n{venv}\n".encode())
    for path in (LOCKS[kind], Path(__file__)):
        digest.update(path.read_bytes())
    for project in PROJECTS:
        metadata = tomllib.loads((project / "pyproject.toml").read_text())
        # Linter settings are left out, because they do not affect the environment.
        installed = (
            metadata["build-system"],
            metadata["project"],
            metadata.get("tool", {}).get("hatch"),
        )
        digest.update(repr(installed).encode())
    return digest.hexdigest()


def is_current(kind: str, venv: Path) -> bool:
    """Return whether the environment is up to date. `dev` includes `runtime`."""
    stamps = {kind, "dev"}
    return any(
        (venv / f"stamp-{k}").exists() and (venv / f"stamp-{k}").read_text() == fingerprint(k, venv)
        for k in stamps
    )


def run(*argv: str | Path, why: str, on_line: Callable[[str], None] | None = None) -> None:
    """Run a command and pass its lines to `on_line`. If it fails, exit with the end of its output."""
    lines = []
    with subprocess.Popen(
        argv,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        errors="replace",
    ) as process:
        for line in process.stdout or ():
            lines.append(line.rstrip())
            if on_line:
                on_line(lines[-1])
    if process.returncode:
        # pip's progress and its long list of expected hashes would hide the error.
        noise = (*PACKAGE_PREFIXES, "Downloading", "Using cached", "Expected     or")
        shown = [line for line in lines if not line.lstrip().startswith(noise)][-15:]
        if any("No matching distribution" in line for line in shown):
            shown.append("Check your network. To use a mirror of PyPI, set PIP_INDEX_URL.")
        sys.exit("\n".join([f"{why} failed (exit code {process.returncode}):", *shown]))


class PipProgress:
    """A summary of pip's output in whole lines, which suit both terminals and logs."""

    def __init__(self, lock: Path) -> None:
        self._total = len(re.findall(r"^\S+==", lock.read_text(), re.MULTILINE))
        self._count = 0
        self._next_report = 0.0

    def report(self, line: str) -> None:
        """Print the progress that a line of pip's output shows, if any."""
        if line.startswith(PACKAGE_PREFIXES):
            self._count += 1
            if time.monotonic() >= self._next_report:
                self._next_report = time.monotonic() + PROGRESS_SECONDS
                print(f"  Downloading package {self._count} of {self._total}", flush=True)
        elif line.startswith("Installing collected"):
            print("  Installing the packages", flush=True)
        elif "retrying" in line.lower():
            print(f"  {line}", flush=True)


def find_site_packages(venv: Path) -> Path:
    return Path(sysconfig.get_path("purelib", "venv", {"base": str(venv)}))


def make_venv(venv: Path) -> None:
    """Create an environment that contains only pip."""
    shutil.rmtree(venv, ignore_errors=True)
    if importlib.util.find_spec("venv") is None:
        sys.exit(
            "This Python has no venv module. On Debian or Ubuntu, run `apt install python3-venv`."
        )
    run(sys.executable, "-m", "venv", "--without-pip", venv, why="Creating the virtual environment")
    print("  Downloading pip", flush=True)
    try:
        unpack_pip(venv)
    except NoPip as error:
        if importlib.util.find_spec("ensurepip") is None:
            sys.exit(f"This Python has no ensurepip, and pip could not be downloaded: {error}")
        # pip itself knows more ways to find packages, such as a folder of wheels.
        print(f"  Using Python's own pip, because the download failed: {error}", flush=True)
        run(venv / "bin" / "python", "-m", "ensurepip", "--default-pip", why="Installing pip")


def unpack_pip(venv: Path) -> None:
    """Download the pinned pip and unpack it, which is seconds faster than letting it install itself."""
    with tempfile.TemporaryDirectory() as folder:
        shutil.unpack_archive(fetch_pip(Path(folder)), find_site_packages(venv), "zip")
    for script in (venv / "bin" / "pip", venv / "bin" / "pip3"):
        script.write_text('#!/bin/sh\nexec "$(dirname "$0")/python" -P -m pip "$@"\n')
        script.chmod(0o755)


def forget_partial_packages(venv: Path) -> None:
    """Delete the metadata of packages that pip did not finish, so that it installs them again."""
    for metadata in find_site_packages(venv).glob("*.dist-info"):
        # pip writes this file after it has unpacked the wheel.
        if not (metadata / "INSTALLER").exists() and not metadata.name.startswith("pip-"):
            shutil.rmtree(metadata)


def install(kind: str, venv: Path) -> None:
    """Install the locked packages, and then the checkout's own projects."""
    forget_partial_packages(venv)
    pip = [str(venv / "bin" / "python"), "-m", "pip", "--disable-pip-version-check", "install"]
    # Most installed modules are never imported, and Python compiles the others on first use.
    # The lock file already lists every dependency.
    pip += ["--no-compile", "--no-deps", "--progress-bar=off"]
    locked = ["--require-hashes", "-r", str(LOCKS[kind])]
    run(
        *pip, *locked, why="Installing the locked packages", on_line=PipProgress(LOCKS[kind]).report
    )
    print("  Installing Restante", flush=True)
    editable = [part for project in PROJECTS for part in ("-e", str(project))]
    # hatchling comes from the lock file, so nothing unlocked is downloaded.
    pip += ["--no-build-isolation", "--no-index"]
    run(*pip, *editable, why="Installing the checkout")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("kind", choices=sorted(LOCKS))
    parser.add_argument("--venv", type=Path, default=ROOT / ".venv")
    args = parser.parse_args()
    venv = args.venv.absolute()
    if is_current(args.kind, venv):
        return
    folder = os.open(ROOT, os.O_RDONLY)
    fcntl.flock(folder, fcntl.LOCK_EX)  # A concurrent run waits here.
    if is_current(args.kind, venv):
        return
    started = time.monotonic()
    print(f"Setting up {venv} ({args.kind}). This takes about a minute.", flush=True)
    stamp = venv / f"stamp-{args.kind}"
    # The environment is recreated if it was moved or Python has changed.
    made_for = venv / "made-for"
    identity = f"{sys.version}\n{venv}\n"
    if not made_for.exists() or made_for.read_text() != identity:
        make_venv(venv)
        made_for.write_text(identity)
    for old in venv.glob("stamp-*"):
        old.unlink()
    install(args.kind, venv)
    stamp.write_text(fingerprint(args.kind, venv))
    print(f"Done in {time.monotonic() - started:.0f} s.", flush=True)


if __name__ == "__main__":
    try:
        main()
    except KeyboardInterrupt:
        sys.exit("The setup was interrupted. Run the same command again to finish it.")
