"""Test that no feature takes the numbers that a restore skips for events, posts or claims."""

from __future__ import annotations

from functools import partial

import pytest

from restante.models.members import Role
from restante.operations.restore import restore_inboxes, restore_memory, restore_rooms
from restante.reporting.stats.arrivals import count_arrivals
from restante.storage.numbering import SKIP_SIZE
from tests.blueprints.console.support.browser import signed_in
from tests.blueprints.support.administration import run_bulk_jobs
from tests.blueprints.support.events import settle
from tests.blueprints.support.route_requests import ALL_TENANT
from tests.support.jobs import make_job
from tests.support.world import Caller, World

pytestmark = pytest.mark.usefixtures("database")


@pytest.fixture
def manager(world: World) -> Caller:
    return world.service("acme", "boss", ALL_TENANT)


def restore(world: World) -> None:
    restore_inboxes(world.state.database)
    restore_memory(world.state.database)
    restore_rooms(world.state.database)


def create_room(member: Caller) -> str:
    body = {"name": "r", "project": "main", "members": [member.id]}
    return f"rooms/{member.post('rooms', body).json['room_id']}"


def test_cursor_commit_completes_events_that_were_never_claimed(
    world: World, alice: Caller
) -> None:
    (event,) = alice.publish(alice, delay_seconds=15)
    restore(world)
    world.pass_time(16)
    cursor = alice.get("A/inbox").json["next_cursor"]
    assert alice.post("A/inbox/commit", {"through_cursor": cursor}).json["completed"] == 1
    ack = alice.post(f"A/inbox/{event['event_id']}/ack", {"claim_generation": SKIP_SIZE})
    assert ack.status_code == 409


def test_old_cursor_is_not_told_that_retention_removed_events(world: World, alice: Caller) -> None:
    restore(world)
    gone = alice.get("A/inbox?after_cursor=0").json
    assert (gone["reason"], gone["lost"]) == ("epoch", None)


def test_unread_assignment_moves_on(
    world: World, alice: Caller, bob: Caller, manager: Caller
) -> None:
    work = {"project": "main", "payload": {}, "candidates": [alice.id, bob.id]}
    first = manager.post("assignments", work | {"unread_timeout_seconds": 10}).json
    restore(world)
    world.pass_time(60)
    make_job("assignments", world.state.database).run_once()
    assert len((bob if first["agent_id"] == alice.id else alice).claim()) == 1


def test_redrive_needs_no_force(world: World, alice: Caller, manager: Caller) -> None:
    event_id = manager.publish(alice)[0]["event_id"]
    alice.claim()
    alice.post(f"A/inbox/{event_id}/reject", {"claim_generation": 1, "reason": "no"})
    restore(world)
    manager.post("admin/quarantine/redrive", {"event_ids": [event_id], "reason": "fixed"})
    run_bulk_jobs(world)
    assert len(alice.claim()) == 1


def test_statistics_include_earlier_events(world: World, alice: Caller) -> None:
    alice.publish(alice)
    restore(world)
    settle(alice, alice.claim()[0])
    assert alice.get("A/inbox/stats?last_claim=true").json["last_claimed_at"] is not None
    assert len(world.state.database.run(partial(count_arrivals, after=b"")).counts) == 1


def test_console_counts_events_and_claims(world: World, alice: Caller) -> None:
    (event,) = alice.publish(alice)
    restore(world)
    browser = signed_in(world, role=Role.TENANT_ADMIN)
    assert 'id="checklist-title"' in browser.get("/overview").text
    assert "never claimed" in browser.get(f"/events/{event['event_id']}").text
    settle(alice, alice.claim()[0])
    browser.get(f"/inboxes/{alice.id}")
    assert browser.page.one("a", href="?status=completed").one("b").text == "1"


def test_console_counts_posts(world: World, alice: Caller) -> None:
    room = create_room(alice)
    for _ in range(2):
        alice.post(f"{room}/posts", {"content": "a"})
        restore(world)
    browser = signed_in(world)
    browser.get("/rooms")
    assert "2 messages" in browser.page.text
    assert "None" not in browser.page.one("table").text
