"""Test how releases with `outage` start an outage, what ends it, and how the console shows it."""

from __future__ import annotations

from typing import Any

import pytest

from restante.inbox.state.outages import MAX_REPORT_GAP
from restante.models.members import Role
from tests.blueprints.console.support.browser import signed_in, visit
from tests.blueprints.console.support.failures import OUTAGE, OUTAGE_REASON, report_outage
from tests.blueprints.console.support.pages import alert_titles, list_alerts
from tests.blueprints.support.assignments import assign
from tests.blueprints.support.erasure import erase
from tests.blueprints.support.events import settle
from tests.blueprints.support.route_requests import ALL_TENANT
from tests.support.world import Caller, World

ERROR = {"code": "boom", "message": "It broke."}
ALERT = "alice is waiting out an outage"


@pytest.fixture
def event(alice: Caller, bob: Caller) -> dict[str, Any]:
    """The first of two events in Alice's inbox."""
    (first,) = bob.publish(alice)
    bob.publish(alice)
    return first


def shows_outage(world: World, agent: Caller) -> bool:
    return bool(visit(world, f"/inboxes/{agent.id}").page.all("div", id="outage"))


def test_console_shows_the_escaped_reason_and_the_sender_gets_none(
    world: World, alice: Caller, bob: Caller, event: dict[str, Any]
) -> None:
    report_outage(alice)
    assignment_id = assign(bob, alice)["assignment_id"]
    world.pass_time(900)
    report_outage(alice)
    path = f"events/{event['event_id']}"
    for url in ("/overview", f"/inboxes/{alice.id}", f"/assignments/{assignment_id}", f"/{path}"):
        page = visit(world, url).page
        assert {quote.text for quote in page.all("q")} == {OUTAGE_REASON}
        assert "which is offline" not in page.text
    assert "Released during an outage, without using an attempt (2 times)" in page.text
    assert "Outage" in visit(world, "/inboxes").page.one("tbody").text
    assert "alice" not in visit(world, "/inboxes?state=away").page.one("tbody").text
    assert bob.get(path).json["status"] == "pending"
    assert "Usage limit" not in bob.get(path).text


@pytest.mark.usefixtures("event")
@pytest.mark.parametrize("endpoint", ["settle", "claim", "turn"])
def test_batches_report_outages(world: World, alice: Caller, endpoint: str) -> None:
    first, second = (
        {"event_id": e["event_id"], "claim_generation": 1} for e in alice.claim(limit=2)
    )
    body = {"ack": [first], "release": [second | {"outage": OUTAGE}]}
    response = alice.post(f"A/inbox/{endpoint}", body, headers={"Idempotency-Key": "k"})
    assert response.status_code == 200, response.text
    assert shows_outage(world, alice)


def test_refused_release_records_nothing(
    world: World, alice: Caller, bob: Caller, event: dict[str, Any]
) -> None:
    _, other = alice.claim(limit=2)
    path, body = f"A/inbox/{event['event_id']}/release", {"claim_generation": 1, "outage": OUTAGE}
    for invalid, pointer in (
        ({"error": ERROR}, "/outage"),
        ({"outage": {"reason": ""}}, "/outage/reason"),
        ({"outage": {"reason": "x" * 501}}, "/outage/reason"),
    ):
        assert [e["pointer"] for e in alice.post(path, body | invalid).json["errors"]] == [pointer]
    assert alice.post(path, body | {"claim_generation": 2}).status_code == 409
    assert bob.post(path, body).status_code == 404
    turn = {
        "release": body | {"event_id": event["event_id"]},
        "ack": {"event_id": other["event_id"], "claim_generation": 2},
    }
    assert alice.post("A/inbox/turn", turn).status_code == 409
    assert not shows_outage(world, alice)


@pytest.mark.usefixtures("database", "event")
@pytest.mark.parametrize(
    ("action", "fields", "continues"),
    [
        ("ack", {}, False),
        ("ack", {"result": {"skipped": True}}, True),
        ("release", {"error": ERROR}, True),
        ("reject", {"reason": "No."}, True),
        ("release", {}, True),
        ("renew", {}, True),
    ],
)
def test_only_a_success_ends_the_outage(
    world: World, alice: Caller, action: str, fields: dict[str, Any], *, continues: bool
) -> None:
    first, second = alice.claim(limit=2)
    settle(alice, first, "release", outage=OUTAGE)
    settle(alice, second, action, **fields)
    assert shows_outage(world, alice) is continues


@pytest.mark.usefixtures("database", "event")
def test_outage_needs_attention_from_15_minutes_until_the_reports_stop(
    world: World, alice: Caller
) -> None:
    first, _abandoned = alice.claim(limit=2)
    settle(alice, first, "release", outage=OUTAGE)
    world.pass_time(600)
    assert list_alerts(world) == []
    report_outage(alice)
    world.pass_time(300)
    assert list_alerts(world) == [ALERT]
    world.pass_time(3600)
    assert list_alerts(world) == [ALERT], (
        "The agent is neither offline nor overdue for another reason."
    )
    world.pass_time(MAX_REPORT_GAP.total_seconds() - 3600)
    assert "alice is offline and has pending events" in list_alerts(world)
    assert not shows_outage(world, alice)
    report_outage(alice)
    assert shows_outage(world, alice)
    assert list_alerts(world) == ["alice has overdue events"], "This is a new outage."


@pytest.mark.usefixtures("database")
@pytest.mark.parametrize("ending", ["ack", "reject"])
def test_event_that_keeps_reporting_among_successes_needs_attention(
    world: World, alice: Caller, bob: Caller, ending: str
) -> None:
    (stuck,) = bob.publish(alice)
    for expected in ([], [], ["An event of alice keeps reporting an outage"]):
        world.pass_time(450)
        bob.publish(alice)
        report_outage(alice)
        settle(alice, alice.claim(limit=1, probe=True)[0])
        assert list_alerts(world) == expected
    assert visit(world, "/overview").page.all("a", href=f"/events/{stuck['event_id']}")
    assert not shows_outage(world, alice)
    settle(alice, alice.claim()[0], ending, **({"reason": "No."} if ending == "reject" else {}))
    assert not [title for title in list_alerts(world) if "outage" in title]


@pytest.mark.usefixtures("database")
def test_probe_takes_turns_within_the_limits(world: World, alice: Caller, bob: Caller) -> None:
    admin = world.service("acme", "admin", ALL_TENANT)
    admin.call("PATCH", f"admin/agents/{alice.id}", json={"max_in_flight": 1})
    first, _, other = (bob.publish(alice, ordering_key=key)[0]["event_id"] for key in "aab")
    for expected in (first, other, first, other):
        (claimed,) = alice.claim(limit=5, probe=True)
        assert claimed["event_id"] == expected
        settle(alice, claimed, "release", outage=OUTAGE)


@pytest.mark.usefixtures("event")
def test_alert_covers_the_whole_tenant_and_no_other(
    world: World, alice: Caller, bob: Caller
) -> None:
    for _ in range(3):
        alice.publish(bob)
    report_outage(alice)
    world.pass_time(900)
    assert list_alerts(world) == [ALERT]
    world.tenant("globex", "main")
    assert alert_titles(visit(world, "/overview", "globex")) == []


@pytest.mark.usefixtures("event")
@pytest.mark.parametrize("action", ["pause", "disable"])
def test_paused_or_disabled_agent_has_no_outage(world: World, alice: Caller, action: str) -> None:
    report_outage(alice)
    browser = signed_in(world, role=Role.TENANT_ADMIN)
    browser.get(f"/inboxes/{alice.id}/settings")
    browser.send(f"/inboxes/{alice.id}/{action}")
    assert not shows_outage(world, alice)


def test_erasure_deletes_the_reason_and_an_empty_inbox_has_no_outage(
    world: World, alice: Caller, bob: Caller
) -> None:
    admin = world.service("acme", "admin", ALL_TENANT)
    first, second = (bob.publish(alice)[0] for _ in range(2))
    report_outage(alice)
    world.pass_time(900)
    erase(admin, second)
    assert "The reason was erased." in visit(world, f"/inboxes/{alice.id}").page.text
    assert list_alerts(world) == [ALERT]
    erase(admin, first)
    assert list_alerts(world) == []
    assert not shows_outage(world, alice)
