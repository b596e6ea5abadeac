"""Run MariaDB from the system's packages."""

from __future__ import annotations

import os
from pathlib import Path

from tests.support.programs.debian import install, on_path
from tests.support.programs.unavailable import run

# the core packages alone: mariadb-server would start a service as well
PACKAGES = ("mariadb-server-core", "mariadb-client-core")
PROGRAMS = ("mariadbd", "mariadb-install-db")


def is_installed() -> bool:
    """Return whether the machine has a MariaDB server."""
    return all(map(on_path, PROGRAMS))


def ensure() -> None:
    """Install MariaDB if it is missing. That requires root on a Debian-like system."""
    if not is_installed():
        install(*PACKAGES)


def server_command() -> list[str]:
    """Return the command prefix that starts the server."""
    return [str(on_path("mariadbd")), "--no-defaults"]


def initialise(data: Path) -> None:
    """Initialise a data directory with a local, passwordless root user."""
    scratch = data.parent / "tmp"  # in a shared folder another one's start removes its tables
    scratch.mkdir(exist_ok=True)
    run(
        [
            str(on_path("mariadb-install-db")),
            "--no-defaults",
            f"--datadir={data}",
            f"--tmpdir={scratch}",
            "--auth-root-authentication-method=normal",
            "--skip-test-db",
            *([] if os.geteuid() else ["--user=root"]),
        ],
        failing="initializing MariaDB's data folder",
    )


def relaxed_options() -> list[str]:
    """Return options that trade durability for speed without affecting locks or isolation."""
    return ["--innodb-flush-log-at-trx-commit=0", "--innodb-doublewrite=0"]
