"""An event's page shows its finished steps, and their results with the payload."""

from __future__ import annotations

from typing import Any

import pytest

from restante.context import MAX_STEPS
from restante.models.members import Role
from tests.blueprints.console.support.browser import Browser, actions, signed_in
from tests.blueprints.console.support.payloads import IBAN, open_payload, set_redacted_paths
from tests.blueprints.support.erasure import change_project, erase
from tests.blueprints.support.events import settle
from tests.blueprints.support.failed_calls import PREFIX, TIMEOUT, build_error, build_record
from tests.blueprints.support.resources import expire_by_retention
from tests.blueprints.support.route_requests import ALL_TENANT
from tests.support.world import Caller, World

NAME = "<b>draft</b>"


@pytest.fixture
def event(alice: Caller, bob: Caller) -> dict[str, Any]:
    """A claimed event with one step."""
    bob.publish(alice, backoff={"base_seconds": 0, "max_seconds": 0})
    (claimed,) = alice.claim(consumer="laptop-1")
    settle(alice, claimed, "renew", step={"name": NAME, "result": {"iban": IBAN}})
    return claimed


def read_timeline(browser: Browser, event: dict[str, Any]) -> list[str]:
    browser.get(f"/events/{event['event_id']}")
    return [entry.text for entry in browser.page.all("div", **{"class": "entry"})]


def test_timeline_has_each_step_also_after_completion_and_in_the_archive(
    world: World, alice: Caller, event: dict[str, Any]
) -> None:
    world.keep_no_payloads()
    settle(alice, event, "release", error={"code": "boom", "message": "It broke."})
    (again,) = alice.claim(consumer="desktop-1")
    for name in ("review", "send"):
        world.pass_time(20)
        settle(alice, again, "renew", step={"name": name, "result": None})
    settle(alice, again, "ack")
    browser = signed_in(world)
    entries = read_timeline(browser, event)
    assert entries[2] == f"Step 1 finished: {NAME} by laptop-1 claim 1"
    assert entries[3].startswith("Attempt failed")
    assert entries[4:] == [
        "Step 2 finished: review by desktop-1 claim 2",
        "Step 3 finished: send",
        "Completed",
    ]
    assert "+20" in browser.page.all("div", **{"class": "time"})[5].text
    assert "the results of steps were deleted on completion" in browser.page.text
    expire_by_retention(world, alice)
    assert read_timeline(browser, event) == entries


def test_many_steps_are_folded_and_do_not_hide_a_failure(
    world: World, alice: Caller, event: dict[str, Any]
) -> None:
    settle(alice, event, "release", error={"code": "boom", "message": "It broke."})
    (again,) = alice.claim()
    for number in range(1, MAX_STEPS):
        settle(alice, again, "renew", step={"name": str(number), "result": 1})
    browser = signed_in(world)
    first, failure, folded, last, _ = read_timeline(browser, event)[2:]
    assert (first[:15], failure[:14]) == ("Step 1 finished", "Attempt failed")
    assert folded.startswith(f"Steps 2 to {MAX_STEPS - 1} finished")
    assert last == f"Step {MAX_STEPS} finished: {MAX_STEPS - 1}"
    names = browser.page.one("details", **{"class": "repeats"}).all("code")
    assert [name.text for name in names] == [str(number) for number in range(1, MAX_STEPS - 1)]


def test_results_are_shown_with_the_payload_and_audited(
    world: World, event: dict[str, Any]
) -> None:
    browser = signed_in(world)
    assert IBAN not in browser.get(f"/events/{event['event_id']}").text
    assert ("payload.read", "done") not in actions(world)
    assert IBAN in open_payload(browser, event["event_id"]).page.one("section", id="payload").text
    assert actions(world).count(("payload.read", "done")) == 1


def test_results_are_kept_as_long_as_a_completed_payload(
    world: World, alice: Caller, event: dict[str, Any]
) -> None:
    change_project(world.service("acme", "admin", ALL_TENANT), keep_payload_seconds=600)
    settle(alice, event, "ack")
    browser = open_payload(signed_in(world), event["event_id"])
    assert IBAN in browser.page.text
    url = browser.answer.request.url
    world.pass_time(601)
    assert IBAN not in browser.get(url).text
    assert "the results of steps are no longer kept" in browser.page.text


@pytest.mark.parametrize("end", ["renew", "reject"])
def test_redaction_rule_withholds_names_and_results(
    world: World, alice: Caller, event: dict[str, Any], end: str
) -> None:
    set_redacted_paths(world, "/n")
    settle(alice, event, end)
    for role, sees_all in ((Role.OPERATOR, False), (Role.TENANT_ADMIN, True)):
        browser = signed_in(world, role=role, email=f"{role}@example.com")
        assert read_timeline(browser, event)[2].startswith("Step 1 finished")
        if end == "renew":  # The page of a quarantined event shows the payload at once.
            open_payload(browser, event["event_id"])
        assert [text in browser.answer.text for text in ("draft", IBAN)] == [sees_all] * 2


def test_quarantined_event_says_that_a_redrive_keeps_its_steps(
    world: World, alice: Caller, event: dict[str, Any]
) -> None:
    settle(alice, event, "reject")
    assert (
        "A redrive keeps the 1 finished step."
        in signed_in(world).get(f"/events/{event['event_id']}").text
    )


def test_erased_event_shows_no_step(world: World, event: dict[str, Any]) -> None:
    erase(world.service("acme", "admin", ALL_TENANT), event)
    assert not [entry for entry in read_timeline(signed_in(world), event) if "Step" in entry]


def test_results_that_the_page_cuts_off_can_be_downloaded(
    world: World, alice: Caller, event: dict[str, Any]
) -> None:
    for name in ("a", "b", "c"):
        settle(alice, event, "renew", step={"name": name, "result": name * 150_000})
    browser = open_payload(signed_in(world), event["event_id"])
    path = f"/events/{event['event_id']}/steps"
    assert browser.send(path).json["steps"]["c"] == "c" * 150_000
    assert actions(world).count(("payload.read", "done")) == 2
    set_redacted_paths(world, "/n")
    assert browser.post(path, {"csrf": browser.token()}).status_code == 404


def test_timeline_lists_failed_calls_but_does_not_count_them(
    world: World, alice: Caller, event: dict[str, Any]
) -> None:
    error = build_error("<i>No stock.</i>")
    settle(alice, event, "renew", step=build_record(1, {"ship": [error], "mail": [error]}))
    settle(alice, event, "renew", step=build_record(2, {"ship": [error, TIMEOUT], "mail": []}))
    settle(alice, event, "renew", step={"name": "refund", "result": 1})
    settle(alice, event, "reject")
    browser = signed_in(world)
    assert read_timeline(browser, event)[3:7] == [
        "Call failed: mail StockError: <i>No stock.</i>",
        "Call failed: ship StockError: <i>No stock.</i>",
        "Call failed: ship It timed out or was cancelled.",
        "Step 2 finished: refund",
    ]
    assert "keeps the 2 finished steps" in browser.page.text
    assert "Results of steps" in browser.page.text
    assert PREFIX not in browser.page.text


def test_redaction_hides_the_name_and_the_error_of_a_failed_call(
    world: World, alice: Caller, event: dict[str, Any]
) -> None:
    settle(alice, event, "renew", step=build_record(1))
    set_redacted_paths(world, "/iban")
    browser = signed_in(world, role=Role.OPERATOR)
    assert read_timeline(browser, event)[3] == "Call failed"
    assert ("payload.read", "done") not in actions(world)


def test_reading_failed_calls_is_audited_once(
    world: World, alice: Caller, event: dict[str, Any]
) -> None:
    settle(alice, event, "renew", step=build_record(1))
    browser = signed_in(world)
    for _ in range(2):
        read_timeline(browser, event)
    assert actions(world).count(("payload.read", "done")) == 1


def test_failed_calls_end_with_the_payload(
    world: World, alice: Caller, event: dict[str, Any]
) -> None:
    world.keep_no_payloads()
    settle(alice, event, "renew", step=build_record(1))
    settle(alice, event, "ack")
    assert read_timeline(signed_in(world), event)[3:] == ["Completed"]


def test_many_failed_calls_are_folded_with_the_steps_between_them(
    world: World, alice: Caller, event: dict[str, Any]
) -> None:
    for number in range(1, 4):
        settle(alice, event, "renew", step=build_record(number, {str(number): [TIMEOUT] * 260}))
        if number < 3:
            settle(alice, event, "renew", step={"name": f"fallback {number}", "result": 1})
    browser = signed_in(world)
    first, step, later, last, _ = read_timeline(browser, event)[2:]
    assert first.startswith("Steps 1 to 2 finished and 520 calls failed")
    assert step == "Step 3 finished: fallback 2"
    assert (later[:16], last[:14]) == ("259 calls failed", "Call failed: 3")
    settle(alice, event, "renew", step=build_record(4, {"4": [TIMEOUT] * 5000}))
    settle(alice, event, "renew", step={"name": "end", "result": 1})
    folded, rest, step, _ = read_timeline(browser, event)[2:]
    assert folded.startswith("Steps 1 to 3 finished and 1,000 calls failed")
    assert "restante event show" in rest
    assert step == "Step 4 finished: end"
