"""Export CSV downloads the events that the list's filter selects."""

from __future__ import annotations

import csv
import io

import pytest
from werkzeug.test import TestResponse

from restante.models.members import Role
from restante.reporting.search import event_rows
from restante.storage import search_steps
from tests.blueprints.console.support.browser import Browser, audit_entries, signed_in
from tests.blueprints.console.support.payloads import set_redacted_paths
from tests.blueprints.support.asks import run_timers
from tests.blueprints.support.events import settle
from tests.blueprints.support.past_jobs import Jobs
from tests.support.world import Caller, World


def export(browser: Browser, query: str = "") -> TestResponse:
    return browser.post(f"/events/export{query}", {"csrf": browser.token()})


def parse(response: TestResponse) -> list[dict[str, str]]:
    assert response.text.startswith("\ufeff")
    return list(csv.DictReader(io.StringIO(response.text[1:])))


@pytest.mark.all_databases
@pytest.mark.usefixtures("database")
def test_row_has_the_title_result_and_cost_as_text(world: World) -> None:
    jobs = Jobs.create(world)
    event_id = jobs.play(title="=1+1", ordering_key="@k")
    jobs.start()
    jobs.finish(result="x" * 50_000)
    jobs.start()
    jobs.finish(result='-1, "two"\nthree')
    jobs.start()
    settle(jobs.writer, jobs.claimed, "reject", reason="+No")
    browser = jobs.person.browser
    browser.get("/events?recipient=writer")
    rejected, text, long, row = parse(browser.send("/events/export?recipient=writer"))
    assert (row["event_id"], row["title"], row["ordering_key"]) == (event_id, "'=1+1", "'@k")
    assert (row["status"], row["result"]) == ("completed", '{"sent": true}')
    assert (row["cost_usd"], row["input_tokens"], row["output_tokens"]) == ("0.25", "7", "")
    assert row["created_at"] < row["finished_at"]
    assert text["result"] == '\'-1, "two"\nthree'
    assert (long["result"][-2:], len(long["result"]) < 32_767) == ("x…", True)
    assert (rejected["status"], rejected["error_message"]) == ("quarantined", "'+No")
    entry = audit_entries(world)[-1]
    assert (entry.action, entry.reason) == ("event.export", "Filtered by recipient writer")


@pytest.mark.all_databases
@pytest.mark.usefixtures("database")
def test_export_streams_each_match_once_without_an_open_transaction(
    world: World, alice: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(event_rows, "PAGE_SIZE", 2)
    monkeypatch.setattr(search_steps, "SCAN_LIMIT", 3)
    types = "aabbbbbbbbaaabbbb"
    ids = [alice.publish(alice, type=name)[0]["event_id"] for name in types]
    browser, text = signed_in(world), ""
    for part in export(browser, "?type=a").iter_encoded():
        assert part.count(b"\n") <= 2
        text += part.decode()
        if "evt_" in text:
            alice.publish(alice, type="a")
    wanted = [event_id for event_id, name in zip(ids, types, strict=True) if name == "a"]
    assert [row[0] for row in csv.reader(io.StringIO(text))][1:] == wanted[::-1]


@pytest.mark.all_databases
@pytest.mark.usefixtures("database")
def test_export_has_the_scheduled_events_that_match(world: World, alice: Caller) -> None:
    alice.publish(alice, type="a", delay_seconds=600)
    browser = signed_in(world)
    browser.get("/events")
    assert "Export CSV" in browser.page.buttons()
    alice.publish(alice, type="b", delay_seconds=600)
    alice.publish(alice, type="a")
    for query, statuses in {
        "": ["scheduled", "scheduled", "pending"],
        "?type=a&recipient=alice": ["scheduled", "pending"],
        "?status=scheduled": ["scheduled", "scheduled"],
        "?status=pending": ["pending"],
        "?since=1h": ["pending"],
    }.items():
        assert [row["status"] for row in parse(export(browser, query))] == statuses, query


def test_event_that_becomes_due_during_the_export_is_in_it_once(
    world: World, alice: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(event_rows, "PAGE_SIZE", 1)
    ids = [alice.publish(alice, delay_seconds=delay)[0]["event_id"] for delay in (5, 6, 7)]
    parts = export(signed_in(world)).iter_encoded()
    text = next(parts) + next(parts)
    run_timers(world, 10)
    assert len(alice.claim(limit=3)) == 3
    text += b"".join(parts)
    assert [text.decode().count(event_id) for event_id in ids] == [1, 1, 1]


@pytest.mark.all_databases
@pytest.mark.usefixtures("database")
def test_row_has_the_failure_before_a_later_step_and_a_negative_result(world: World) -> None:
    jobs = Jobs.create(world)
    jobs.start()
    error = {"code": "E_BUSY", "message": "Try later"}
    settle(jobs.writer, jobs.claimed, "release", error=error, delay_seconds=0)
    jobs.claim()
    jobs.step("send")
    jobs.finish(result=-5)
    (row,) = parse(export(jobs.person.browser))
    assert (row["status"], row["attempts"], row["result"]) == ("completed", "2", "-5")
    assert (row["error_code"], row["error_message"]) == ("E_BUSY", "Try later")


def test_export_says_that_it_stopped_after_a_sign_out(
    world: World, alice: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(event_rows, "PAGE_SIZE", 1)
    for _ in range(3):
        alice.publish(alice)
    browser = signed_in(world)
    parts = export(browser).iter_encoded()
    while b"evt_" not in next(parts):
        pass
    browser.post("/sign-out", {"csrf": browser.token()})
    (last,) = parts
    assert b"incomplete" in last


def test_export_respects_redaction_roles_and_tenants(world: World) -> None:
    jobs = Jobs.create(world)
    jobs.play(title="Secret")
    set_redacted_paths(world, "/iban")
    admin = signed_in(world, role=Role.TENANT_ADMIN, email="admin@example.com")
    assert {row["title"] + row["result"] for row in parse(export(jobs.person.browser))} == {""}
    assert parse(export(admin))[-1]["title"] == "Secret"
    assert export(signed_in(world, role=Role.REVIEWER, email="r@example.com")).status_code == 403
    world.tenant("rival", "main")
    assert parse(export(signed_in(world, tenant="rival", email="x@example.com"))) == []
    for wrong in ("?tpye=a", "?since=yesterday"):
        assert export(admin, wrong).status_code == 422
