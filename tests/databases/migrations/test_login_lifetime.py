"""Test that an upgrade keeps live logins, and does not revive those that ended unused."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta

from sqlalchemy import column, insert, select, table

from restante.models.auth import Login, RefreshToken
from restante.storage.engine import make_engine
from restante_server.app_root import MIGRATIONS
from restante_server.migrate import upgrade


def test_only_live_logins_last_until_their_expiry(empty_database_url: str) -> None:
    engine, now = make_engine(empty_database_url), datetime.now(UTC).replace(tzinfo=None)
    end = now + timedelta(days=50)
    upgrade(engine, MIGRATIONS, "0001")
    with engine.begin() as connection:
        for idle_days in (29, 31):
            id_, used_at = bytes([idle_days] * 16), now - timedelta(days=idle_days)
            shared = {"family_id": id_, "created_at": used_at}
            owner = {"principal_id": id_, "tenant_id": id_, "client": "client", "scopes": ""}
            family = {"refreshed_at": used_at, "expires_at": end}
            token = {"token_hash": id_ * 2, "expires_at": used_at + timedelta(days=30)}
            tenant = {
                "tenant_id": id_,
                "name": id_.hex(),
                "require_signatures": True,
                "created_at": now,
            }
            connection.execute(insert(table("restante_tenant", *map(column, tenant))), tenant)
            connection.execute(insert(Login), {**shared, **owner, **family})
            connection.execute(insert(RefreshToken), {**shared, **token})
    upgrade(engine, MIGRATIONS)
    with engine.connect() as connection:
        for model in (Login, RefreshToken):
            live, idle = connection.scalars(select(model.expires_at).order_by(model.family_id))
            assert idle < now < live == end
    engine.dispose()
