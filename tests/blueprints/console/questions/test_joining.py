"""An invited reviewer gets question inboxes, and advice on signing in that needs no shell."""

from __future__ import annotations

from datetime import timedelta

import pytest

from restante.members.accounts import find_member_by_email
from restante.models.members import Member, Role
from tests.blueprints.console.support.browser import (
    Browser,
    make_admin_with_stored_email,
    make_member,
    reauthenticate,
    signed_in,
)
from tests.blueprints.console.support.questions import ask
from tests.end_to_end.browser.passkeys import age_sessions
from tests.support.world import Caller, World, verbs

EMAIL = "rev@example.com"


@pytest.fixture
def owner(world: World) -> Member:
    return make_member(world, role=Role.TENANT_ADMIN, email="admin@example.com")


@pytest.fixture
def inviter(world: World, owner: Member, approvals: Caller) -> Browser:
    browser = signed_in(world, owner)
    browser.get("/members/invite")
    return browser


def find_member(world: World, email: str = EMAIL) -> Member | None:
    return world.state.database.run(lambda s: find_member_by_email(s, email, world.tenants["acme"]))


def test_invitation_adds_the_member_to_the_selected_inboxes(
    world: World, owner: Member, alice: Caller, approvals: Caller, person: Browser, inviter: Browser
) -> None:
    (box,) = inviter.page.all("input", name="inbox")
    age_sessions(world.state.database, timedelta(minutes=11))
    inviter.submit("/members/invite", email=EMAIL, role="reviewer", inbox=box.attributes["value"])
    assert "Question inboxes approvals" in inviter.page.text
    reauthenticate(inviter, owner)
    assert "answers no question inbox" not in inviter.follow().text
    question_id = ask(alice, approvals)
    for browser in (signed_in(world, find_member(world)), person):
        assert question_id in browser.get("/questions").text


def test_invitation_cannot_take_over_an_agents_inbox(world: World, inviter: Browser) -> None:
    world.agent("acme", "worker", verbs("main"))
    for name in ("worker", "unknown"):
        form = {"email": EMAIL, "role": "reviewer", "inbox": ["approvals", name]}
        assert inviter.send("/members/invite", **form).status_code == 422
        assert "checked" in inviter.page.one("input", name="inbox").attributes
        assert find_member(world) is None


def test_pages_of_a_reviewer_without_an_inbox_lead_to_the_inboxes(
    world: World, approvals: Caller, inviter: Browser
) -> None:
    link = f'href="/inboxes/{approvals.id}/settings#answerers"'
    assert link in inviter.submit("/members/invite", email=EMAIL, role="reviewer").text
    assert link in inviter.get(f"/members/{find_member(world).public_id}").text


def test_invitation_refuses_what_was_copied_with_an_address(inviter: Browser) -> None:
    for email in (
        *(
            "<ada@example.com>",
            "Ada<ada@example.com>",
            "mailto:ada@example.com",
            "(ada@example.com)",
        ),
        *("ada@example.com,", "ada@example.com;", "ada@example.com.", "'ada@example.com'"),
    ):
        assert inviter.send("/members/invite", email=email).status_code == 422, email
    for email in ("o'neil+x@mail-1.example.com", "root@localhost", "jörg@bücher.example"):
        inviter.get("/members/invite")
        assert inviter.send("/members/invite", email=email).status_code == 303, email


def test_member_whose_stored_address_is_no_longer_valid_is_still_found(world: World) -> None:
    member = make_admin_with_stored_email(world, "acme", "<ada@example.com>")
    assert find_member(world, "<Ada@example.com>").id == member.id


@pytest.mark.parametrize(
    "settings", [{"public_url": f"http://{host}:8000"} for host in ("127.0.0.1", "localhost")]
)
def test_link_to_a_question_leads_to_advice_that_needs_no_shell(world: World) -> None:
    browser = Browser(world)
    browser.get("/questions")
    browser.follow()
    assert "ask a tenant admin to create a recovery link" in browser.page.text
    folded = [
        details.text
        for details in browser.page.all("details")
        if "open" not in details.attributes and "recovery link" not in details.text
    ]
    assert all(any(pre.text in text for text in folded) for pre in browser.page.all("pre"))


def test_reviewer_is_not_told_to_confirm_with_a_command(world: World) -> None:
    browser = signed_in(world, role=Role.REVIEWER)
    age_sessions(world.state.database, timedelta(minutes=11))
    browser.get("/sign-in/again")
    assert "Ask a tenant admin for a recovery link" in browser.page.text
    assert not browser.page.all("pre")
