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
import shutil
import subprocess
import sys
import tempfile
import time
import tomllib
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parent))

from pip_wheel import NoPip, fetch_pip

ROOT = Path(__file__).resolve().parent.parent
LOCKS = {"runtime": ROOT / "requirements.lock", "dev": ROOT / "requirements-dev.lock"}
PROJECTS = (ROOT, ROOT / "sdk" / "python")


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


def run(*argv: str | Path, why: str) -> None:
    """Run a command. If it fails, exit with the end of its output."""
    done = subprocess.run(
        argv, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False
    )
    if done.returncode:
        last_lines = (done.stdout + done.stderr).strip().splitlines()[-15:]
        sys.exit("\n".join([f"{why} failed (exit code {done.returncode}):", *last_lines]))


def make_venv(venv: Path) -> None:
    """Create an empty environment with pip, which is downloaded if ensurepip is missing."""
    shutil.rmtree(venv, ignore_errors=True)
    if importlib.util.find_spec("venv") is None:
        sys.exit(
            "This Python has no venv module. On Debian or Ubuntu, run `apt install python3-venv`."
        )
    bundled = importlib.util.find_spec("ensurepip") is not None
    run(
        sys.executable,
        "-m",
        "venv",
        *(() if bundled else ("--without-pip",)),
        venv,
        why="Creating the virtual environment",
    )
    if bundled:
        return
    with tempfile.TemporaryDirectory() as folder:
        try:
            wheel = fetch_pip(Path(folder))
        except NoPip as error:
            sys.exit(f"This Python has no ensurepip, and pip could not be downloaded: {error}")
        # pip can run directly from its wheel.
        run(
            venv / "bin" / "python",
            f"{wheel}/pip",
            "install",
            "--no-index",
            "--no-deps",
            wheel,
            why="Installing pip",
        )


def install(kind: str, venv: Path) -> None:
    """Install the locked packages, and then the checkout's own projects."""
    pip = [
        str(venv / "bin" / "python"),
        "-m",
        "pip",
        "--disable-pip-version-check",
        "install",
        "-q",
    ]
    run(*pip, "--require-hashes", "-r", LOCKS[kind], why="Installing the locked packages")
    editable = [part for project in PROJECTS for part in ("-e", str(project))]
    # hatchling comes from the lock file, so nothing unlocked is downloaded.
    pip += ["--no-deps", "--no-build-isolation", "--no-index"]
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
    print(f"Setting up {venv} ({args.kind}). The first run takes a minute or two.", flush=True)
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
    main()
