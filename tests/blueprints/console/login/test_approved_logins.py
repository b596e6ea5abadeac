"""Who may approve a device login, and what happens to the logins when the approver loses access."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from restante.auth.oauth.device_approval import approve
from restante.auth.oauth.device_flow import DevicePollError
from restante.auth.oauth.refresh_tokens import LoginGrant
from restante.ids import Prefix, encode_id
from restante.models.members import Member, Role
from restante.permissions.roles import PermissionDenied
from tests.blueprints.console.support.browser import Browser, audit_entries, make_member, signed_in
from tests.blueprints.console.support.logins import device, poll_device
from tests.support.serving import RestanteCommand
from tests.support.world import Caller, World, open_world, verbs


@pytest.fixture
def leaver(world: World) -> Member:
    return make_member(world, role=Role.TENANT_ADMIN, email="leaver@example.com")


@pytest.fixture
def admin(world: World) -> Browser:
    return signed_in(world, role=Role.TENANT_ADMIN, email="admin@example.com")


def approved_device(world: World, approver: Member, agent: Caller) -> Any:
    started = device(world, agent.id, host="laptop")
    world.state.database.run(lambda s: approve(s, approver, user_code=started.user_code))
    return started


def log_in(world: World, approver: Member, agent: Caller) -> LoginGrant:
    login = poll_device(world, approved_device(world, approver, agent), agent.id)
    assert isinstance(login, LoginGrant)
    return login


def can_refresh(world: World, agent: Caller, login: LoginGrant) -> bool:
    form = {
        "grant_type": "refresh_token",
        "refresh_token": login.refresh_token,
        "client_id": agent.id,
    }
    return world.client.post("/oauth/token", data=form).status_code == 200


def test_operator_cannot_approve_and_is_told_who_can(world: World, alice: Caller) -> None:
    member = make_member(world)
    browser, started = signed_in(world, member), device(world, alice.id)
    form = {"csrf": browser.token(), "user_code": started.user_code, "same": "yes"}
    for response in (browser.get("/device"), browser.post("/device/approve", form)):
        assert response.status_code == 403
        assert "Ask a tenant admin" in response.text
    with pytest.raises(PermissionDenied):
        approved_device(world, member, alice)
    assert poll_device(world, started, alice.id) is DevicePollError.PENDING


def test_approval_needs_recent_authentication(world: World, admin: Browser, alice: Caller) -> None:
    csrf = admin.token()
    world.pass_time(11 * 60)
    started = device(world, alice.id)
    form = {"csrf": csrf, "user_code": started.user_code, "same": "yes"}
    assert admin.post("/device/approve", form).location.startswith("/sign-in/again")
    assert poll_device(world, started, alice.id) is DevicePollError.PENDING
    assert started.user_code in admin.get(f"/device?user_code={started.user_code}").location


@pytest.mark.parametrize(("action", "form"), [("disable", {}), ("role", {"role": "operator"})])
def test_member_page_offers_to_revoke_logins_after_access_ends(
    world: World, admin: Browser, leaver: Member, alice: Caller, action: str, form: dict[str, str]
) -> None:
    other = make_member(world, role=Role.TENANT_ADMIN, email="other@example.com")
    login, kept = log_in(world, leaver, alice), log_in(world, other, alice)
    unused = approved_device(world, leaver, alice)
    page, key = f"/members/{leaver.public_id}", encode_id(Prefix.KEY, login.family_id)
    assert admin.post(f"{page}/{action}", admin.open_form(page) | form).status_code == 303
    assert poll_device(world, unused, alice.id) is DevicePollError.DENIED
    shown = admin.get(page).text
    assert key in shown
    assert encode_id(Prefix.KEY, kept.family_id) not in shown
    assert admin.send(f"{page}/logins/revoke").status_code == 303
    assert key not in admin.get(page).text
    assert not can_refresh(world, alice, login)
    assert can_refresh(world, alice, kept)
    (entry,) = [item for item in audit_entries(world) if item.action == "credential.revoke"]
    assert (entry.target, entry.reason) == (
        alice.id,
        f"device {key}, approved by {leaver.public_id}",
    )


def test_disable_form_can_revoke_the_logins(
    world: World, admin: Browser, leaver: Member, alice: Caller
) -> None:
    login, page = log_in(world, leaver, alice), f"/members/{leaver.public_id}"
    admin.get(page)
    assert admin.page.one("input", name="revoke_logins")
    assert admin.send(f"{page}/disable", revoke_logins="yes").status_code == 303
    assert not can_refresh(world, alice, login)


def test_admin_of_another_tenant_cannot_revoke_the_logins(
    world: World, leaver: Member, alice: Caller
) -> None:
    login = log_in(world, leaver, alice)
    world.tenant("rival")
    rival = signed_in(world, tenant="rival", role=Role.TENANT_ADMIN)
    path = f"/members/{leaver.public_id}/logins/revoke"
    assert rival.post(path, {"csrf": rival.token()}).status_code == 404
    assert can_refresh(world, alice, login)


@pytest.mark.slow
def test_disable_command_lists_the_logins_and_revokes_them_on_request(
    tmp_path: Path, restante_command: Callable[[str], RestanteCommand]
) -> None:
    url = f"sqlite:///{tmp_path / 'mail.db'}"
    command = restante_command(url)
    command.upgrade()
    with open_world(url, {}) as world:
        leaver = make_member(world, role=Role.TENANT_ADMIN)
        alice = world.agent("acme", "alice", verbs("main"))
        login = log_in(world, leaver, alice)
        key = encode_id(Prefix.KEY, login.family_id)
        words = ("member", "disable", "--email", leaver.email)
        printed = command.text(*words)
        assert all(part in printed for part in (key, "alice", "laptop", "--revoke-logins"))
        (listed,) = command.json(*words)["logins"]
        assert (listed["credential_id"], listed["revoked"]) == (key, False)
        (revoked,) = command.json(*words, "--revoke-logins")["logins"]
        assert (revoked["agent_id"], revoked["revoked"]) == (alice.id, True)
        assert not can_refresh(world, alice, login)
        assert command.json(*words)["logins"] == []
