"""MariaDB of the machine's own distribution."""

from __future__ import annotations

import os
from pathlib import Path

from tests.support.debian import install, on_path
from tests.support.unavailable import run

# the core packages alone: mariadb-server would start a service as well
PACKAGES = ("mariadb-server-core", "mariadb-client-core")
PROGRAMS = ("mariadbd", "mariadb-install-db")


def is_installed() -> bool:
    """Return whether the machine has a MariaDB server."""
    return all(map(on_path, PROGRAMS))


def ensure() -> None:
    """Have MariaDB on the machine, installing it if this is root on a Debian-like system."""
    if not is_installed():
        install(*PACKAGES)


def server_command() -> list[str]:
    """The start of the server's command line."""
    return [str(on_path("mariadbd")), "--no-defaults"]


def initialise(data: Path) -> None:
    """Fill a new data folder: root without a password, from this machine alone."""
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
        failing="making MariaDB's data folder",
    )


def relaxed_options() -> list[str]:
    """Faster, and a crash of the machine may lose commits; locks and isolation are untouched."""
    return ["--innodb-flush-log-at-trx-commit=0", "--innodb-doublewrite=0"]
