"""Test that an upgrade leaves only the delivery counts that the server can read."""

from __future__ import annotations

from sqlalchemy import insert, select

from restante.ids import new_id
from restante.models import metadata
from restante.storage.engine import make_engine
from restante_server.app_root import MIGRATIONS
from restante_server.migrate import upgrade


def test_only_over_quota_counts_are_deleted(empty_database_url: str) -> None:
    engine, counts = make_engine(empty_database_url), metadata.tables["restante_source_count"]
    upgrade(engine, MIGRATIONS, "0005")
    with engine.begin() as connection:
        for outcome in ("accepted", "over_quota"):
            connection.execute(insert(counts).values(source_id=new_id(), outcome=outcome))
    upgrade(engine, MIGRATIONS)
    with engine.connect() as connection:
        assert connection.scalars(select(counts.c.outcome)).all() == ["accepted"]
    engine.dispose()
