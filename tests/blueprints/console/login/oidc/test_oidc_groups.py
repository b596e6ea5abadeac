"""Test mapping the identity provider's groups to roles."""

from __future__ import annotations

import json

import pytest

from restante.audit.listing import list_entries
from restante.members.accounts import deactivate_member, get_member_by_email
from restante.models.members import Role
from tests.blueprints.console.support.oidc_visitor import Visitor, invited
from tests.blueprints.console.support.rogue_provider import (
    CLIENT_ID,
    CLIENT_SECRET,
    EMAIL,
    RogueProvider,
)
from tests.support.world import World

GROUPS = {
    "on-call": "acme:operator",
    "owners": ["acme:tenant_admin", "rival:operator"],
    "support": "acme:reviewer",
    "root": "platform_admin",
    "elsewhere": "nowhere:operator",
}


@pytest.fixture
def settings(provider: RogueProvider) -> dict[str, object]:
    return {
        "oidc_issuer": provider.issuer,
        "oidc_client_id": CLIENT_ID,
        "oidc_client_secret": CLIENT_SECRET,
        "oidc_scope": "openid email groups",
        "oidc_groups_claim": "groups",
        "oidc_groups": json.dumps(GROUPS),
    }


def role(world: World, tenant: str = "acme") -> Role:
    tenant_id = world.tenants[tenant]
    return world.state.database.run(lambda s: get_member_by_email(s, EMAIL, tenant_id)).role


def test_group_member_becomes_member_at_first_sign_in(visitor: Visitor, world: World) -> None:
    assert "scope=openid+email+groups" in visitor.leave()
    assert visitor.sign_in(groups=["on-call", "lunch"]).status_code == 303
    assert role(world) is Role.OPERATOR
    assert "acme" in visitor.get("/account").text


def test_reviewer_is_the_lowest_role(visitor: Visitor, world: World) -> None:
    assert visitor.sign_in(groups=["support", "on-call"]).status_code == 303
    assert role(world) is Role.OPERATOR
    assert visitor.sign_in(groups=["support"]).status_code == 303
    assert role(world) is Role.REVIEWER


def test_highest_of_several_roles_wins(visitor: Visitor, world: World) -> None:
    world.tenant("rival")
    back = visitor.sign_in(groups=["on-call", "owners"])
    assert back.headers["Location"] == "/sign-in/which"
    assert role(world) is Role.TENANT_ADMIN
    assert role(world, "rival") is Role.OPERATOR


def test_group_changes_apply_at_next_sign_in(
    visitor: Visitor, world: World, provider: RogueProvider
) -> None:
    visitor.sign_in(groups=["owners"])
    changed = Visitor(world, provider)
    assert changed.sign_in(groups=["on-call"]).status_code == 303
    assert role(world) is Role.OPERATOR
    assert not visitor.is_in(), "a session of the old role ends"
    out = Visitor(world, provider)
    refused = out.sign_in(groups=[])
    assert (refused.status_code, "not in a group" in refused.text) == (403, True)
    assert not changed.is_in(), "leaving all groups ends the sessions"
    tenant_id = world.tenants["acme"]
    newest = world.state.database.run(lambda s: list_entries(s, tenant_id, limit=1)).items[0]
    assert newest.action == "session.revoke"


def test_cannot_switch_to_tenant_after_leaving_its_group(
    visitor: Visitor, world: World, provider: RogueProvider
) -> None:
    world.tenant("rival")
    visitor.sign_in(groups=["owners"])
    there = world.state.database.run(
        lambda s: get_member_by_email(s, EMAIL, world.tenants["rival"])
    )
    Visitor(world, provider).sign_in(groups=["on-call"])
    visitor.sign_in(groups=["on-call"])
    visitor.get("/sign-in/which")
    assert visitor.post("/sign-in/which", member=there.public_id).status_code == 404


@pytest.mark.parametrize(
    "claims",
    [
        {"groups": None},
        {"groups": "lunch"},
        {"groups": {"on-call": True}},
        {"groups": [["on-call"], 1, None]},
        {"groups": ["ON-CALL", "on-call "]},
        {"groups": ["elsewhere"]},
        {"groups": ["on-call"], "email_verified": False},
        {"groups": ["on-call"], "email": None},
    ],
    ids=str,
)
def test_sign_in_needs_a_mapped_group_and_verified_email(
    visitor: Visitor, world: World, claims: dict[str, object]
) -> None:
    invited(world)  # Invitations are ignored when groups are configured.
    assert visitor.sign_in(**claims).status_code == 403
    assert not visitor.is_in()


def test_groups_may_come_from_userinfo_or_be_a_string(
    visitor: Visitor, provider: RogueProvider, world: World
) -> None:
    assert visitor.sign_in(userinfo={"groups": ["on-call"]}).status_code == 303
    assert Visitor(world, provider).sign_in(groups="on-call").status_code == 303


def test_groups_do_not_override_disabling_or_subject_binding(
    visitor: Visitor, world: World, provider: RogueProvider
) -> None:
    visitor.sign_in(groups=["on-call"])
    thief = Visitor(world, provider).sign_in(sub="another", groups=["on-call"])
    assert (thief.status_code, "another account" in thief.text) == (403, True)
    who = world.state.database.run(lambda s: get_member_by_email(s, EMAIL))
    world.state.database.run(lambda s: deactivate_member(s, who.tenant_id, who.id))
    assert visitor.sign_in(groups=["on-call"]).status_code == 403


def test_existing_member_is_not_duplicated(visitor: Visitor, world: World) -> None:
    who = invited(world)
    assert visitor.sign_in(groups=["on-call"]).status_code == 303
    assert world.state.database.run(lambda s: get_member_by_email(s, EMAIL)).id == who.id
    entries = world.state.database.run(lambda s: list_entries(s, who.tenant_id, limit=20)).items
    assert {"member.bind", "session.begin"} <= {entry.action for entry in entries}


def test_platform_admin_has_no_tenant(visitor: Visitor, world: World) -> None:
    assert visitor.sign_in(groups=["root"]).status_code == 303
    assert "<bdi>Platform</bdi> ·" in visitor.get("/account").text


def test_reauthentication_applies_the_current_groups(visitor: Visitor) -> None:
    for groups, status in ((["owners"], 303), (["on-call"], 400), (["root"], 400), ([], 403)):
        visitor.sign_in(groups=["owners"])
        visitor.get("/sign-in/again")
        url = visitor.onward(visitor.post("/sign-in/again/oidc"))
        assert visitor.come_back(visitor.provider.approve(url, groups=groups)).status_code == status
        assert visitor.is_in() == (status == 303)


def test_groups_do_not_admit_a_disabled_invitee(visitor: Visitor, world: World) -> None:
    member = invited(world)
    world.state.database.run(lambda s: deactivate_member(s, member.tenant_id, member.id))
    assert visitor.sign_in(groups=["on-call"]).status_code == 403
    assert world.state.database.run(lambda s: get_member_by_email(s, EMAIL)).oidc_hash is None
