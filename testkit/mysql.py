"""Real MySQL 9: Debian sid's packages, unpacked into a cache and never installed.

Debian stable has MariaDB only, and MariaDB takes SQL that MySQL refuses.
"""

from __future__ import annotations

import os
import shutil
from pathlib import Path

from testkit import debian
from testkit.debian import cache
from testkit.unavailable import Unavailable, run


def root() -> Path:
    """Return the directory of the unpacked packages."""
    return cache() / "mysql"


def ensure() -> None:
    """Download MySQL into the cache if it is missing."""
    debian.unpacked("mysql", "mysql-server-core", suite="sid")


def server_command() -> list[str]:
    """Return the command prefix that starts the server with its own C library."""
    loader = next(root().glob("usr/lib/*/ld-linux*.so.*"), None)
    server = next(root().glob("usr/*bin/mysqld"), None)
    if not loader or not server:
        raise Unavailable(
            f"The download in {root()} is incomplete. Delete that folder and try again."
        )
    libraries = f"{loader.parent}:{root()}/usr/lib/mysql/private"
    return [
        *(str(loader), "--library-path", libraries, str(server), "--no-defaults"),
        f"--basedir={root()}/usr",
        f"--plugin-dir={root()}/usr/lib/mysql/plugin",
        f"--lc-messages-dir={root()}/usr/share/mysql",
        f"--character-sets-dir={root()}/usr/share/mysql/charsets",
        "--mysqlx=OFF",
        "--secure-file-priv=NULL",
    ]


def initialise(data: Path) -> None:
    """Copy a cached data directory, because creating one takes five seconds."""
    template = cache() / "mysql-data"
    with debian.download_lock("mysql-data"):
        stale = template.exists() and template.stat().st_mtime < root().stat().st_mtime
        if stale or not template.exists():
            fresh = cache() / "mysql-data.new"
            for folder in (fresh, template):
                shutil.rmtree(folder, ignore_errors=True)
            fresh.mkdir()
            user = [] if os.geteuid() else ["--user=root"]
            run(
                [*server_command(), "--initialize-insecure", *user, f"--datadir={fresh}"],
                failing="initializing MySQL's data folder",
            )
            (fresh / "auto.cnf").unlink(
                missing_ok=True
            )  # the server's own identity: each copy gets another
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
