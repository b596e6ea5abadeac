"""Test the console's callback list, detail page and approval actions."""

from __future__ import annotations

import re
from typing import Any

import pytest
from sqlalchemy import func, insert, select, update

from restante.egress.errors import FailureCause
from restante.ids import new_id
from restante.models.callbacks import Callback, CallbackAttempt, CallbackSecret
from restante.models.members import Role
from restante.storage.clock import database_now
from tests.blueprints.console.support.browser import (
    Browser,
    actions,
    add_colleague,
    audit_entries,
    make_member,
    reauthenticate,
    signed_in,
)
from tests.blueprints.console.support.callbacks import CallbackSetup
from tests.blueprints.console.support.pages import links
from tests.blueprints.support.callbacks import SECRET, call_out_to, register, registered
from tests.support.world import unknown_id, verbs

STEPS = ("approve", "reject", "suspend", "resume", "challenge", "secret")


def progress_steps(browser: Browser) -> list[tuple[str, str]]:
    """Return the title and CSS class of each step in the progress list."""
    way = browser.page.one("ol", **{"aria-label": "Status"})
    current = [item for item in way.all("li") if item.attributes.get("aria-current") == "step"]
    assert len(current) == 1
    follow_the_switch = [item for item in way.all("time") if "data-format" in item.attributes]
    assert 0 < len(follow_the_switch) == way.text.count("UTC")
    return [(item.all("b")[0].text, item.attributes["class"]) for item in way.all("li")]


def test_pending_callbacks_are_listed_first_and_counted_in_nav(webhook: CallbackSetup) -> None:
    hosts = [f"https://h{n}.example.com/in" for n in range(3)]
    first, second, third = (registered(webhook.agent, url=url, mode="notify") for url in hosts)
    webhook.does(first, "approve")
    webhook.admin.get("/callbacks")
    shown = [
        [r.one("a").text for r in t.all("th", scope="row")] for t in webhook.admin.page.all("table")
    ]
    assert shown == [["h1.example.com/in", "h2.example.com/in"], ["h0.example.com/in"]]
    rail = webhook.admin.page.one("nav", **{"aria-label": "Console"})
    assert rail.one("a", href="/callbacks").text == "Webhook callbacks 2 pending approval"
    webhook.admin.get("/callbacks?state=active")
    assert [row.one("a").text for row in webhook.admin.page.all("th", scope="row")] == [
        "h0.example.com/in"
    ]
    webhook.admin.get("/callbacks?state=suspended")
    assert "No callbacks are suspended" in webhook.admin.page.text
    assert webhook.admin.get("/callbacks?page=forged").status_code == 404
    webhook.does(second, "reject")
    webhook.does(third, "reject")
    webhook.admin.get("/callbacks")
    assert "Pending approval" not in [item.text for item in webhook.admin.page.all("h2")]


def test_detail_shows_challenge_result_and_effect_of_approval(webhook: CallbackSetup) -> None:
    callback_id = registered(webhook.agent, projects=["main"], max_in_flight=20)
    text = webhook.page(callback_id)
    assert progress_steps(webhook.admin) == [
        ("Registered", "done"),
        ("Challenge passed", "done"),
        ("Pending approval", "now"),
    ]
    for expected in (
        "Resolves to public IP addresses only (connected over IPv4)",
        "Issued for hooks.example.com, alt.example.com",
        "1 May 2031",
        "including their payloads",
        "Up to 20 requests",
    ):
        assert expected in text.replace("\N{NO-BREAK SPACE}", " "), expected
    assert "8.8.8.8" not in webhook.admin.answer.text
    assert not re.search(r"\b\d{1,3}(\.\d{1,3}){3}\b", webhook.admin.page.one("main").text)
    assert webhook.admin.page.buttons().count("Approve callback") == 1
    webhook.admin.get("/callbacks")
    assert not {"pending_approval", "challenge_failed"} & set(webhook.admin.page.text.split())


@pytest.mark.slow
def test_admin_can_approve_suspend_resume_and_reject(webhook: CallbackSetup) -> None:
    callback_id = registered(webhook.agent)
    for step, action, status, mark in (
        ("approve", "callback.approve", "active", "ok"),
        ("suspend", "callback.suspend", "suspended", "exit"),
        ("resume", "callback.resume", "active", "ok"),
        ("reject", "callback.reject", "rejected", "exit"),
    ):
        webhook.page(callback_id)
        forms = [
            form.attributes["action"] for form in webhook.admin.page.all("form", method="post")
        ]
        here = f"/callbacks/{callback_id}/"
        if step != "reject":
            assert f"{here}{step}" in forms
        response = webhook.does(callback_id, step, audit_reason=f"because of {step}")
        assert (response.status_code, response.headers["Location"]) == (
            303,
            f"/callbacks/{callback_id}",
        )
        row = webhook.row(callback_id)
        assert (row.status, row.status_reason) == (status, f"because of {step}")
        assert actions(webhook.world)[-1] == (action, "done")
        text = webhook.page(callback_id)
        assert f"because of {step}" in text
        assert mark in [mark for _, mark in progress_steps(webhook.admin)]


def test_overview_reports_pending_and_suspended_callbacks(webhook: CallbackSetup) -> None:
    callback_id, browser = registered(webhook.agent), webhook.admin

    def told() -> dict[str, str]:
        browser.get("/overview")
        needs = browser.page.all("ol", **{"class": "alerts"})
        lines = [line for found in needs for line in found.all("li")]
        steps = {line.one("strong").text: line.all("a")[-1].attributes["href"] for line in lines}
        return {words: leads for words, leads in steps.items() if "callback" in words}

    suspended = "/callbacks?state=suspended"
    assert told() == {"1 callback is pending approval": f"/callbacks/{callback_id}"}
    asks = browser.page.one("ol", **{"class": "alerts"}).text
    assert "hooks.example.com for " in asks, "the alert names the agent and the host"
    assert "Oldest: " in asks
    for step, then in (
        ("approve", {}),
        ("suspend", {"1 callback is suspended": suspended}),
    ):
        webhook.page(callback_id)
        webhook.does(callback_id, step)
        assert told() == then
    browser.get(suspended)
    assert f"/callbacks/{callback_id}" in links(browser, "/callbacks/")


@pytest.mark.parametrize("audit_reason", ["", "   ", "x" * 501])
def test_decision_without_valid_reason_returns_422(
    webhook: CallbackSetup, audit_reason: str
) -> None:
    add_colleague(webhook.world)
    callback_id = registered(webhook.agent)
    response = webhook.does(callback_id, "approve", audit_reason=audit_reason)
    assert response.status_code == 422
    assert "Enter a reason" in webhook.admin.page.text
    assert webhook.row(callback_id).status == "pending_approval"


def test_conflicting_decision_returns_409_with_explanation(webhook: CallbackSetup) -> None:
    first = registered(webhook.agent)
    second = registered(webhook.agent, url="https://b.example.com/in")
    assert "Another callback" not in webhook.page(second)
    assert webhook.does(first, "approve").status_code == 303
    assert "Another callback already delivers" in webhook.page(second)
    response = webhook.does(second, "approve", audit_reason="the other one")
    assert response.status_code == 409
    assert "already delivers this agent" in webhook.admin.page.text
    assert webhook.admin.page.one("textarea", id="audit_reason").raw.strip() == "the other one"
    assert webhook.row(second).status == "pending_approval"
    assert webhook.does(second, "resume").status_code == 409
    assert webhook.does(first, "suspend").status_code == 303
    call_out_to(webhook.world, error="it is not there")
    response = webhook.does(first, "resume")
    assert response.status_code == 409
    assert "host no longer resolves" in webhook.admin.page.text
    assert "challenge failed" not in webhook.admin.page.text
    assert webhook.row(first).status == "suspended"


def test_challenge_is_resent_outside_a_transaction(webhook: CallbackSetup) -> None:
    webhook.outside.receiver.failing = FailureCause.TIMEOUT
    refused = register(webhook.agent)
    callback_id = refused.json["callback_id"]
    text = webhook.page(callback_id)
    assert "Failed. The connection failed" in text
    assert progress_steps(webhook.admin)[1] == ("Challenge failed", "bad")
    assert webhook.does(callback_id, "challenge").status_code == 409
    assert "The challenge failed." in webhook.admin.page.text
    webhook.outside.receiver.failing = None
    answering = webhook.outside.receiver.answering

    def look(told: dict[str, Any]) -> bytes:
        # SQLite has one writer, so this would block if a transaction were open.
        webhook.world.state.database.run(
            lambda s: s.execute(update(Callback).values(max_in_flight=Callback.max_in_flight))
        )
        return answering(told)

    webhook.outside.receiver.answering = look
    assert webhook.does(callback_id, "challenge").status_code == 303
    assert webhook.row(callback_id).status == "pending_approval"
    entry = audit_entries(webhook.world)[-1]
    assert (entry.action, entry.outcome, entry.actor_kind) == (
        "callback.challenge",
        "done",
        "member",
    )


def test_challenges_are_rate_limited_per_callback(webhook: CallbackSetup) -> None:
    callback_id = registered(webhook.agent)
    webhook.respond_with(502)
    for _ in range(11):
        webhook.does(callback_id, "challenge")
    assert len(webhook.outside.receiver.requests) == 1 + 8
    assert "Nothing was sent." in webhook.admin.page.text


def test_rotated_secret_is_shown_once_and_old_one_stays_valid(webhook: CallbackSetup) -> None:
    callback_id = registered(webhook.agent)
    webhook.does(callback_id, "secret")
    response = webhook.admin.follow()
    assert response.status_code == 200
    assert "no-store" in response.headers["Cache-Control"]
    found = sorted(set(re.findall(r"whsec_[A-Za-z0-9+/=]+", response.text)))
    assert len(found) == 1
    assert found[0] not in webhook.admin.get(f"/callbacks/{callback_id}").text
    assert SECRET not in webhook.admin.answer.text
    secrets = webhook.world.state.challenger.secrets
    raw = webhook.row(callback_id).callback_id
    live = webhook.world.state.database.run(lambda s: secrets.load_live(s, raw, database_now(s)))
    assert live == [found[0], SECRET]
    assert actions(webhook.world)[-1] == ("callback.secret", "done")
    assert found[0] not in str(audit_entries(webhook.world))


def test_second_rotation_keeps_the_endpoint_working_and_says_how_long(
    webhook: CallbackSetup,
) -> None:
    callback_id = webhook.approve_new()
    assert "oldest" not in webhook.page(callback_id)
    webhook.does(callback_id, "secret")
    first_end = select(func.min(CallbackSecret.signs_until))
    ends_at = webhook.world.state.database.run(lambda s: s.scalar(first_end))
    webhook.world.pass_time(120)
    webhook.does(callback_id, "secret")
    webhook.admin.follow()
    for place in ("secret-notice", "rotation"):
        shown = webhook.admin.page.one("div", id=place).one("time").attributes["datetime"]
        assert shown.startswith(f"{ends_at:%Y-%m-%dT%H:%M}")
    assert webhook.does(callback_id, "challenge").status_code == 303
    assert not webhook.row(callback_id).challenge_reason


@pytest.mark.parametrize("is_listed", [False, True])
def test_approval_names_every_project_that_it_covers(
    webhook: CallbackSetup, *, is_listed: bool
) -> None:
    slugs = [f"team-{letter}" for letter in "abcdefghijklmn"]
    webhook.world.tenant("large", *slugs)
    scopes = [scope for slug in slugs for scope in verbs(slug, "claim", "callback")]
    agent = webhook.world.agent("large", "busy", scopes)
    callback_id = registered(agent, projects=slugs if is_listed else None)
    admin = signed_in(webhook.world, tenant="large", email="l@example.com", role=Role.TENANT_ADMIN)
    admin.get(f"/callbacks/{callback_id}")
    text = admin.page.one("div", id="decision").text
    assert [slug for slug in slugs if slug not in text] == []
    assert ("granted later" in text) is not is_listed


def test_attempts_show_their_outcome_and_are_paginated(webhook: CallbackSetup) -> None:
    callback_id = registered(webhook.agent)
    webhook.does(callback_id, "approve")
    assert "No deliveries yet." in webhook.page(callback_id)
    raw = webhook.row(callback_id).callback_id

    def tried(session: Any) -> None:
        now = database_now(session)
        for number in range(20):
            outcome = ("delivered", "refused", "failed", "gone")[number % 4]
            session.execute(
                insert(CallbackAttempt).values(
                    attempt_id=new_id(),
                    callback_id=raw,
                    event_id=None if number % 2 else new_id(),
                    at=now,
                    outcome=outcome,
                    status=200 + number,
                    duration_ms=number,
                    attempt=1,
                )
            )

    webhook.world.state.database.run(tried)
    webhook.page(callback_id)
    seen = []
    while True:
        rows = webhook.admin.page.one("table", **{"class": "attempts"}).one("tbody").all("tr")
        seen += [int(row.all("td")[0].text.split()[1]) for row in rows]
        more = webhook.admin.page.all("a", rel="next")
        if not more:
            break
        assert webhook.admin.get(more[0].attributes["href"]).status_code == 200
    assert seen == [219 - number for number in range(20)]
    assert "HTTP 200 OK" in webhook.admin.page.text
    assert webhook.admin.get(f"/callbacks/{callback_id}?page=forged").status_code == 404


def test_decisions_require_recent_authentication(webhook: CallbackSetup) -> None:
    callback_id = registered(webhook.agent)
    token = webhook.admin.token()
    webhook.world.pass_time(601)
    webhook.page(callback_id)
    assert "Approve callback" in webhook.admin.page.buttons()
    for step in ("approve", "resume", "challenge", "secret"):
        response = webhook.admin.post(
            f"/callbacks/{callback_id}/{step}", {"csrf": token, "audit_reason": "agreed"}
        )
        assert response.headers["Location"].startswith("/sign-in/again"), step
    assert webhook.row(callback_id).status == "pending_approval"


def test_confirmation_completes_an_approval(webhook: CallbackSetup) -> None:
    """This view runs outside the transaction that restores its form."""
    callback_id = registered(webhook.agent)
    member = make_member(webhook.world, role=Role.TENANT_ADMIN, email="second@example.com")
    browser = signed_in(webhook.world, member)
    webhook.world.pass_time(601)
    browser.get(f"/callbacks/{callback_id}")
    browser.send(f"/callbacks/{callback_id}/approve", audit_reason="agreed")
    reauthenticate(browser, member)
    assert webhook.row(callback_id).status == "active"
    assert "agreed" in audit_entries(webhook.world)[-1].reason


def test_suspending_and_rejecting_need_no_recent_authentication(webhook: CallbackSetup) -> None:
    callback_id = webhook.approve_new()
    form = {"csrf": webhook.admin.token(), "audit_reason": "agreed"}
    webhook.world.pass_time(601)
    for step, status in (("suspend", "suspended"), ("reject", "rejected")):
        webhook.admin.post(f"/callbacks/{callback_id}/{step}", form)
        assert webhook.row(callback_id).status == status


def test_member_can_view_but_not_change_callbacks(webhook: CallbackSetup) -> None:
    callback_id = registered(webhook.agent)
    other = signed_in(webhook.world, email="o@example.com")
    other.get(f"/callbacks/{callback_id}")
    assert "Only a tenant admin can manage this callback." in other.page.text
    assert not [f for f in other.page.all("form") if callback_id in f.attributes.get("action", "")]
    form = {"csrf": other.token(), "audit_reason": "agreed"}
    for step in STEPS:
        assert other.post(f"/callbacks/{callback_id}/{step}", form).status_code == 403, step
    assert webhook.row(callback_id).status == "pending_approval"


def test_callbacks_of_other_tenants_return_404(webhook: CallbackSetup) -> None:
    one = registered(webhook.agent)
    webhook.world.tenant("rival", "main")
    rival = signed_in(webhook.world, tenant="rival", email="r@example.com", role=Role.TENANT_ADMIN)
    form = {"csrf": rival.token(), "audit_reason": "agreed"}
    sent = len(webhook.outside.receiver.requests)
    for callback_id in (one, unknown_id("cb"), "x"):
        assert rival.get(f"/callbacks/{callback_id}").status_code == 404
        for step in STEPS:
            assert rival.post(f"/callbacks/{callback_id}/{step}", form).status_code == 404, step
    rival.get("/callbacks")
    assert "No callbacks yet" in rival.page.text
    assert len(webhook.outside.receiver.requests) == sent
    secrets = select(CallbackSecret.secret_id)
    found = webhook.world.state.database.run(lambda s: s.execute(secrets).all())
    assert len(found) == 1


def test_untrusted_text_is_escaped(webhook: CallbackSetup) -> None:
    callback_id = registered(webhook.agent, url="https://hooks.example.com/%3Cscript%3E?x=1")
    webhook.does(callback_id, "reject", audit_reason="<script>alert(1)</script> \u202eevil")
    webhook.page(callback_id)
    assert not [s for s in webhook.admin.page.all("script") if s.text]
    assert "\\u202eevil" in webhook.admin.page.text
