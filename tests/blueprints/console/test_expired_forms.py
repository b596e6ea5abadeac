"""Test that the input of every form, except secrets, survives a new sign-in."""

from __future__ import annotations

import json
import logging
import re
from dataclasses import asdict
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs, urlsplit

import pytest
from sqlalchemy import select

from blueprints.console.common import drafts
from restante.context import SessionTimeouts
from restante.members.drafts import MAX_DRAFTS, Draft, read_draft, save_draft
from restante.members.sessions import resume_session, switch_member
from restante.models.members import FormDraft, Member, Role
from restante.models.types import not_null
from tests.blueprints.console.support.browser import Browser, make_member, signed_in
from tests.blueprints.console.support.html import Element
from tests.blueprints.console.support.questions import ask
from tests.blueprints.support.administration import administrator, change
from tests.blueprints.support.events import quarantine_events
from tests.blueprints.support.resources import create_resources
from tests.end_to_end.browser.pages import pages_of
from tests.support.databases.per_worker import TestDatabase
from tests.support.jobs import make_job
from tests.support.world import Caller, World, verbs

IDLE_SECONDS = SessionTimeouts().idle.total_seconds() + 1
TEXT = "Ship <b>it</b> & tell Zoë"
SECRET_FIELDS = {"secret", "url", "token", "link", "public_jwk", "user_code", "credential"}
"""A public key can be pasted with its private part, and `credential` is a passkey's response."""
TEMPLATES = Path(__file__).parents[3] / "templates" / "console"


@pytest.fixture
def world_database_url(database: TestDatabase) -> str:
    return database.url


@pytest.fixture
def member(world: World) -> Member:
    return make_member(world, role=Role.TENANT_ADMIN)


@pytest.fixture
def browser(world: World, member: Member) -> Browser:
    return signed_in(world, member)


@pytest.fixture
def question(world: World, alice: Caller, browser: Browser) -> str:
    """Open a question in the browser, and return its path."""
    inbox = world.agent("acme", "approvals", verbs("main"))
    change(administrator(world, "acme"), inbox, answered_by=["ops@example.com"])
    path = f"/questions/{ask(alice, inbox, {'text': 'Deploy?'})}"
    browser.get(path)
    return path


def list_drafts(world: World) -> list[Any]:
    return list(world.state.database.run(lambda s: s.execute(select(FormDraft.__table__)).all()))


def sign_in_again(browser: Browser, member: Member) -> None:
    assert browser.answer.headers["Location"].startswith("/sign-in?next=")
    browser.follow()
    browser.signs_in(member)
    browser.follow()


def read_controls(form: Element) -> dict[str, str]:
    """Return a value for each named control of a form, as if the member had used them all."""
    controls = [c for c in form if c.tag in ("input", "textarea", "select", "button")]
    return {
        c.attributes["name"]: c.attributes.get("value") or "typed"
        for c in controls
        if "name" in c.attributes
    }


def has_text_control(form: Element) -> bool:
    types = {item.attributes["type"] for item in form.all("input")}
    return bool(form.all("textarea") or types & {"text", "search", "password", "url", "email"})


@pytest.mark.parametrize("seconds", [IDLE_SECONDS, 3 * 86_400], ids=["idle", "weekend"])
def test_answer_is_offered_after_a_new_sign_in(
    browser: Browser,
    world: World,
    member: Member,
    question: str,
    seconds: float,
    database: TestDatabase,
    caplog: pytest.LogCaptureFixture,
) -> None:
    caplog.set_level(logging.INFO)
    world.pass_time(seconds)
    make_job("cleanup", database).run_once()
    browser.send(question, response=TEXT, decision="respond")
    assert "Ship" not in str(browser.answer.headers) + caplog.text
    sign_in_again(browser, member)
    assert browser.page.form(question)["response"] == TEXT
    assert "Deploy?" in browser.page.text
    browser.send(question, decision="respond")
    browser.get(question)
    assert "answered this question" in browser.page.text
    assert "tell Zoë" in browser.page.text


def test_answer_survives_the_maximum_age_of_a_session(
    browser: Browser, world: World, member: Member, question: str
) -> None:
    while browser.get(question).status_code == 200:
        form = browser.page.form(question)
        world.pass_time(IDLE_SECONDS - 60)
    browser.post(question, {**form, "response": TEXT, "decision": "respond"})
    sign_in_again(browser, member)
    assert browser.page.form(question)["response"] == TEXT


def test_button_without_input_returns_to_its_page(
    browser: Browser, world: World, question: str
) -> None:
    form = {"csrf": browser.token(), "decision": "accept"}
    world.pass_time(IDLE_SECONDS)
    assert browser.post(question, form).headers["Location"] == f"/sign-in?next={question}"
    assert list_drafts(world) == []


def test_every_form_with_text_is_restored_unless_it_has_a_secret(
    browser: Browser, world: World, member: Member
) -> None:
    ids = asdict(create_resources(world, "acme", "anna").ids) | {"slug": "main", "signature": "0"}
    paths = pages_of(world.app, Role.TENANT_ADMIN, ids)
    paths += ["/events/cancel?recipient=anna", "/sources/new?scheme=hmac"]
    forms = {}
    for path in paths:
        if browser.get(path).status_code == 200 and browser.answer.mimetype == "text/html":
            for form in filter(has_text_control, browser.page.all("form", method="post")):
                forms[form.attributes["action"]] = read_controls(form)
    assert len(forms) > 15, forms
    for action, fields in forms.items():
        fields["csrf"] = browser.token()
        world.pass_time(IDLE_SECONDS)
        before = list_drafts(world)
        browser.post(action, fields)
        sign_in_again(browser, member)
        if fields.keys() & SECRET_FIELDS:
            assert list_drafts(world) == before, action
        elif not action.startswith("/quarantine/"):  # test_selection.py covers these forms.
            browser.follow()
            if browser.heading != "Review and submit":
                assert "Your form has not been submitted yet" in browser.page.text, action
                shown = browser.page.form(action)
                typed = {name for name, text in fields.items() if text == "typed"}
                texts = typed & drafts.INPUT_FIELDS | {"form_key"}
                # A short control cuts its text.
                assert {n: shown[n][:3] for n in texts} == {n: fields[n][:3] for n in texts}, action
                continue
            restored = browser.page.one("main").one("form")
            assert restored.attributes["action"] == action
            submitted = browser.page.form(action)
            if confirmation := submitted.pop("saved_form", None):
                submitted |= read_saved_fields(world, confirmation)
            assert submitted == fields | {"csrf": restored_token(restored)}
            assert drafts.DEFAULT_LABEL not in restored.buttons(), action


def test_cleared_settings_return_on_their_own_page(
    browser: Browser, world: World, member: Member
) -> None:
    browser.get("/settings")
    browser.submit("/settings", redacted_paths="/pin", protocol_mcp="yes", protocol_a2a="yes")
    world.pass_time(IDLE_SECONDS)
    browser.send("/settings", redacted_paths="", protocol_a2a="yes")
    sign_in_again(browser, member)
    assert "Your form has not been submitted yet" in browser.page.text
    assert browser.page.one("textarea", name="redacted_paths").text == ""
    assert "checked" not in browser.page.one("input", name="protocol_mcp").attributes
    other = signed_in(world, role=Role.TENANT_ADMIN, email="b@example.com")
    other.get("/settings")
    assert other.page.form("/settings")["redacted_paths"] == "/pin"
    other.send("/settings", max_pending="77", protocol_mcp="yes", protocol_a2a="yes")
    browser.submit("/settings", protocol_a2a="yes")
    saved = browser.page.form("/settings")
    assert (saved["redacted_paths"], saved["max_pending"]) == ("", "77")
    assert "checked" not in browser.page.one("input", name="protocol_mcp").attributes


def test_bulk_cancel_returns_with_a_new_dry_run(
    browser: Browser, world: World, member: Member, alice: Caller, bob: Caller
) -> None:
    bob.publish(alice)
    browser.get("/events/cancel?recipient=alice")
    world.pass_time(IDLE_SECONDS)
    browser.send("/events/cancel", audit_reason=TEXT)
    sign_in_again(browser, member)
    browser.follow()
    assert "Cancel 1 event" in browser.page.buttons()
    assert browser.page.form("/events/cancel")["audit_reason"] == TEXT
    assert "/jobs/" in browser.send("/events/cancel").location


def read_saved_fields(world: World, confirmation: str) -> dict[str, str]:
    """Return the fields of a sensitive action, which stay on the server."""
    (row,) = (row for row in list_drafts(world) if confirmation.startswith(row.draft_id.hex()))
    with world.app.app_context():
        return dict(drafts.decrypt_fields(Draft(row.action, None, json.loads(row.fields))).fields)


def restored_token(form: Element) -> str:
    return form.one("input", name="csrf").attributes["value"]


def test_every_text_control_is_either_savable_or_a_known_secret() -> None:
    """This also covers the forms that appear only in rare states."""
    control = re.compile(r"(?:input_field|textarea_field|bare_input)\(\s*'(\w+)'")
    names = {n for path in TEMPLATES.rglob("*.html") for n in control.findall(path.read_text())}
    # `named` is part of a device's approval, whose code is a secret.
    assert names - drafts.INPUT_FIELDS - {"named"} == SECRET_FIELDS - {"credential"}


@pytest.mark.parametrize("name", [*sorted(SECRET_FIELDS), "field_added_later"])
def test_form_with_a_secret_or_unknown_field_is_not_saved(
    browser: Browser, world: World, name: str
) -> None:
    form = {"csrf": browser.token(), "name": "x", name: "hush"}
    world.pass_time(IDLE_SECONDS)
    browser.post("/account/notifications", form)
    assert list_drafts(world) == []


def test_large_amended_payload_is_restored_and_previewed_again(
    browser: Browser, world: World, member: Member, alice: Caller, bob: Caller
) -> None:
    path = f"/events/{quarantine_events(alice, bob, 'x')[0]}/amend"
    payload = '{\n"text": "' + "é" * 120_000 + '"}'
    browser.post(path, {"csrf": browser.token()})
    browser.follow()
    world.pass_time(IDLE_SECONDS)
    browser.send(path, payload=payload, audit_reason="euros", step="go")
    sign_in_again(browser, member)
    assert browser.send(path).status_code == 200
    assert "Amend and redrive" in browser.page.buttons()
    form = browser.page.form(path)
    assert (form["payload"], form["audit_reason"]) == (payload, "euros")


def test_payload_search_keeps_its_filters(browser: Browser, world: World, member: Member) -> None:
    action, form = "/events/payloads?type=order.placed", {"csrf": browser.token(), "text": TEXT}
    world.pass_time(IDLE_SECONDS)
    browser.post(action, form)
    sign_in_again(browser, member)
    assert browser.page.form(action)["text"] == TEXT


def test_htmx_form_is_saved(browser: Browser, world: World, question: str) -> None:
    form = browser.page.form(question) | {"response": TEXT, "decision": "respond"}
    world.pass_time(IDLE_SECONDS)
    browser.post(question, form, headers={"HX-Request": "true"})
    assert browser.answer.headers["HX-Redirect"].startswith("/sign-in?next=/sign-in/again/kept/")


@pytest.mark.parametrize("tenant", ["acme", "rival"])
def test_another_member_who_signs_in_does_not_see_the_text(
    browser: Browser, world: World, question: str, tenant: str
) -> None:
    world.tenant("rival", "main")
    world.pass_time(IDLE_SECONDS)
    browser.send(question, response=TEXT, decision="respond")
    sign_in_again(browser, make_member(world, tenant, Role.TENANT_ADMIN, "other@example.com"))
    assert browser.answer.status_code == 404
    assert "Ship" not in browser.answer.text


def test_draft_does_not_follow_a_session_to_another_tenant(
    browser: Browser, world: World, member: Member
) -> None:
    world.tenant("rival", "main")
    other, token = make_member(world, "rival", email="other@example.com"), browser.cookie()
    signed_in(world, other)  # This accepts the invitation.
    draft = Draft("/members/invite", None, (("email", "new@example.com"),))

    run = world.state.database.run
    draft_id = run(lambda s: save_draft(s, not_null(resume_session(s, token)), draft))

    def switch_and_read(target: Member) -> Draft | None:
        nonlocal token
        token = run(lambda s: switch_member(s, not_null(resume_session(s, token)), target))
        return run(lambda s: read_draft(s, not_null(resume_session(s, token)), draft_id))

    assert [switch_and_read(other), switch_and_read(member)] == [None, draft]


@pytest.mark.parametrize(
    ("csrf", "headers"),
    [
        ("guess", {}),
        (None, {"Origin": "https://evil.test"}),
        (None, {"Sec-Fetch-Site": "same-site"}),
    ],
)
def test_forged_form_is_not_saved(
    browser: Browser, world: World, question: str, csrf: str | None, headers: dict[str, str]
) -> None:
    form = {"csrf": csrf or browser.token(), "response": TEXT, "decision": "respond"}
    world.pass_time(IDLE_SECONDS)
    assert browser.post(question, form, headers=headers).status_code == 403
    assert list_drafts(world) == []


def test_link_cannot_fill_in_a_bulk_form(
    browser: Browser, world: World, member: Member, alice: Caller, bob: Caller
) -> None:
    quarantine_events(alice, bob, "x")
    link = f"/quarantine/redrive?all=yes&rollout=now&fault=Call+us&audit_reason={'x' * 200}"
    world.pass_time(IDLE_SECONDS)
    browser.get(link, headers={"Sec-Fetch-Site": "cross-site"})
    assert list_drafts(world) == []
    browser.get(link, headers={"Sec-Fetch-Site": "same-origin"})  # Such as a link in a question.
    sign_in_again(browser, member)
    assert browser.page.form("/quarantine/redrive")["audit_reason"] == ""
    assert "Call us" not in browser.page.text


def test_saved_forms_are_limited_in_number_and_size(
    browser: Browser, world: World, question: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    form = browser.page.form(question) | {"response": TEXT}
    world.pass_time(IDLE_SECONDS)
    monkeypatch.setattr(drafts, "MAX_DRAFT_BYTES", 1_000)
    for path, text in ((question, "x" * 1_000), (question + "0" * 200, "x")):
        location = browser.post(path, form | {"response": text}).headers["Location"]
        assert "kept" not in parse_qs(urlsplit(location).query)["next"][0]
    for _ in range(MAX_DRAFTS + 2):
        browser.post(question, form)
    assert len(list_drafts(world)) == MAX_DRAFTS
