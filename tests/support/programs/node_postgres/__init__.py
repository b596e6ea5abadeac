"""Install `pg`, the PostgreSQL driver that the Node.js example uses."""

from __future__ import annotations

from pathlib import Path

from tests.support.programs.npm import installed

NAME = "node-postgres-1"  # Increase the number when the lock file changes.


def install() -> Path:
    """Return the `node_modules` directory that contains the driver. Raises Unavailable."""
    return installed(Path(__file__).parent, NAME) / "node_modules"
