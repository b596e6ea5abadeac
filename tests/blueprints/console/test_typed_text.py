"""Test that what a member typed is kept, and is shown as they typed it."""

from __future__ import annotations

from restante.context import SessionTimeouts
from restante.models.members import Role
from tests.blueprints.console.support.browser import (
    Browser,
    add_colleague,
    make_member,
    signed_in,
)
from tests.blueprints.console.support.callbacks import make_callback_setup
from tests.blueprints.console.support.questions import ask
from tests.blueprints.support.administration import administrator, change, run_bulk_jobs
from tests.blueprints.support.events import quarantine_events
from tests.support.world import Caller, World, verbs

IDLE_SECONDS = SessionTimeouts().idle.total_seconds() + 1


def test_amendment_without_a_reason_can_be_submitted_again(
    world: World, admin: Browser, alice: Caller, bob: Caller
) -> None:
    add_colleague(world)
    (event_id,) = quarantine_events(alice, bob, "x")
    path = f"/events/{event_id}/amend"
    admin.post(path, {"csrf": admin.token(), "step": "check", "payload": '{"n": 2}'})
    assert admin.send(path, step="go").status_code == 422
    assert "Amend and redrive" in admin.page.buttons()
    assert admin.page.one("textarea", name="audit_reason").attributes["aria-invalid"] == "true"


def test_refused_notification_url_stays_in_its_field(admin: Browser) -> None:
    typed = {"url": "htps://ntfy.example.com/topic", "token": "tk_123"}
    admin.get("/account")
    assert admin.send("/account/notifications", format="ntfy", **typed).status_code == 422
    assert admin.page.form("/account/notifications")["url"] == typed["url"]
    assert "The token was not saved" in admin.page.text


def test_edited_proposal_returns_with_its_question(world: World, alice: Caller) -> None:
    member = make_member(world)
    browser, inbox = signed_in(world, member), world.agent("acme", "approvals", verbs("main"))
    change(administrator(world, "acme"), inbox, answered_by=[member.email])
    payload = {"text": "Refund this order?", "proposal": {"amount": 5, "payee": "al"}}
    path = f"/questions/{ask(alice, inbox, payload)}"
    browser.get(path)
    world.pass_time(IDLE_SECONDS)
    browser.send(path, decision="edit", **{"field-0": "7", "field-1": "bob"})
    browser.follow()
    browser.signs_in(member)
    browser.follow()
    assert "Refund this order?" in browser.page.text
    assert "Your answer has not been sent yet" in browser.page.text
    assert {"amount", "payee"} <= {label.text for label in browser.page.all("label")}
    assert {"field-0": "7", "field-1": "bob"}.items() <= browser.page.form(path).items()
    resumed = browser.answer.request.path
    browser.send(path, decision="edit")
    assert browser.get(resumed).location == path


def test_member_learns_that_an_interrupted_form_was_not_saved(world: World) -> None:
    member = make_member(world)
    browser = signed_in(world, member)
    browser.get("/account")
    world.pass_time(IDLE_SECONDS)
    browser.send("/account/notifications", url="https://ntfy.example.com/topic")
    browser.follow()
    assert "Your form was not submitted" in browser.page.text


def test_reason_of_two_lines_is_shown_as_two_lines(world: World) -> None:
    setup = make_callback_setup(world)
    callback_id = setup.approve_new()
    setup.does(callback_id, "suspend", "line one\r\nline two")
    for path in (f"/callbacks/{callback_id}", "/audit"):
        setup.admin.get(path)
        assert "line one line two" in setup.admin.page.text
        assert "\\u000" not in setup.admin.page.text


def test_confirmation_shows_a_list_as_lines(world: World) -> None:
    browser = signed_in(world, role=Role.TENANT_ADMIN)
    world.pass_time(SessionTimeouts().sudo.total_seconds() + 1)
    browser.post("/sources/new", {"csrf": browser.token(), "recipients": "alice\r\nbob"})
    browser.follow()
    assert "alice\nbob" in browser.page.one("dl", id="action").raw


def test_amended_payload_is_shown_if_the_event_has_left_the_quarantine(
    world: World, admin: Browser, alice: Caller, bob: Caller
) -> None:
    (event_id,) = quarantine_events(alice, bob, "x")
    admin.get(f"/quarantine/redrive?event={event_id}")
    admin.send("/quarantine/redrive", rollout="now")
    run_bulk_jobs(world)
    form = {"csrf": admin.token(), "step": "check", "payload": '{"n": "<b>"}'}
    assert admin.post(f"/events/{event_id}/amend", form).status_code == 409
    assert admin.page.one("textarea").text == form["payload"]


def test_reviewer_who_was_removed_from_the_inbox_keeps_the_answer(
    world: World, alice: Caller
) -> None:
    browser = signed_in(world, role=Role.REVIEWER)
    inbox, admin = world.agent("acme", "approvals", verbs("main")), administrator(world, "acme")
    change(admin, inbox, answered_by=["ops@example.com"])
    path = f"/questions/{ask(alice, inbox, {'text': 'Deploy?'})}"
    browser.get(path)
    change(admin, inbox, answered_by=[])
    assert browser.send(path, decision="respond", response="Not <b>today").status_code == 404
    assert "Nothing was saved" in browser.page.text
    assert browser.page.one("textarea").text == "Not <b>today"


def test_error_page_shows_no_secret_and_no_text_from_another_site(admin: Browser) -> None:
    path, form = "/sources/src_0/secret", {"csrf": admin.token(), "name": "Mine", "secret": "hush"}
    assert admin.post(path, form).status_code == 404
    assert ("Mine" in admin.answer.text, "hush" in admin.answer.text) == (True, False)
    assert "Mine" not in admin.post(path, form, headers={"Origin": "https://other.test"}).text
