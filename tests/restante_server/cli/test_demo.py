"""Tests for the credentials and grants of the demo's agent."""

from __future__ import annotations

from pathlib import Path

import pytest

from restante.accounts.admin import AdminCaller
from restante.accounts.grants import read_grants, replace_grants
from restante.accounts.tenants import get_tenant
from restante.audit.entries import IN_PROCESS
from restante.models.members import Role
from restante.storage.transaction import Database
from restante_server.cli import demo

URL = "http://127.0.0.1:8000"
SCOPE = "agent:demo:callback"


@pytest.mark.parametrize("was_revoked", [False, True])
def test_older_demo_gets_a_secret_and_the_scope_unless_it_was_revoked(
    database: Database, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, *, was_revoked: bool
) -> None:
    old_grants = [grant for grant in demo.GRANTS if grant != SCOPE]
    with monkeypatch.context() as older_version:
        older_version.setattr(demo, "GRANTS", old_grants)
        older_version.setattr(demo, "_grant_callback_scope", lambda _: None)
        demo.make_demo(database, tmp_path, URL)
    file = tmp_path / "demo-agent.env"
    file.write_text(file.read_text().partition("export RESTANTE_CALLBACK_SECRET=")[0])
    agent_id = file.read_text().partition("RESTANTE_CLIENT_ID=")[2].split()[0]
    tenant = database.run(lambda s: get_tenant(s, "demo"))
    admin = AdminCaller(tenant.id, IN_PROCESS, role=Role.TENANT_ADMIN, sudo=True)
    if was_revoked:
        database.run(lambda s: replace_grants(s, admin, agent_id, demo.GRANTS))
        database.run(lambda s: replace_grants(s, admin, agent_id, old_grants))

    demo.make_demo(database, tmp_path, URL)

    assert (SCOPE in database.run(lambda s: read_grants(s, admin, agent_id))) is not was_revoked
    upgraded = file.read_text()
    assert "RESTANTE_CALLBACK_SECRET=whsec_" in upgraded
    demo.make_demo(database, tmp_path, URL)
    assert file.read_text() == upgraded
