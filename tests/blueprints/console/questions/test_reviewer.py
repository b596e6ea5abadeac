"""A reviewer answers the questions of the inboxes that list it, and can do nothing else."""

from __future__ import annotations

import re
from functools import partial

import pytest

from blueprints.api_common.auth import find_access
from restante.accounts.admin import AdminCaller
from restante.accounts.clients import find_client
from restante.audit.entries import SERVER
from restante.member_notifications.items import list_alert_items, list_question_items
from restante.members.accounts import change_role
from restante.models.accounts import PrincipalKind
from restante.models.members import Member, Role
from restante.permissions.roles import PermissionDenied
from restante.questions.inboxes import create_approvals_inbox
from restante.questions.listing import list_inboxes
from restante.storage.clock import database_now
from tests.blueprints.console.support.browser import Browser, make_member, signed_in
from tests.blueprints.console.support.questions import ask, reply
from tests.blueprints.console.support.resources import seed_resources
from tests.blueprints.support import asks
from tests.blueprints.support.administration import change
from tests.blueprints.support.events import try_settle
from tests.blueprints.support.side_effects import ChangeWatcher
from tests.end_to_end.browser.pages import build_url
from tests.support.world import Caller, World, unknown_id, verbs

EMAIL = "rev@example.com"
OWN_PAGES = ("account", "passkeys", "questions", "sign_in", "sudo", "layout")
"""The blueprints with a member's own account and questions."""
REDIRECTS = ("console.overview.index",)


@pytest.fixture
def member(world: World) -> Member:
    return make_member(world, role=Role.REVIEWER, email=EMAIL)


@pytest.fixture
def reviewer(world: World, member: Member) -> Browser:
    return signed_in(world, member)


@pytest.fixture
def replies(world: World, admin: Caller, member: Member) -> Caller:
    """An agent whose inbox the reviewer answers."""
    agent = world.agent("acme", "replies", verbs("main"))
    assert change(admin, agent, answered_by=[EMAIL]).status_code == 200
    return agent


@pytest.mark.timeout(200)
def test_every_route_is_refused_or_shows_nothing_of_the_tenant(
    world: World, member: Member, replies: Caller
) -> None:
    _, values = seed_resources(world, "acme", "quentin", slug="other")
    secrets = {"quentin", *(value for value in values.values() if len(value) > 20)}
    values["secret"] = "unknown"
    opened, refused, browser = set(), 0, signed_in(world, member)
    token, watch = browser.token(), ChangeWatcher(world)
    for rule in world.app.url_map.iter_rules():
        if not rule.endpoint.startswith("console."):
            continue
        access, url = find_access(world.app.view_functions[rule.endpoint]), build_url(rule, values)
        assert access is not None
        is_own = rule.endpoint.split(".")[1] in OWN_PAGES or rule.endpoint in REDIRECTS
        for method in sorted({"GET", "POST"} & set(rule.methods or ())):
            what, form = (method, rule.rule), {"csrf": token, "decision": "accept"}
            if access.session and not is_own:
                with watch.nothing_changes(what, but=frozenset({"restante_member_session"})):
                    response = browser.ask(method, url, data=form)
                assert response.status_code == 403, what
                refused += 1
            else:
                response = browser.ask(method, url, data=form)
                assert response.status_code < 500, what
                opened.add(rule.endpoint)
                if browser.cookie() is None:
                    browser = signed_in(world, member)
                    token = browser.token()
                watch = ChangeWatcher(world)
            shown = response.text + response.headers.get("Location", "")
            assert not [text for text in secrets if text in shown and text not in url], what
    assert refused > 100
    assert {"console.questions.answer", "console.consent.authorize"} <= opened


def test_question_of_another_inbox_looks_like_an_unknown_one(
    alice: Caller, approvals: Caller, replies: Caller, reviewer: Browser
) -> None:
    foreign, own = ask(alice, approvals), ask(alice, replies)
    for event_id in (foreign, unknown_id("evt")):
        assert reviewer.get(f"/questions/{event_id}").status_code == 404
        assert reply(reviewer, event_id).status_code == 404
        assert reply(reviewer, event_id, decision="wrong").status_code == 404
    assert re.findall(r'data-row="(\w+)"', reviewer.get("/questions").text) == [own]
    assert reviewer.page.one("nav", id="main-nav").text == "Questions 1 open"
    assert reply(reviewer, own).status_code == 303
    statuses = [alice.get(f"events/{event_id}").json["status"] for event_id in (foreign, own)]
    assert statuses == ["pending", "completed"]


def test_every_link_opens_and_no_page_shows_the_event(
    alice: Caller, bob: Caller, replies: Caller, reviewer: Browser
) -> None:
    event = asks.start(alice, bob, title="Private title", type="private.type")
    reply(reviewer, asks.ask(bob, event, replies))
    (event,) = bob.claim()
    question_id = asks.ask(bob, event, replies)
    pending, seen = {"/overview"}, set[str]()
    for path in ("/events/no/such/page", "/questions/none", "/events"):
        assert reviewer.get(path, headers={"Accept": "text/html"}).status_code in (403, 404)
        pending |= {link.attributes["href"] for link in reviewer.page.all("a")}
    while pending:
        seen.add(path := pending.pop())
        response = reviewer.get(path, follow_redirects=True)
        assert response.status_code == 200, path
        if not path.startswith(("/manual", "/docs", "/api/")):
            assert not re.search(f"Private title|private.type|{event['event_id']}", response.text)
            links = {link.attributes["href"].partition("#")[0] for link in reviewer.page.all("a")}
            pending |= {link for link in links if link.startswith("/")} - seen
    assert {"/account", "/questions/answered", f"/questions/{question_id}"} <= seen


def test_reviewer_lands_on_its_questions(world: World, member: Member) -> None:
    browser = Browser(world)
    browser.signs_in(member)
    browser.get("/overview")
    assert browser.answer.location == "/questions"


def test_reviewer_is_notified_of_its_questions_but_of_no_alert(
    world: World, alice: Caller, bob: Caller, replies: Caller, member: Member, reviewer: Browser
) -> None:
    try_settle(bob, asks.start(alice, bob), "reject", reason="Broken")
    ask(alice, replies)
    operator, run = make_member(world, email="other@example.com"), world.state.database.run
    assert run(lambda s: list_alert_items(s, operator))
    assert run(lambda s: list_alert_items(s, member)) == []
    items = run(lambda s: list_question_items(s, member, database_now(s)))
    assert [item.name for item in items] == ["replies"]
    assert "needs attention" not in reviewer.get("/account").text
    assert reviewer.send("/account/notifications", format="ntfy", url="").status_code == 422


def test_reviewer_cannot_become_the_caller_of_an_operation(member: Member) -> None:
    with pytest.raises(PermissionDenied):
        AdminCaller.from_member(member, SERVER, sudo=True)


def test_admin_invites_a_reviewer_and_changes_a_role(world: World) -> None:
    operator = make_member(world)
    admin = signed_in(world, role=Role.TENANT_ADMIN, email="admin@example.com")
    admin.get("/members/invite")
    admin.submit("/members/invite", email=EMAIL, role="reviewer")
    admin.get(f"/members/{operator.public_id}")
    admin.submit(f"/members/{operator.public_id}/role", role="reviewer")
    admin.get("/members")
    assert admin.page.one("tbody").text.count("Reviewer") == 2


def test_change_between_reviewer_and_operator_keeps_the_approvals_inbox(
    world: World, admin: Caller, member: Member
) -> None:
    run = world.state.database.run
    run(lambda s: create_approvals_inbox(s, world.tenants["acme"], SERVER))
    inbox = run(lambda s: find_client(s, world.tenants["acme"], PrincipalKind.AGENT, "approvals"))
    change(admin, Caller(admin.client, inbox.public_id, ""), answered_by=[EMAIL])
    for role, count in ((Role.OPERATOR, 1), (Role.TENANT_ADMIN, 1), (Role.REVIEWER, 0)):
        run(partial(change_role, account=member, role=role))
        assert len(run(lambda s: list_inboxes(s, member))) == count


def test_reviewer_is_not_told_to_restart_the_server(world: World) -> None:
    browser = signed_in(world, role=Role.REVIEWER)
    browser.get("/account")
    assert "Passkeys are not available on this server" in browser.page.text
    assert "restart" not in browser.page.text
