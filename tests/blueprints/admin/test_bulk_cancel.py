"""A job cancels the pending and scheduled events that match a filter."""

from __future__ import annotations

from typing import Any

import pytest
from sqlalchemy import update

from restante.bulk import waiting_events
from restante.models.accounts import Client
from tests.blueprints.support.administration import audited, run_bulk_jobs
from tests.blueprints.support.problems import pointers
from tests.support.world import Caller, World, verbs

pytestmark = [pytest.mark.all_databases, pytest.mark.usefixtures("database")]


PATH = "admin/events/cancel"


@pytest.fixture
def admin(world: World) -> Caller:
    return world.service("acme", "admin", ["tenant:events:cancel"])


def count(admin: Caller, **filters: Any) -> int:
    response = admin.post(PATH, {"filter": filters, "dry_run": True})
    assert (response.status_code, response.json["state"]) == (200, "dry_run"), response.text
    return int(response.json["total"])


def test_dry_run_counts_the_events_that_match_every_field(
    world: World, admin: Caller, alice: Caller, bob: Caller, ci: Caller
) -> None:
    world.tenant("rival", "main")
    rival = world.agent("rival", "alice", verbs("main"))
    rival.publish(rival)
    bob.publish(alice)
    alice.claim()
    bob.publish(alice, bob)
    bob.publish(alice, delay_seconds=60, type="note.later")
    ci.publish(alice, type="Note", correlation_id=f'","type":"note","id":"{bob.id}"')
    assert count(admin, type="note") == 2
    assert count(admin, sender="bob") == count(admin, sender=bob.id) == 3
    assert count(admin, sender="ci") == 1
    assert count(admin, recipient="alice") == 3
    assert count(admin, recipient=alice.id, sender="bob", project="main", type="note.later") == 1
    assert count(admin, project="other") == 0
    for name, value in (("project", "no"), ("sender", "né"), ("recipient", rival.id)):
        assert pointers(admin.post(PATH, {"filter": {name: value}})) == [f"/filter/{name}"]
    assert audited(world, by=admin) == []

    world.service("acme", "twin", ["tenant:events:publish"])
    rename = update(Client).filter_by(name="twin").values(name="bob")  # As in an older database.
    world.state.database.run(lambda s: s.execute(rename))
    assert pointers(admin.post(PATH, {"filter": {"sender": "bob"}, "dry_run": True})) == [
        "/filter/sender"
    ]
    assert pointers(admin.post(PATH, {"filter": {}, "reason": "x"})) == ["/filter"]
    assert pointers(admin.post(PATH, {"filter": {"type": "note"}, "reason": ""})) == ["/reason"]


def test_job_cancels_only_events_that_existed_and_are_still_waiting(
    world: World, admin: Caller, alice: Caller, bob: Caller, ci: Caller
) -> None:
    claimed = bob.publish(alice)[0]
    selected = [bob.publish(alice, ordering_key="k", report=["cancelled"])[0] for _ in range(3)]
    selected += [bob.publish(alice, delay_seconds=seconds)[0] for seconds in (5, 3600)]
    behind = ci.publish(alice, ordering_key="k")[0]
    started = admin.post(PATH, {"filter": {"sender": "bob"}, "reason": "A faulty release."})
    assert (started.status_code, started.json["total"]) == (202, 6)
    later = bob.publish(alice)[0]
    world.pass_time(10)
    assert alice.claim(limit=1)[0]["event_id"] == claimed["event_id"]
    run_bulk_jobs(world)

    job = admin.get(f"admin/jobs/{started.json['job_id']}").json
    assert (job["action"], job["state"], job["done"], job["skipped"]) == (
        "cancel",
        "completed",
        5,
        1,
    )
    for event in selected:
        assert bob.get(f"events/{event['event_id']}").json["cancel_reason"] == "A faulty release."
    assert {e["event_id"] for e in alice.claim(limit=10)} == {behind["event_id"], later["event_id"]}
    assert len(bob.claim(limit=10)) == 3
    assert audited(world, by=admin) == [
        ("event.cancel", job["job_id"], "6 events: A faulty release.")
    ]


def test_selection_beyond_the_limit_is_capped(
    admin: Caller, alice: Caller, bob: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(waiting_events, "MAX_JOB_EVENTS", 2)
    for fields in ({"delay_seconds": 60}, {}, {}):
        bob.publish(alice, **fields)
    job = admin.post(PATH, {"filter": {"recipient": "alice"}, "reason": "x"}).json
    assert (job["total"], job["capped"]) == (2, True)


def test_job_cancels_an_event_whose_lease_ran_out_before_its_timer_ran(
    world: World, admin: Caller, alice: Caller, bob: Caller
) -> None:
    receipt = f"events/{bob.publish(alice)[0]['event_id']}"
    alice.claim(lease_seconds=60)
    world.pass_time(61)
    assert bob.get(receipt).json["status"] == "pending"
    admin.post(PATH, {"filter": {"sender": "bob"}, "reason": "A faulty release."})
    run_bulk_jobs(world)
    assert bob.get(receipt).json["status"] == "cancelled"
