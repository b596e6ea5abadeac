"""`flask shell` offers what a user of Flask-SQLAlchemy expects."""

from __future__ import annotations

from pathlib import Path

from tests.support.databases.per_worker import TestDatabase
from tests.support.world import open_world


def test_shell_has_db_and_the_models(database: TestDatabase, tmp_path: Path) -> None:
    with open_world(database.url, {"instance": tmp_path}) as world, world.app.app_context():
        names = world.app.make_shell_context()
        db, tenants = names["db"], names["Tenant"]
        tenant = db.first_or_404(db.select(tenants).filter_by(name="acme"))
        tenant.max_pending = 7
        db.session.commit()
        assert db.session.scalar(db.select(db.func.max(tenants.max_pending))) == 7
