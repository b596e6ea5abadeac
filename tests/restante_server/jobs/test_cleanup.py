"""Test that expired identity records are deleted, and not before they expire."""

from __future__ import annotations

from datetime import timedelta
from functools import partial
from typing import Any

import pytest
from sqlalchemy import Table, func, insert, select

from restante.ids import new_id
from restante.members.accounts import create_member
from restante.models import metadata
from restante.models.auth import Credential, Login
from restante.permissions.roles import Role
from restante.storage.clock import database_now
from restante_server.jobs.cleanup import EXPIRY_COLUMNS
from tests.support.databases.per_worker import TestDatabase
from tests.support.factories import make_tenant, pass_time
from tests.support.jobs import make_job

pytestmark = pytest.mark.quick

ROWS: dict[str, dict[str, Any]] = {
    "restante_refresh_token": {"token_hash": bytes(32), "family_id": bytes(16)},
    "restante_device_authorization": {
        "device_code_hash": bytes(32),
        "user_code_hash": bytes(32),
        "client": "restante-agent",
        "interval_seconds": 5,
    },
    "restante_authorization_code": {
        "code_hash": bytes(32),
        **dict.fromkeys(("tenant_id", "principal_id", "approved_by"), bytes(16)),
        **dict.fromkeys(("client", "description", "redirect_uri", "code_challenge"), "x"),
        "audience": "mcp",
        "granted_scopes": "",
    },
    "restante_oauth_client": {
        "row_id": bytes(16),
        "is_public": True,
        **dict.fromkeys(("client_id", "name", "redirect_uris"), "x"),
    },
    "restante_used_assertion": {"principal_id": bytes(16), "jti_hash": bytes(32)},
    "restante_revoked_token": {"principal_id": bytes(16), "token_id": "j"},
    "restante_signature_nonce": {"key_id": bytes(16), "nonce_hash": bytes(32)},
    "restante_sign_in_link": {
        "link_hash": bytes(32),
        "purpose": "invite",
        "member_id": bytes(16),
    },
    "restante_used_challenge": {"challenge_hash": bytes(32)},
    "restante_form_draft": {
        "draft_id": bytes(16),
        "session_id": bytes(16),
        "action": "/scopes/apply",
        "fields": b"[]",
    },
    "restante_oidc_transaction": {
        "state_hash": bytes(32),
        "browser_hash": bytes(32),
        "nonce_hash": bytes(32),
        "verifier_encrypted": b"v",
        "return_path": "/",
    },
    "restante_member_session": {
        "session_id": bytes(16),
        "token_hash": bytes(32),
        "member_id": bytes(16),
        "method": "link",
    },
}


def count(database: TestDatabase, table: Table) -> int:
    query = select(func.count()).select_from(table)
    return int(database.run(lambda s: s.execute(query).scalar_one()))


def put(database: TestDatabase, table: Table, row: dict[str, Any]) -> None:
    now = database.run(database_now)
    instants = {
        name: now
        for name in ("created_at", "seen_at", "refreshed_at")
        if name in table.c and name not in row
    }
    for key in table.foreign_keys:
        parent_id = make_tenant(database).id
        if key.parent.name == "member_id":
            invite = partial(
                create_member, tenant_id=parent_id, email="a@example.com", role=Role.OPERATOR
            )
            parent_id = database.run(invite).id
        row = row | {key.parent.name: parent_id}
    row = row | instants | {"expires_at": now + timedelta(hours=1)}
    database.run(lambda s: s.execute(insert(table).values(row)))


@pytest.mark.parametrize("name", ROWS)
def test_expired_row_is_deleted(database: TestDatabase, name: str) -> None:
    table = metadata.tables[name]
    put(database, table, ROWS[name])
    cleanup = make_job("cleanup", database)
    pass_time(database, 3500)
    cleanup.run_once()
    assert count(database, table) == 1
    pass_time(database, days=8)
    assert cleanup.run_once()[name.removeprefix("restante_")] == 1
    assert count(database, table) == 0


def test_expired_refresh_family_deletes_only_its_own_credential(database: TestDatabase) -> None:
    now = database.run(database_now)
    family, secret = new_id(), new_id()
    rows = [
        {"credential_id": family, "principal_id": bytes(16), "kind": "device", "created_at": now},
        {
            "credential_id": secret,
            "principal_id": bytes(16),
            "kind": "client_secret",
            "created_at": now,
        },
    ]
    database.run(lambda s: s.execute(insert(Credential), rows))
    reported = {"family_id": family, "principal_id": bytes(16), "tenant_id": bytes(16)}
    put(database, Login.__table__, reported | {"client": "restante-agent", "scopes": ""})
    cleanup = make_job("cleanup", database)
    cleanup.run_once()
    assert (count(database, Login.__table__), count(database, Credential.__table__)) == (1, 2)
    pass_time(database, days=91)
    assert cleanup.run_once()["refresh_family"] == 1
    left = select(Credential.credential_id)
    assert database.run(lambda s: s.execute(left).scalars().all()) == [secret]
    assert count(database, Login.__table__) == 0


def test_every_table_with_expires_at_is_cleaned_up() -> None:
    """Event tables are exempt because timers expire their rows."""
    pruned = {column.table.name for column, _ in EXPIRY_COLUMNS}
    pruned |= {"restante_refresh_family", "restante_kept_payload"}  # Each has its own function.
    expiring = {table.name for table in metadata.sorted_tables if "expires_at" in table.c}
    assert expiring - pruned == {
        "restante_agent_inbox",
        "restante_scheduled_event",
        "restante_archived_event",
    }
