"""An error's stack trace reaches the console, and never the sender."""

from __future__ import annotations

import re

import pytest

from restante.inbox.events.failures import MAX_TRACE_BYTES
from restante.models.members import Role
from tests.blueprints.console.support.browser import actions, signed_in
from tests.blueprints.console.support.failures import FUNCTION, TRACE, fail_next
from tests.blueprints.console.support.payloads import open_payload, set_redacted_paths
from tests.support.databases.markers import find_marker
from tests.support.paths import ROOT
from tests.support.world import Caller, World


@pytest.mark.parametrize("route", ["release", "settle", "claim", "turn"])
def test_trace_is_stored_once_and_shown_only_by_an_audited_read(
    world: World, alice: Caller, bob: Caller, route: str, caplog: pytest.LogCaptureFixture
) -> None:
    event_id = alice.publish(bob, max_attempts=1, report=["quarantined"])[0]["event_id"]
    assert fail_next(bob, route).status_code == 200
    assert len(find_marker(world.state.database, FUNCTION)) == 1
    browser = signed_in(world)
    for response in (
        alice.get(f"events/{event_id}"),
        bob.get(f"A/inbox/{event_id}"),
        browser.get(f"/events/{event_id}", headers={"Sec-Fetch-Site": "cross-site"}),
    ):
        assert ("KeyError" in response.text, FUNCTION in response.text) == (True, False)
    assert FUNCTION not in str(alice.claim()) + caplog.text
    browser.submit(f"/events/{event_id}/payload#trace")
    assert f'"<script>", line 7, in {FUNCTION}' in browser.page.one("div", id="trace").text
    assert actions(world)[-1] == ("payload.read", "done")


def test_error_code_links_to_the_quarantine_only_after_the_last_attempt(
    world: World, alice: Caller
) -> None:
    (event,) = alice.publish(alice, max_attempts=2)
    browser = signed_in(world)
    for links in ([], ["KeyError"]):
        fail_next(alice)
        browser.get(f"/events/{event['event_id']}")
        assert [link.text for link in browser.page.one("div", id="last-error").all("a")] == links


def test_trace_is_used_only_to_store_it_and_for_the_audited_read() -> None:
    reads = re.compile(
        r'(?<!telemetry)(?<!sdk)\.trace\b|"trace"|trace: Mapped|select\(\s*EventFailure(\.__table__)?[,)]'
    )
    folders = ("restante", "restante_server", "blueprints")
    paths = [path for folder in folders for path in (ROOT / folder).rglob("*.py")]
    assert {
        path.relative_to(ROOT).as_posix() for path in paths if reads.search(path.read_text())
    } == {
        "restante/inbox/leasing/schemas.py",
        "restante/inbox/events/failures.py",
        "restante/models/inbox.py",
        "restante/reporting/events/event_detail.py",
        "restante_server/cli/event_details.py",  # Prints what the audited read returned.
    }


def test_redaction_withholds_the_trace_from_members(
    world: World, alice: Caller, bob: Caller
) -> None:
    set_redacted_paths(world, "/n")
    event_id = alice.publish(bob)[0]["event_id"]
    fail_next(bob)
    assert FUNCTION not in open_payload(signed_in(world), event_id).answer.text
    admin = signed_in(world, role=Role.TENANT_ADMIN, email="admin@example.com")
    assert FUNCTION in open_payload(admin, event_id).answer.text


def test_cause_has_an_audited_button_for_its_trace(
    world: World, alice: Caller, bob: Caller
) -> None:
    event_id = alice.publish(bob, max_attempts=1)[0]["event_id"]
    fail_next(bob)
    path = "/quarantine/causes/" + bob.get(f"A/inbox/{event_id}").json["failure_signature"]
    browser = signed_in(world)
    assert FUNCTION not in browser.get(path).text
    assert browser.page.one("section", id="trace").one("button").text == "Show stack trace"
    browser.submit(f"{path}#trace")
    assert FUNCTION in browser.page.one("section", id="trace").text
    assert actions(world)[-1] == ("payload.read", "done")
    set_redacted_paths(world, "/n")
    assert "Show stack trace" not in browser.get(path).text
    browser.submit(f"{path}#sample")
    assert FUNCTION not in browser.page.text
    assert "Only a tenant admin can see the stack trace" in browser.page.text


def test_next_failure_replaces_the_trace(world: World, alice: Caller, bob: Caller) -> None:
    alice.publish(bob)
    fail_next(bob)
    fail_next(bob, trace="")
    assert not find_marker(world.state.database, FUNCTION)


@pytest.mark.parametrize("character", ["x", "🎈", "\x01"])
def test_trace_is_limited_in_bytes(alice: Caller, bob: Caller, character: str) -> None:
    alice.publish(bob)
    trace = character * (MAX_TRACE_BYTES // len(character.encode()))
    assert fail_next(bob, trace=trace).status_code == 200
    refused = fail_next(bob, trace=trace + "x")
    assert (refused.status_code, refused.json["errors"][0]["pointer"]) == (422, "/error/trace")


@pytest.mark.parametrize(
    ("event_type", "error", "label"),
    [
        ("refund", {}, "KeyError in refund"),
        ("order", {"message": "no price"}, "KeyError (no price)"),
        ("order", {"trace": TRACE.replace(FUNCTION, "other")}, "KeyError, stack trace "),
    ],
)
def test_overview_names_what_distinguishes_two_causes(
    world: World, alice: Caller, bob: Caller, event_type: str, error: dict[str, str], label: str
) -> None:
    alice.publish(bob, type="order", max_attempts=1)
    fail_next(bob)
    alice.publish(bob, type=event_type, max_attempts=1)
    fail_next(bob, **error)
    browser = signed_in(world)
    browser.get("/overview")
    assert label in browser.page.text


def test_trace_sent_as_the_message_unfolds_in_a_form(
    world: World, alice: Caller, bob: Caller
) -> None:
    event_id = alice.publish(bob, max_attempts=1)[0]["event_id"]
    fail_next(bob, message=TRACE)
    cause = bob.get(f"A/inbox/{event_id}").json["failure_signature"]
    browser = signed_in(world)
    browser.get(f"/quarantine/redrive?failure_signature={cause}")
    assert "Full error" in browser.page.text
    assert browser.page.one("mark").text == "KeyError: 'text'"


@pytest.mark.parametrize(
    ("code", "field", "form"),
    [
        ("E", "message", "Error code: 400 - {'id': '" + "1" * 300 + "', 'message': '%s'}"),
        ("E", "message", "The call failed. " * 30 + "%s"),
        ("E", "message", "1 validation error for Order\nprice\n  %s"),
        ("harness_error", "trace", "Codex: %s"),
    ],
)
def test_quarantine_shows_what_tells_two_causes_apart(
    world: World, alice: Caller, bob: Caller, code: str, field: str, form: str
) -> None:
    reasons = ["prompt is too long", "credit balance is too low"]
    for reason in reasons:
        alice.publish(bob, max_attempts=1)
        fail_next(bob, code=code, **{field: form % reason})
    browser = signed_in(world)
    browser.get("/quarantine")
    assert [reason for reason in reasons if reason in browser.page.text] == reasons
    set_redacted_paths(world, "/n")
    assert (reasons[0] in browser.get("/quarantine").text) == (field == "message")


def test_quarantined_event_shows_its_error_once_with_trace_and_payload(
    world: World, alice: Caller
) -> None:
    (event,) = alice.publish(alice, max_attempts=1, payload={"iban": "DE02", "city": "Bergen"})
    fail_next(alice, message="The ledger is down")
    browser, path = signed_in(world), f"/events/{event['event_id']}"

    def count_texts() -> list[int]:
        texts = ("The ledger is down", FUNCTION, "DE02", "Bergen")
        return [browser.page.text.count(text) for text in texts]

    browser.get(path, headers={"Sec-Fetch-Site": "cross-site"})
    assert count_texts() == [1, 0, 0, 0]
    browser.get(path)
    assert count_texts()[:2] == [1, 1]
    assert "DE02" in browser.page.text
    poll_url = browser.page.one("div", id="poll").attributes["hx-get"]
    browser.get(poll_url, headers={"HX-Request": "true", "HX-Trigger": "poll"})
    assert "data-keep" in browser.page.one("section", id="payload").attributes
    assert actions(world).count(("payload.read", "done")) == 1
    set_redacted_paths(world, "/iban")
    browser.get(path)
    assert count_texts()[:3] == [1, 0, 0]
    assert "Bergen" in browser.page.text
