"""Test inviting, disabling and changing members, and ending their sessions."""

from __future__ import annotations

import pytest

from restante.models.members import Member, Role
from tests.blueprints.console.support.browser import (
    Browser,
    actions,
    audit_entries,
    make_member,
    signed_in,
)
from tests.support.world import World, unknown_id

ACTION_PATHS = (
    "invitation",
    "role",
    "disable",
    "enable",
    "sessions/end",
    f"sessions/{unknown_id('ses')}/end",
)


@pytest.fixture
def manager(world: World) -> Member:
    return make_member(world, role=Role.TENANT_ADMIN, email="boss@example.com")


@pytest.fixture
def admin(world: World, manager: Member) -> Browser:
    return signed_in(world, manager)


def test_invitation_link_is_shown_once_and_signs_member_in(world: World, admin: Browser) -> None:
    base = world.state.settings.public_url
    admin.get("/members/invite")
    response = admin.submit("/members/invite", email="New@example.com", role="operator")
    assert response.headers["Cache-Control"] == "no-store"
    first = admin.page.one("p", id="link").text
    assert actions(world)[-2:] == [("member.invite", "done"), ("link.create", "done")]
    admin.get("/members")
    emails = [item.text for item in admin.page.all("th", scope="row")]
    assert emails == ["boss@example.com", "new@example.com"]
    path = next(a.attributes["href"] for a in admin.page.all("a") if a.text == "new@example.com")
    admin.get(path)
    assert "This member has not signed in yet." in admin.page.text
    admin.submit(f"{path}/invitation")
    second = admin.page.one("p", id="link").text
    assert first.rpartition("/")[2] not in admin.answer.text
    assert Browser(world).get(first.removeprefix(base)).status_code == 404
    new, path_in = Browser(world), second.removeprefix(base)
    new.get(path_in)
    token = new.page.one("input", name="csrf").attributes["value"]
    assert new.post(path_in, {"csrf": token}).status_code == 303
    assert admin.post(f"{path}/invitation", admin.open_form(path)).status_code == 404
    # Repeating the invitation changes nothing.
    count = len(audit_entries(world))
    form = {"csrf": admin.token(), "email": "new@example.com", "role": "tenant_admin"}
    assert admin.post("/members/invite", form).status_code == 422
    assert "already" in admin.page.one("p", id="error-email").text
    for typed in ({"email": "no address"}, {"email": "p@example.com", "role": "platform_admin"}):
        assert admin.post("/members/invite", {**form, **typed}).status_code == 422
    assert len(audit_entries(world)) == count


def test_role_change_ends_sessions_and_applies_at_next_sign_in(
    world: World, admin: Browser
) -> None:
    staff = make_member(world)
    his = signed_in(world, staff)
    path = f"/members/{staff.public_id}"
    admin.get(path)
    assert admin.send(f"{path}/role", role="tenant_admin").headers["Location"] == path
    assert audit_entries(world)[-1].reason == "role changed from operator to tenant_admin"
    assert his.get("/overview").headers["Location"].startswith("/sign-in")
    his.signs_in(staff)
    assert his.get("/settings").status_code == 200
    assert admin.post(f"{path}/role", admin.open_form(path) | {"role": "king"}).status_code == 422


def test_member_can_be_disabled_and_enabled(world: World, admin: Browser) -> None:
    staff = make_member(world)
    his = signed_in(world, staff)
    path = f"/members/{staff.public_id}"
    admin.get(path)
    assert "1 active session will end immediately" in admin.page.text
    admin.send(f"{path}/disable")
    assert actions(world)[-1] == ("member.disable", "done")
    assert his.get("/account").status_code == 303
    admin.get(path)
    assert "This member is disabled." in admin.page.text
    admin.send(f"{path}/enable")
    assert actions(world)[-1] == ("member.enable", "done")
    assert his.signs_in(staff).status_code == 303


def test_last_admin_cannot_be_disabled_or_demoted(
    world: World, admin: Browser, manager: Member
) -> None:
    make_member(world, role=Role.TENANT_ADMIN, email="invited@example.com")
    path = f"/members/{manager.public_id}"
    for act, form in (("disable", {}), ("role", {"role": "operator"})):
        response = admin.post(f"{path}/{act}", admin.open_form(path) | form)
        assert response.status_code == 409
        assert "needs at least one active admin" in admin.page.text
        entry = audit_entries(world)[-1]
        assert (entry.target, entry.outcome) == (manager.public_id, "refused")
    assert admin.get("/members").status_code == 200


def test_admin_can_end_one_or_all_sessions_of_a_member(world: World, admin: Browser) -> None:
    staff = make_member(world)
    browsers = [signed_in(world, staff) for _ in range(3)]
    path = f"/members/{staff.public_id}"

    def alive() -> int:
        return sum(item.get("/overview").status_code == 200 for item in browsers)

    admin.get(path)
    ends = [
        f.attributes.get("action", "") for f in admin.page.all("form") if "/sessions/ses_" in str(f)
    ]
    assert len(ends) == 3
    admin.send(ends[0])
    assert alive() == 2
    admin.get(path)
    admin.send(f"{path}/sessions/end")
    assert alive() == 0
    assert actions(world)[-3:] == [("session.revoke", "done")] * 3
    admin.get(path)
    assert "No active sessions." in admin.page.text


def test_members_of_other_tenants_return_404(world: World, admin: Browser) -> None:
    world.tenant("rival", "main")
    theirs = make_member(world, "rival", email="r@example.com")
    platform = make_member(world, None, role=Role.PLATFORM_ADMIN, email="p@example.com")
    form, count = {"csrf": admin.token()}, len(audit_entries(world))
    for named in (theirs.public_id, platform.public_id, unknown_id("opr"), "x"):
        assert admin.get(f"/members/{named}").status_code == 404
        for act in ACTION_PATHS:
            response = admin.post(f"/members/{named}/{act}", {**form, "role": "operator"})
            assert (response.status_code, admin.heading) == (404, "Page not found"), act
    assert len(audit_entries(world)) == count
    admin.get("/members")
    assert "r@example.com" not in admin.answer.text


def test_operator_cannot_view_or_change_members(world: World, manager: Member) -> None:
    browser = signed_in(world)
    form = {"csrf": browser.token()}
    for path in ("/members", f"/members/{manager.public_id}", "/members/invite"):
        assert browser.get(path).status_code == 403, path
    for act in ACTION_PATHS:
        response = browser.post(f"/members/{manager.public_id}/{act}", form)
        assert (response.status_code, actions(world)[-1]) == (403, ("request.refuse", "refused"))


@pytest.mark.parametrize("step", ["role", "disable"])
def test_invitation_is_shown_to_end_with_its_creators_access(
    world: World, admin: Browser, step: str
) -> None:
    creator = make_member(world, role=Role.TENANT_ADMIN, email="creator@example.com")
    inviting, creator_page = signed_in(world, creator), f"/members/{creator.public_id}"
    inviting.get("/members/invite")
    inviting.submit("/members/invite", email="new@example.com")
    invited_page = inviting.answer.request.path
    admin.get(invited_page)
    assert "The invitation link works until" in admin.page.text
    admin.get(creator_page)
    assert "new@example.com" in admin.page.find_form(f"{creator_page}/{step}").text
    admin.send(f"{creator_page}/{step}", role="operator")
    admin.get(invited_page)
    assert "no longer works, because its creator" in admin.page.text
    admin.submit(f"{invited_page}/invitation")
    world.pass_time(3 * 86_400 + 1)
    later = signed_in(world, email="later@example.com", role=Role.TENANT_ADMIN)
    later.get(invited_page)
    assert "The invitation link has expired" in later.page.text
