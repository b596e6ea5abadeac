"""Test that an upgrade deletes the credentials of A2A push tokens, which lose their expiry."""

from __future__ import annotations

from datetime import datetime

from sqlalchemy import insert, select

from restante.ids import new_id
from restante.models import metadata
from restante.storage.engine import make_engine
from restante_server.app_root import MIGRATIONS
from restante_server.migrate import upgrade


def test_only_push_credentials_are_deleted(empty_database_url: str) -> None:
    engine, credential = make_engine(empty_database_url), metadata.tables["restante_credential"]
    kept = {"client_secret", "public_jwk", "device"}
    upgrade(engine, MIGRATIONS, "0005")
    with engine.begin() as connection:
        for kind in (*kept, "a2a_push"):
            row = {"credential_id": new_id(), "principal_id": new_id(), "kind": kind}
            connection.execute(insert(credential).values(**row, created_at=datetime(2026, 1, 1)))
    upgrade(engine, MIGRATIONS)
    with engine.connect() as connection:
        assert set(connection.scalars(select(credential.c.kind))) == kept
    engine.dispose()
