"""Set up and run Flask-Migrate. It is imported on first use, because Alembic is slow to import."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import TYPE_CHECKING

from sqlalchemy import Engine

from restante.storage import migrate

if TYPE_CHECKING:
    from flask import Flask


def init_app(app: Flask, db: object, migrations: Path) -> None:
    """Register Flask-Migrate and its `flask db` commands."""
    from flask_migrate import Migrate  # noqa: PLC0415 - See the module docstring.

    # Alembic's configuration parser interpolates "%".
    Migrate(app, db, directory=str(migrations).replace("%", "%%"))


def upgrade(engine: Engine, migrations: Path, target: str = "head") -> str | None:
    """Upgrade the schema and return its revision. The schema of a later release is left unchanged.

    Waits while another upgrade is running, and continues one that was interrupted.
    """
    import flask_migrate  # noqa: PLC0415 - See the module docstring.

    with migration_context(engine, migrations):
        flask_migrate.upgrade(revision=target)
    return migrate.revision(engine)


@contextmanager
def migration_context(engine: Engine, migrations: Path) -> Iterator[None]:
    """Enter the context of a minimal Flask application, in which Flask-Migrate's commands work."""
    from flask import Flask  # noqa: PLC0415 - Most commands do not need Flask either.

    app = Flask(__name__)
    init_app(app, SimpleNamespace(engine=engine), migrations)  # env.py needs only `db.engine`.
    with app.app_context():
        yield
