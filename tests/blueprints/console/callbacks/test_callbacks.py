"""Test the console's callback list, detail page and approval actions."""

from __future__ import annotations

import re
from typing import Any

import pytest
from sqlalchemy import insert, select, update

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
    signed_in,
)
from tests.blueprints.console.support.callbacks import CallbackSetup, make_callback_setup
from tests.blueprints.support.callbacks import SECRET, call_out_to, register, registered
from tests.support.world import World, unknown_id

STEPS = ("approve", "reject", "suspend", "resume", "challenge", "secret")


@pytest.fixture
def setup(world: World) -> CallbackSetup:
    return make_callback_setup(world)


def progress_steps(browser: Browser) -> list[tuple[str, str]]:
    """Return the title and CSS class of each step in the progress list."""
    way = browser.page.one("ol", **{"aria-label": "Status"})
    current = [item for item in way.all("li") if item.attributes.get("aria-current") == "step"]
    assert len(current) == 1
    follow_the_switch = [item for item in way.all("time") if "data-format" in item.attributes]
    assert 0 < len(follow_the_switch) == way.text.count("UTC")
    return [(item.all("b")[0].text, item.attributes["class"]) for item in way.all("li")]


def test_pending_callbacks_are_listed_first_and_counted_in_nav(setup: CallbackSetup) -> None:
    hosts = [f"https://h{n}.example.com/in" for n in range(3)]
    first, second, third = (registered(setup.agent, url=url, mode="notify") for url in hosts)
    setup.does(first, "approve")
    setup.admin.get("/callbacks")
    shown = [
        [r.one("a").text for r in t.all("th", scope="row")] for t in setup.admin.page.all("table")
    ]
    assert shown == [["h1.example.com/in", "h2.example.com/in"], ["h0.example.com/in"]]
    rail = setup.admin.page.one("nav", **{"aria-label": "Console"})
    assert rail.one("a", href="/callbacks").text == "Webhook callbacks 2 pending approval"
    setup.admin.get("/callbacks?state=active")
    assert [row.one("a").text for row in setup.admin.page.all("th", scope="row")] == [
        "h0.example.com/in"
    ]
    setup.admin.get("/callbacks?state=suspended")
    assert "No callbacks are suspended" in setup.admin.page.text
    assert setup.admin.get("/callbacks?page=forged").status_code == 404
    setup.does(second, "reject")
    setup.does(third, "reject")
    setup.admin.get("/callbacks")
    assert "Pending approval" not in [item.text for item in setup.admin.page.all("h2")]


def test_detail_shows_challenge_result_and_effect_of_approval(setup: CallbackSetup) -> None:
    callback_id = registered(setup.agent, projects=["main"], max_in_flight=20)
    text = setup.page(callback_id)
    assert progress_steps(setup.admin) == [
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
    assert "8.8.8.8" not in setup.admin.answer.text
    assert not re.search(r"\b\d{1,3}(\.\d{1,3}){3}\b", setup.admin.page.one("main").text)
    assert setup.admin.page.buttons().count("Approve callback") == 1
    setup.admin.get("/callbacks")
    assert not {"pending_approval", "challenge_failed"} & set(setup.admin.page.text.split())


@pytest.mark.slow
def test_admin_can_approve_suspend_resume_and_reject(setup: CallbackSetup) -> None:
    callback_id = registered(setup.agent)
    for step, action, status, mark in (
        ("approve", "callback.approve", "active", "ok"),
        ("suspend", "callback.suspend", "suspended", "exit"),
        ("resume", "callback.resume", "active", "ok"),
        ("reject", "callback.reject", "rejected", "exit"),
    ):
        setup.page(callback_id)
        forms = [form.attributes["action"] for form in setup.admin.page.all("form", method="post")]
        here = f"/callbacks/{callback_id}/"
        if step != "reject":
            assert f"{here}{step}" in forms
        response = setup.does(callback_id, step, why=f"because of {step}")
        assert (response.status_code, response.headers["Location"]) == (
            303,
            f"/callbacks/{callback_id}",
        )
        row = setup.row(callback_id)
        assert (row.status, row.status_reason) == (status, f"because of {step}")
        assert actions(setup.world)[-1] == (action, "done")
        text = setup.page(callback_id)
        assert f"because of {step}" in text
        assert mark in [mark for _, mark in progress_steps(setup.admin)]


def test_overview_reports_pending_and_suspended_callbacks(setup: CallbackSetup) -> None:
    callback_id, browser = registered(setup.agent), setup.admin

    def told() -> dict[str, str]:
        browser.get("/overview")
        needs = browser.page.all("ol", **{"class": "alerts"})
        lines = [line for found in needs for line in found.all("li")]
        steps = {line.one("strong").text: line.all("a")[-1].attributes["href"] for line in lines}
        return {words: leads for words, leads in steps.items() if "callback" in words}

    suspended = "/callbacks?state=suspended"
    assert told() == {"1 callback is pending approval": "/callbacks?state=pending_approval"}
    asks = browser.page.one("ol", **{"class": "alerts"}).text
    assert "hooks.example.com for " in asks, "the alert names the agent and the host"
    assert "Oldest: " in asks
    for step, then in (
        ("approve", {}),
        ("suspend", {"1 callback is suspended": suspended}),
    ):
        setup.page(callback_id)
        setup.does(callback_id, step)
        assert told() == then
    browser.get(suspended)
    assert f"/callbacks/{callback_id}" in [a.attributes["href"] for a in browser.page.all("a")]


@pytest.mark.parametrize("why", ["", "   ", "x" * 501])
def test_decision_without_valid_reason_returns_422(setup: CallbackSetup, why: str) -> None:
    add_colleague(setup.world)
    callback_id = registered(setup.agent)
    response = setup.does(callback_id, "approve", why=why)
    assert response.status_code == 422
    assert "Enter a reason" in setup.admin.page.text
    assert setup.row(callback_id).status == "pending_approval"


def test_conflicting_decision_returns_409_with_explanation(setup: CallbackSetup) -> None:
    first = registered(setup.agent)
    second = registered(setup.agent, url="https://b.example.com/in")
    assert "Another callback" not in setup.page(second)
    assert setup.does(first, "approve").status_code == 303
    assert "Another callback already delivers" in setup.page(second)
    response = setup.does(second, "approve", why="the other one")
    assert response.status_code == 409
    assert "already delivers this agent" in setup.admin.page.text
    assert setup.admin.page.one("textarea", id="why").raw.strip() == "the other one"
    assert setup.row(second).status == "pending_approval"
    assert setup.does(second, "resume").status_code == 409
    assert setup.does(first, "suspend").status_code == 303
    call_out_to(setup.world, error="it is not there")
    response = setup.does(first, "resume")
    assert response.status_code == 409
    assert "host no longer resolves" in setup.admin.page.text
    assert "challenge failed" not in setup.admin.page.text
    assert setup.row(first).status == "suspended"


def test_challenge_is_resent_outside_a_transaction(setup: CallbackSetup) -> None:
    setup.outside.receiver.failing = FailureCause.TIMEOUT
    refused = register(setup.agent)
    callback_id = refused.json["callback_id"]
    text = setup.page(callback_id)
    assert "Failed. The connection failed" in text
    assert progress_steps(setup.admin)[1] == ("Challenge failed", "bad")
    assert setup.does(callback_id, "challenge").status_code == 409
    assert "The challenge failed." in setup.admin.page.text
    setup.outside.receiver.failing = None
    answering = setup.outside.receiver.answering

    def look(told: dict[str, Any]) -> bytes:
        # SQLite has one writer, so this would block if a transaction were open.
        setup.world.state.database.run(
            lambda s: s.execute(update(Callback).values(max_in_flight=Callback.max_in_flight))
        )
        return answering(told)

    setup.outside.receiver.answering = look
    assert setup.does(callback_id, "challenge").status_code == 303
    assert setup.row(callback_id).status == "pending_approval"
    entry = audit_entries(setup.world)[-1]
    assert (entry.action, entry.outcome, entry.actor_kind) == (
        "callback.challenge",
        "done",
        "member",
    )


def test_challenges_are_rate_limited_per_host(setup: CallbackSetup) -> None:
    callback_id = registered(setup.agent)
    answers = [setup.does(callback_id, "challenge").status_code for _ in range(10)]
    assert answers == [303] * 9 + [409]
    assert "Nothing was sent." in setup.admin.page.text


def test_rotated_secret_is_shown_once_and_old_one_stays_valid(setup: CallbackSetup) -> None:
    callback_id = registered(setup.agent)
    setup.does(callback_id, "secret")
    response = setup.admin.follow()
    assert response.status_code == 200
    assert "no-store" in response.headers["Cache-Control"]
    found = sorted(set(re.findall(r"whsec_[A-Za-z0-9+/=]+", response.text)))
    assert len(found) == 1
    assert found[0] not in setup.admin.get(f"/callbacks/{callback_id}").text
    assert SECRET not in setup.admin.answer.text
    secrets = setup.world.state.challenger.secrets
    raw = setup.row(callback_id).callback_id
    live = setup.world.state.database.run(lambda s: secrets.load_live(s, raw, database_now(s)))
    assert live == [found[0], SECRET]
    assert actions(setup.world)[-1] == ("callback.secret", "done")
    assert found[0] not in str(audit_entries(setup.world))


def test_attempts_show_their_outcome_and_are_paginated(setup: CallbackSetup) -> None:
    callback_id = registered(setup.agent)
    setup.does(callback_id, "approve")
    assert "No deliveries yet." in setup.page(callback_id)
    raw = setup.row(callback_id).callback_id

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

    setup.world.state.database.run(tried)
    setup.page(callback_id)
    seen = []
    while True:
        rows = setup.admin.page.one("table", **{"class": "attempts"}).one("tbody").all("tr")
        seen += [int(row.all("td")[0].text.split()[1]) for row in rows]
        more = setup.admin.page.all("a", rel="next")
        if not more:
            break
        assert setup.admin.get(more[0].attributes["href"]).status_code == 200
    assert seen == [219 - number for number in range(20)]
    assert "HTTP 200 OK" in setup.admin.page.text
    assert setup.admin.get(f"/callbacks/{callback_id}?page=forged").status_code == 404


def test_decisions_require_recent_authentication(setup: CallbackSetup) -> None:
    callback_id = registered(setup.agent)
    token = setup.admin.token()
    setup.world.pass_time(601)
    setup.page(callback_id)
    assert "Approve callback" in setup.admin.page.buttons()
    for step in ("approve", "resume", "challenge", "secret"):
        response = setup.admin.post(
            f"/callbacks/{callback_id}/{step}", {"csrf": token, "why": "agreed"}
        )
        assert response.headers["Location"].startswith("/sign-in/again"), step
    assert setup.row(callback_id).status == "pending_approval"


def test_suspending_and_rejecting_need_no_recent_authentication(setup: CallbackSetup) -> None:
    callback_id = registered(setup.agent)
    form = {"csrf": setup.admin.token(), "why": "agreed"}
    setup.admin.post(f"/callbacks/{callback_id}/approve", form)
    setup.world.pass_time(601)
    for step, status in (("suspend", "suspended"), ("reject", "rejected")):
        setup.admin.post(f"/callbacks/{callback_id}/{step}", form)
        assert setup.row(callback_id).status == status


def test_member_can_view_but_not_change_callbacks(setup: CallbackSetup) -> None:
    callback_id = registered(setup.agent)
    other = signed_in(setup.world, email="o@example.com")
    other.get(f"/callbacks/{callback_id}")
    assert "Only a tenant admin can manage this callback." in other.page.text
    assert not [f for f in other.page.all("form") if callback_id in f.attributes.get("action", "")]
    form = {"csrf": other.token(), "why": "agreed"}
    for step in STEPS:
        assert other.post(f"/callbacks/{callback_id}/{step}", form).status_code == 403, step
    assert setup.row(callback_id).status == "pending_approval"


def test_callbacks_of_other_tenants_return_404(setup: CallbackSetup) -> None:
    one = registered(setup.agent)
    setup.world.tenant("rival", "main")
    rival = signed_in(setup.world, tenant="rival", email="r@example.com", role=Role.TENANT_ADMIN)
    form = {"csrf": rival.token(), "why": "agreed"}
    sent = len(setup.outside.receiver.requests)
    for callback_id in (one, unknown_id("cb"), "x"):
        assert rival.get(f"/callbacks/{callback_id}").status_code == 404
        for step in STEPS:
            assert rival.post(f"/callbacks/{callback_id}/{step}", form).status_code == 404, step
    rival.get("/callbacks")
    assert "No callbacks yet" in rival.page.text
    assert len(setup.outside.receiver.requests) == sent
    secrets = select(CallbackSecret.secret_id)
    found = setup.world.state.database.run(lambda s: s.execute(secrets).all())
    assert len(found) == 1


def test_untrusted_text_is_escaped(setup: CallbackSetup) -> None:
    callback_id = registered(setup.agent, url="https://hooks.example.com/%3Cscript%3E?x=1")
    setup.does(callback_id, "reject", why="<script>alert(1)</script> \u202eevil")
    setup.page(callback_id)
    assert not [s for s in setup.admin.page.all("script") if s.text]
    assert "\\u202eevil" in setup.admin.page.text
