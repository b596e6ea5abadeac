"""Test the migration that allows the role `reviewer`."""

from __future__ import annotations

from datetime import datetime

import pytest
from sqlalchemy import select, text
from sqlalchemy.exc import DBAPIError

from restante.ids import new_id
from restante.models import metadata
from restante.storage.engine import make_engine
from restante_server.app_root import MIGRATIONS
from restante_server.migrate import upgrade
from tests.databases.migrations.old_rows import add_row


def test_existing_member_can_become_a_reviewer(empty_database_url: str) -> None:
    engine, members = make_engine(empty_database_url), metadata.tables["restante_member"]
    upgrade(engine, MIGRATIONS, "0032")
    with engine.begin() as connection:
        ids = {"tenant_id": new_id(), "created_at": datetime(2030, 1, 1)}
        add_row(connection, "tenant", name="shop", require_signatures=True, **ids)
        add_row(connection, "member", member_id=new_id(), email="a@b.c", role="operator", **ids)
    upgrade(engine, MIGRATIONS)
    with engine.begin() as connection:
        connection.execute(text("UPDATE restante_member SET role = 'reviewer'"))
        assert connection.scalars(select(members.c.role)).all() == ["reviewer"]
    with pytest.raises(DBAPIError), engine.begin() as connection:
        connection.execute(text("UPDATE restante_member SET role = 'owner'"))
    engine.dispose()
