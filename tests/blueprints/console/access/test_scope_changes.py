"""Test applying scope changes in the console."""

from __future__ import annotations

import pytest

from restante.accounts.admin import AdminCaller
from restante.accounts.grants import replace_grants
from restante.audit.entries import IN_PROCESS
from restante.models.members import Role
from tests.blueprints.console.support.browser import (
    actions,
    add_colleague,
    audit_entries,
    signed_in,
)
from tests.blueprints.console.support.members import APPLY, PREVIEW, ScopeSetup
from tests.support.world import Caller, unknown_id


def test_applied_changes_take_effect_and_are_audited(setup: ScopeSetup, bob: Caller) -> None:
    assert "agent:main:claim" in setup.held()
    response = setup.sends(APPLY, "-agent:main:claim", "+agent:other:read")
    assert response.location == f"/inboxes/{setup.agent.id}/grants"
    assert setup.held() == ["agent:main:publish", "agent:main:read", "agent:other:read"]
    bob.publish(setup.agent)
    assert setup.agent.post("A/inbox/claim", {}).status_code == 403
    actual = [
        entry.reason
        for entry in audit_entries(setup.world)
        if (entry.action, entry.target) == ("grant.assign", setup.agent.id)
    ]
    assert actual[1:] == [
        "removed: agent:main:claim; added: agent:other:read; reason: drafting moves"
    ]
    setup.admin.get(response.location)
    assert "Changes applied." in setup.admin.page.text
    setup.admin.get("/scopes/history")
    newest = setup.admin.page.one("ol", **{"class": "panel decisions"}).all("li")[0].text
    for expected in (
        "laptop · changed by ops@example.com",
        "Removed in main: claim",
        "Added in other: read",
        "drafting moves",
    ):
        assert expected in newest, expected
    actual = [
        item.text for item in setup.admin.page.one("ol", **{"class": "panel decisions"}).all("p")
    ]
    assert "Added in main: read, claim, publish" in actual  # The initial grants.
    assert "Added: tenant:agents:read" in actual  # A service's grant.
    assert setup.admin.page.all("a", href=f"/services/{setup.admin_service.id}")


@pytest.mark.parametrize("padding", [0, 450], ids=["one entry", "two entries"])
def test_reason_cannot_add_a_scope_to_the_history(setup: ScopeSetup, padding: int) -> None:
    audit_reason = "x" * padding + "; added: agent:other:read"
    setup.sends(APPLY, "-agent:main:claim", audit_reason=audit_reason)
    setup.admin.get("/scopes/history")
    assert "Removed in main: claim" in setup.admin.page.text
    assert "Added in other" not in setup.admin.page.text


def test_changes_made_since_the_preview_are_kept(setup: ScopeSetup) -> None:
    who = AdminCaller(setup.world.tenants["acme"], IN_PROCESS, role=Role.TENANT_ADMIN, sudo=True)
    setup.world.state.database.run(
        lambda s: replace_grants(s, who, setup.agent.id, ["agent:main:read"])
    )
    response = setup.sends(APPLY, "-agent:main:claim", "+agent:other:read")
    assert response.status_code == 303
    assert setup.held() == ["agent:main:read", "agent:other:read"]


def test_repeated_submission_is_not_a_conflict(setup: ScopeSetup) -> None:
    change = "+agent:other:read"
    assert [setup.sends(APPLY, change).status_code for _ in range(2)] == [303, 303]


@pytest.mark.parametrize("audit_reason", ["", "  ", "x" * 481])
def test_changes_without_valid_reason_return_422(setup: ScopeSetup, audit_reason: str) -> None:
    add_colleague(setup.world)
    response = setup.sends(APPLY, "-agent:main:claim", audit_reason=audit_reason)
    assert response.status_code == 422
    assert "Enter a reason" in setup.admin.page.text
    assert "agent:main:claim" in setup.held()


@pytest.mark.parametrize("scope", ["tenant:audit:read", "agent:nowhere:read"])
def test_scope_that_cannot_be_granted_applies_nothing(setup: ScopeSetup, scope: str) -> None:
    before = setup.held()
    assert setup.sends(APPLY, f"+{scope}", "-agent:main:claim").status_code == 422
    assert setup.held() == before


def test_malformed_and_duplicate_changes_are_ignored(setup: ScopeSetup) -> None:
    setup.sends(PREVIEW, "+", "+x", "+agent:main:everything", "+agent:main:read")
    assert setup.admin.heading == "No changes"
    setup.sends(PREVIEW, *["+agent:other:read"] * 5)
    assert setup.admin.heading == "1 change, not applied yet"


def test_only_adding_scopes_requires_recent_authentication(setup: ScopeSetup) -> None:
    before = setup.held()
    setup.world.pass_time(601)
    setup.admin.get(f"/inboxes/{setup.agent.id}/grants")
    assert setup.admin.page.all("form", action=PREVIEW)
    removal, addition = (
        "-agent:main:claim",
        "+agent:other:claim",
    )
    assert setup.sends(PREVIEW, removal, addition).status_code == 200
    assert setup.sends(APPLY, removal, addition).headers["Location"].startswith("/sign-in/again")
    assert setup.held() == before
    assert setup.sends(APPLY, removal).location.endswith("/grants")
    assert "agent:main:claim" not in setup.held()


def test_member_can_view_but_not_change_scopes(setup: ScopeSetup) -> None:
    other = signed_in(setup.world, email="o@example.com")
    other.get("/scopes")
    assert "read, claim, publish" in other.page.text
    other.get(f"/inboxes/{setup.agent.id}/grants")
    assert "Only a tenant admin can change scopes." in other.page.text
    assert all("disabled" in box.attributes for box in other.page.all("input", name="grant"))
    form = {
        "csrf": other.token(),
        "client": setup.agent.id,
        "previous_grant": "agent:main:claim",
        "audit_reason": "x",
    }
    for path in (PREVIEW, APPLY):
        assert other.post(path, form).status_code == 403
    assert "agent:main:claim" in setup.held()


def test_agents_of_other_tenants_return_404(setup: ScopeSetup) -> None:
    setup.world.tenant("rival", "main")
    rival = signed_in(setup.world, tenant="rival", email="r@example.com", role=Role.TENANT_ADMIN)
    before = actions(setup.world)
    for agent in (setup.agent.id, unknown_id("agt")):
        assert rival.get(f"/inboxes/{agent}/grants").status_code == 404
        for path in (PREVIEW, APPLY):
            form = {
                "csrf": rival.token(),
                "client": agent,
                "previous_grant": "agent:main:claim",
                "audit_reason": "x",
            }
            assert rival.post(path, form).status_code == 404, path
    rival.get("/scopes")
    assert "laptop" not in rival.page.text
    rival.get(f"/scopes/history?agent={setup.agent.id}")
    assert "laptop" not in rival.page.text
    assert "No scope changes yet" in rival.page.text
    assert actions(setup.world) == before
    assert "agent:main:claim" in setup.held()
