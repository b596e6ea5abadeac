"""Run Flask-Migrate on a database without building the whole server."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace

from sqlalchemy import Engine

from restante.storage import migrate


def upgrade(engine: Engine, migrations: Path, target: str = "head") -> str | None:
    """Upgrade the schema and return its revision. The schema of a later release is left unchanged.

    Waits while another upgrade is running, and continues one that was interrupted.
    """
    import flask_migrate  # noqa: PLC0415 - Alembic is slow to import, and most commands never need it.

    with migration_context(engine, migrations):
        flask_migrate.upgrade(revision=target)
    return migrate.revision(engine)


@contextmanager
def migration_context(engine: Engine, migrations: Path) -> Iterator[None]:
    """Enter the context of a minimal Flask application, in which Flask-Migrate's commands work."""
    from flask import Flask  # noqa: PLC0415 - See upgrade().
    from flask_migrate import Migrate  # noqa: PLC0415 - See upgrade().

    app = Flask(__name__)
    # migrations/env.py needs only `db.engine`. Alembic's configuration parser interpolates "%".
    Migrate(app, SimpleNamespace(engine=engine), directory=str(migrations).replace("%", "%%"))
    with app.app_context():
        yield
