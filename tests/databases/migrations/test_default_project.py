"""Test that an upgrade gives each client the project that its programs already use."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

from sqlalchemy import select

from restante.ids import new_id
from restante.models.accounts import Client
from restante.storage.engine import make_engine
from restante_server.app_root import MIGRATIONS
from restante_server.migrate import upgrade
from tests.databases.migrations.old_rows import add_row

DEFAULT_BY_SCOPES = {
    "agent:old:read agent:new:publish": "new",
    "agent:new:publish agent:old:publish": "old",
    "agent:new:claim": "new",
    "agent:*:read": "old",
    "tenant:events:publish": "old",
    "tenant:memory:write": "old",
    "": None,
}


def test_default_is_the_oldest_publishable_project_or_else_the_oldest_usable(
    empty_database_url: str,
) -> None:
    engine, now = make_engine(empty_database_url), datetime.now(UTC).replace(tzinfo=None)
    upgrade(engine, MIGRATIONS, "0018")
    shared = {"tenant_id": new_id(), "created_at": now}
    with engine.begin() as connection:
        add_row(connection, "tenant", name="shop", require_signatures=True, **shared)
        add_row(connection, "project", project_id=new_id(), slug="new", **shared)
        earlier = shared | {"created_at": now - timedelta(days=1)}
        add_row(connection, "project", project_id=new_id(), slug="old", **earlier)
        for scopes in DEFAULT_BY_SCOPES:
            id_ = new_id()
            add_row(
                connection, "principal", principal_id=id_, kind="service", name=scopes, **shared
            )
            for scope in scopes.split():
                add_row(connection, "granted_scope", principal_id=id_, scope=scope)
    upgrade(engine, MIGRATIONS)
    with engine.connect() as connection:
        rows = connection.execute(select(Client.name, Client.default_project))
        assert {row.name: row.default_project for row in rows} == DEFAULT_BY_SCOPES
    engine.dispose()
