"""Run MySQL from conda-forge. MariaDB accepts SQL that MySQL rejects, so the tests use both.

`RESTANTE_TEST_MYSQL_VERSION` selects 8.0, 8.4 or 9, which is the default.
"""

from __future__ import annotations

import os
import shutil
from pathlib import Path

from tests.support.programs import conda, debian
from tests.support.programs.unavailable import run

VERSION_VARIABLE = "RESTANTE_TEST_MYSQL_VERSION"


def ensure() -> Path:
    """Install MySQL into the test cache if it is missing, and return its `bin` folder."""
    return conda.install(f"mysql-{os.environ.get(VERSION_VARIABLE, '9')}")


def server_command() -> list[str]:
    """Return the command prefix that starts the server."""
    return [
        str(ensure() / "mysqld"),
        "--no-defaults",
        "--loose-mysqlx=OFF",
        "--secure-file-priv=NULL",
    ]


def initialise(data: Path) -> None:
    """Copy a cached data directory, because creating one takes five seconds."""
    template = ensure().with_name("empty-data")
    with debian.download_lock("mysql-data"):
        if not template.exists():
            fresh = template.with_suffix(".new")
            shutil.rmtree(fresh, ignore_errors=True)
            fresh.mkdir()
            user = [] if os.geteuid() else ["--user=root"]
            run(
                [*server_command(), "--initialize-insecure", *user, f"--datadir={fresh}"],
                failing="initializing MySQL's data folder",
            )
            (fresh / "auto.cnf").unlink(missing_ok=True)  # Each copy gets its own server UUID.
            fresh.rename(template)
        shutil.copytree(template, data, dirs_exist_ok=True)


def relaxed_options() -> list[str]:
    """Return options that trade durability for speed without affecting locks or isolation."""
    return [
        "--innodb-flush-log-at-trx-commit=0",
        "--sync-binlog=0",
        "--innodb-doublewrite=OFF",
        "--innodb-log-writer-threads=OFF",
        "--performance-schema=OFF",
    ]
