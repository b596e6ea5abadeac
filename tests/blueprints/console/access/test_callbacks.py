"""Test the console's callback list, detail page and approval actions."""

from __future__ import annotations

import re
from typing import Any

import pytest
from sqlalchemy import insert, select, update

from restante.egress.errors import FailureCause
from restante.permissions.roles import Role
from restante.storage.clock import database_now
from restante.storage.ids import new_id
from restante.storage.tables.webhooks import callback, callback_attempt, callback_secret
from tests.blueprints.console.support.browser import Browser, actions, audit_entries, signed_in
from tests.blueprints.console.support.callbacks import CallbackSetup, make_callback_setup
from tests.blueprints.support.callbacks import SECRET, call_out_to, register, registered
from tests.blueprints.support.world import World, unknown_id

STEPS = ("approve", "reject", "suspend", "resume", "challenge", "secret")


@pytest.fixture
def hooked(world: World) -> CallbackSetup:
    return make_callback_setup(world)


def progress_steps(browser: Browser) -> list[tuple[str, str]]:
    """Return the title and CSS class of each step in the progress list."""
    way = browser.page.one("ol", **{"aria-label": "Status"})
    current = [item for item in way.all("li") if item.attributes.get("aria-current") == "step"]
    assert len(current) == 1
    follow_the_switch = [item for item in way.all("time") if "data-format" in item.attributes]
    assert 0 < len(follow_the_switch) == way.text.count("UTC")
    return [(item.all("b")[0].text, item.attributes["class"]) for item in way.all("li")]


def test_pending_callbacks_are_listed_first_and_counted_in_nav(hooked: CallbackSetup) -> None:
    hosts = [f"https://h{n}.example.com/in" for n in range(3)]
    first, second, third = (registered(hooked.agent, url=url, mode="notify") for url in hosts)
    hooked.does(first, "approve")
    hooked.admin.get("/callbacks")
    shown = [
        [r.one("a").text for r in t.all("th", scope="row")] for t in hooked.admin.page.all("table")
    ]
    assert shown == [["h1.example.com/in", "h2.example.com/in"], ["h0.example.com/in"]]
    rail = hooked.admin.page.one("nav", **{"aria-label": "Console"})
    assert rail.one("a", href="/callbacks").text == "Outbound webhooks 2 pending approval"
    hooked.admin.get("/callbacks?state=active")
    assert [row.one("a").text for row in hooked.admin.page.all("th", scope="row")] == [
        "h0.example.com/in"
    ]
    hooked.admin.get("/callbacks?state=suspended")
    assert "No webhooks are suspended" in hooked.admin.page.text
    assert hooked.admin.get("/callbacks?page=forged").status_code == 404
    hooked.does(second, "reject")
    hooked.does(third, "reject")
    hooked.admin.get("/callbacks")
    assert "Pending approval" not in [item.text for item in hooked.admin.page.all("h2")]


def test_detail_shows_challenge_result_and_effect_of_approval(hooked: CallbackSetup) -> None:
    callback_id = registered(hooked.agent, projects=["main"], max_in_flight=20)
    text = hooked.page(callback_id)
    assert progress_steps(hooked.admin) == [
        ("Registered", "done"),
        ("Challenge passed", "done"),
        ("Pending approval", "now"),
    ]
    for expected in (
        "Resolves to public IP addresses only (connected over IPv4)",
        "Issued for hooks.example.com, alt.example.com",
        "1 May 2031",
        "including their payloads",
        "up to 20 events at a time",
    ):
        assert expected in text.replace("\N{NO-BREAK SPACE}", " "), expected
    assert "8.8.8.8" not in hooked.admin.answer.text
    assert not re.search(r"\b\d{1,3}(\.\d{1,3}){3}\b", hooked.admin.page.one("main").text)
    assert hooked.admin.page.buttons().count("Approve webhook") == 1
    hooked.admin.get("/callbacks")
    assert not {"pending_approval", "challenge_failed"} & set(hooked.admin.page.text.split())


@pytest.mark.slow
def test_admin_can_approve_suspend_resume_and_reject(hooked: CallbackSetup) -> None:
    callback_id = registered(hooked.agent)
    for step, action, status, mark in (
        ("approve", "callback.approve", "active", "ok"),
        ("suspend", "callback.suspend", "suspended", "exit"),
        ("resume", "callback.resume", "active", "ok"),
        ("reject", "callback.reject", "rejected", "exit"),
    ):
        hooked.page(callback_id)
        forms = [form.attributes["action"] for form in hooked.admin.page.all("form", method="post")]
        here = f"/callbacks/{callback_id}/"
        if step != "reject":
            assert f"{here}{step}" in forms
        response = hooked.does(callback_id, step, why=f"because of {step}")
        assert (response.status_code, response.headers["Location"]) == (
            303,
            f"/callbacks/{callback_id}",
        )
        row = hooked.row(callback_id)
        assert (row.status, row.status_reason) == (status, f"because of {step}")
        assert actions(hooked.world)[-1] == (action, "done")
        text = hooked.page(callback_id)
        assert f"because of {step}" in text
        assert mark in [mark for _, mark in progress_steps(hooked.admin)]


def test_overview_reports_pending_and_suspended_callbacks(hooked: CallbackSetup) -> None:
    callback_id, browser = registered(hooked.agent), hooked.admin

    def told() -> dict[str, str]:
        browser.get("/overview")
        needs = browser.page.all("ol", **{"class": "alerts"})
        lines = [line for found in needs for line in found.all("li")]
        steps = {line.one("strong").text: line.all("a")[-1].attributes["href"] for line in lines}
        return {words: leads for words, leads in steps.items() if "webhook" in words}

    suspended = "/callbacks?state=suspended"
    assert told() == {"1 webhook is pending approval": "/callbacks?state=pending_approval"}
    asks = browser.page.one("ol", **{"class": "alerts"}).text
    assert "hooks.example.com for " in asks, "the alert names the agent and the host"
    assert "Oldest: " in asks
    for step, then in (("approve", {}), ("suspend", {"1 webhook is suspended": suspended})):
        hooked.page(callback_id)
        hooked.does(callback_id, step)
        assert told() == then
    browser.get(suspended)
    assert f"/callbacks/{callback_id}" in [a.attributes["href"] for a in browser.page.all("a")]


@pytest.mark.parametrize("why", ["", "   ", "x" * 501])
def test_decision_without_valid_reason_returns_422(hooked: CallbackSetup, why: str) -> None:
    callback_id = registered(hooked.agent)
    response = hooked.does(callback_id, "approve", why=why)
    assert response.status_code == 422
    assert "Enter a reason" in hooked.admin.page.text
    assert hooked.row(callback_id).status == "pending_approval"


def test_conflicting_decision_returns_409_with_explanation(hooked: CallbackSetup) -> None:
    first = registered(hooked.agent)
    second = registered(hooked.agent, url="https://b.example.com/in")
    assert hooked.does(first, "approve").status_code == 303
    response = hooked.does(second, "approve", why="the other one")
    assert response.status_code == 409
    assert "already delivers this agent" in hooked.admin.page.text
    assert hooked.admin.page.one("textarea", id="why").raw.strip() == "the other one"
    assert hooked.row(second).status == "pending_approval"
    assert hooked.does(second, "resume").status_code == 409
    assert hooked.does(first, "suspend").status_code == 303
    call_out_to(hooked.world, error="it is not there")
    response = hooked.does(first, "resume")
    assert response.status_code == 409
    assert "The challenge failed. The connection failed" in hooked.admin.page.text
    assert hooked.row(first).status == "suspended"


def test_challenge_is_resent_outside_a_transaction(hooked: CallbackSetup) -> None:
    hooked.outside.receiver.failing = FailureCause.TIMEOUT
    refused = register(hooked.agent)
    callback_id = refused.json["callback_id"]
    text = hooked.page(callback_id)
    assert "Failed. The connection failed" in text
    assert progress_steps(hooked.admin)[1] == ("Challenge failed", "bad")
    assert hooked.does(callback_id, "challenge").status_code == 409
    assert "The challenge failed." in hooked.admin.page.text
    hooked.outside.receiver.failing = None
    answering = hooked.outside.receiver.answering

    def look(told: dict[str, Any]) -> bytes:
        # SQLite has one writer, so this would block if a transaction were open.
        hooked.world.state.database.run(
            lambda s: s.execute(update(callback).values(max_in_flight=callback.c.max_in_flight))
        )
        return answering(told)

    hooked.outside.receiver.answering = look
    assert hooked.does(callback_id, "challenge").status_code == 303
    assert hooked.row(callback_id).status == "pending_approval"
    entry = audit_entries(hooked.world)[-1]
    assert (entry.action, entry.outcome, entry.actor_kind) == (
        "callback.challenge",
        "done",
        "operator",
    )


def test_challenges_are_rate_limited_per_host(hooked: CallbackSetup) -> None:
    callback_id = registered(hooked.agent)
    answers = [hooked.does(callback_id, "challenge").status_code for _ in range(10)]
    assert answers == [303] * 9 + [409]
    assert "Nothing was sent." in hooked.admin.page.text


def test_rotated_secret_is_shown_once_and_old_one_stays_valid(hooked: CallbackSetup) -> None:
    callback_id = registered(hooked.agent)
    hooked.does(callback_id, "secret")
    response = hooked.admin.follow()
    assert response.status_code == 200
    assert "no-store" in response.headers["Cache-Control"]
    found = sorted(set(re.findall(r"whsec_[A-Za-z0-9+/=]+", response.text)))
    assert len(found) == 1
    assert found[0] not in hooked.admin.get(f"/callbacks/{callback_id}").text
    assert SECRET not in hooked.admin.answer.text
    secrets = hooked.world.state.challenger.secrets
    raw = hooked.row(callback_id).callback_id
    live = hooked.world.state.database.run(lambda s: secrets.load_live(s, raw, database_now(s)))
    assert live == [found[0], SECRET]
    assert actions(hooked.world)[-1] == ("callback.secret", "done")
    assert found[0] not in str(audit_entries(hooked.world))


def test_attempts_show_their_outcome_and_are_paginated(hooked: CallbackSetup) -> None:
    callback_id = registered(hooked.agent)
    hooked.does(callback_id, "approve")
    assert "No deliveries yet." in hooked.page(callback_id)
    raw = hooked.row(callback_id).callback_id

    def tried(session: Any) -> None:
        now = database_now(session)
        for number in range(20):
            outcome = ("delivered", "refused", "failed", "gone")[number % 4]
            session.execute(
                insert(callback_attempt).values(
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

    hooked.world.state.database.run(tried)
    hooked.page(callback_id)
    seen = []
    while True:
        rows = hooked.admin.page.one("table", **{"class": "attempts"}).one("tbody").all("tr")
        seen += [int(row.all("td")[0].text.split()[1]) for row in rows]
        more = hooked.admin.page.all("a", rel="next")
        if not more:
            break
        assert hooked.admin.get(more[0].attributes["href"]).status_code == 200
    assert seen == [219 - number for number in range(20)]
    assert "HTTP 200 OK" in hooked.admin.page.text
    assert hooked.admin.get(f"/callbacks/{callback_id}?page=forged").status_code == 404


def test_decisions_require_recent_authentication(hooked: CallbackSetup) -> None:
    callback_id = registered(hooked.agent)
    token = hooked.admin.token()
    hooked.world.pass_time(601)
    hooked.page(callback_id)
    assert "Approve webhook" in hooked.admin.page.buttons()
    for step in ("approve", "resume", "challenge", "secret"):
        response = hooked.admin.post(
            f"/callbacks/{callback_id}/{step}", {"csrf": token, "why": "agreed"}
        )
        assert response.headers["Location"].startswith("/sign-in/again"), step
    assert hooked.row(callback_id).status == "pending_approval"


def test_suspending_and_rejecting_need_no_recent_authentication(hooked: CallbackSetup) -> None:
    callback_id = registered(hooked.agent)
    form = {"csrf": hooked.admin.token(), "why": "agreed"}
    hooked.admin.post(f"/callbacks/{callback_id}/approve", form)
    hooked.world.pass_time(601)
    for step, status in (("suspend", "suspended"), ("reject", "rejected")):
        hooked.admin.post(f"/callbacks/{callback_id}/{step}", form)
        assert hooked.row(callback_id).status == status


def test_wu_038_operator_can_view_but_not_change_callbacks(hooked: CallbackSetup) -> None:
    callback_id = registered(hooked.agent)
    other = signed_in(hooked.world, email="o@example.com")
    other.get(f"/callbacks/{callback_id}")
    assert "Only a tenant admin can manage this webhook." in other.page.text
    assert not [f for f in other.page.all("form") if callback_id in f.attributes.get("action", "")]
    form = {"csrf": other.token(), "why": "agreed"}
    for step in STEPS:
        assert other.post(f"/callbacks/{callback_id}/{step}", form).status_code == 403, step
    assert hooked.row(callback_id).status == "pending_approval"


def test_wu_039_callbacks_of_other_tenants_return_404(hooked: CallbackSetup) -> None:
    one = registered(hooked.agent)
    hooked.world.tenant("rival", "main")
    rival = signed_in(hooked.world, tenant="rival", email="r@example.com", role=Role.TENANT_ADMIN)
    form = {"csrf": rival.token(), "why": "agreed"}
    sent = len(hooked.outside.receiver.requests)
    for callback_id in (one, unknown_id("cb"), "x"):
        assert rival.get(f"/callbacks/{callback_id}").status_code == 404
        for step in STEPS:
            assert rival.post(f"/callbacks/{callback_id}/{step}", form).status_code == 404, step
    rival.get("/callbacks")
    assert "No webhooks yet" in rival.page.text
    assert len(hooked.outside.receiver.requests) == sent
    secrets = select(callback_secret.c.secret_id)
    found = hooked.world.state.database.run(lambda s: s.execute(secrets).all())
    assert len(found) == 1


def test_untrusted_text_is_escaped(hooked: CallbackSetup) -> None:
    callback_id = registered(hooked.agent, url="https://hooks.example.com/%3Cscript%3E?x=1")
    hooked.does(callback_id, "reject", why="<script>alert(1)</script> \u202eevil")
    hooked.page(callback_id)
    assert not [s for s in hooked.admin.page.all("script") if s.text]
    assert "\\u202eevil" in hooked.admin.page.text
