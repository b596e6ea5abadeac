"""A repetition replaces waiting events, but never running work or a decision."""

from __future__ import annotations

import json
from collections.abc import Callable
from itertools import count
from typing import Any

import pytest

from tests.blueprints.support.asks import ask, run_timers
from tests.blueprints.support.events import try_settle
from tests.blueprints.support.sources import SECRET, SourceSender, create_sender
from tests.support.jobs import make_job
from tests.support.world import Caller, World

pytestmark = pytest.mark.usefixtures("database", "stopped_clock")
Repeat = Callable[[], None]
INTERVAL = 600
DISK = {"status": "firing", "labels": {"host": "a"}, "annotations": {"summary": "Disk is full"}}


def notify(sender: SourceSender, **fields: Any) -> None:
    body = json.dumps({"status": "firing", "groupKey": "disks", **fields}).encode()
    assert sender.post(body, {"Authorization": SECRET}).json["outcome"] == "accepted"


def list_statuses(agent: Caller) -> list[str]:
    return [event["status"] for event in agent.get("A/inbox").json["events"]]


@pytest.fixture
def repeat(world: World, alice: Caller, ci: Caller, request: pytest.FixtureRequest) -> Repeat:
    """Publish a first event to alice, and return a function that repeats it ten minutes later."""
    kind, readings = getattr(request, "param", "schedule"), count()
    if kind == "schedule":
        event = {"recipients": ["alice"], "project": "main", "type": "report", "payload": {}}
        ci.post("schedules", {"name": "report", "cron": "*/10 * * * *", "event": event})
    elif kind == "token":
        sender = create_sender(world, kind, ordering_key_pointer="/groupKey", supersede_types=["*"])
    else:
        sender = create_sender(world, kind)

    def publish_next() -> None:
        run_timers(world, INTERVAL)
        if kind == "schedule":
            assert make_job("schedules", world.state.database).run_once()["published"] == 1
        elif kind == "grafana":
            notify(sender, alerts=[DISK | {"values": {"A": next(readings)}}])
        elif kind == "uptime_kuma":
            notify(sender, monitor={"id": 1}, heartbeat={"status": 0, "time": next(readings)})
        else:
            notify(sender, alerts=[DISK])

    publish_next()
    return publish_next


@pytest.mark.parametrize(
    "repeat", ["schedule", "alertmanager", "grafana", "uptime_kuma", "token"], indirect=True
)
def test_repeated_event_can_run_ask_and_use_its_answer(
    alice: Caller, bob: Caller, repeat: Repeat
) -> None:
    (event,) = alice.claim(lease_seconds=2 * INTERVAL)
    repeat()
    assert not try_settle(alice, event, "renew").json["superseded"]
    ask(alice, event, bob)
    try_settle(bob, bob.claim()[0], "ack", result="yes")
    repeat()
    assert list_statuses(alice) == ["pending", "cancelled", "pending"]
    assert alice.claim(limit=1)[0]["answer"]["result"] == "yes"


def test_repetition_keeps_the_run_of_a_sleeping_worker(alice: Caller, repeat: Repeat) -> None:
    claim_id = "a-claim-to-resume"
    (event,) = alice.claim(claim_id=claim_id, resumable=True, lease_seconds=60)
    repeat()
    held = [{"event_id": event["event_id"], "claim_generation": 1}]
    (resumed,) = alice.claim(resume={"claim_id": claim_id, "events": held})
    assert try_settle(alice, resumed, "ack").status_code == 200


@pytest.mark.parametrize("next_step", ["retry", "question"])
def test_repetition_keeps_an_answer_until_the_event_ends(
    alice: Caller, bob: Caller, repeat: Repeat, next_step: str
) -> None:
    ask(alice, alice.claim()[0], bob)
    try_settle(bob, bob.claim()[0], "ack")
    if next_step == "retry":
        try_settle(alice, alice.claim()[0], "release", delay_seconds=2 * INTERVAL)
    else:
        ask(alice, alice.claim()[0], bob)
    repeat()
    assert list_statuses(alice) == ["pending", "pending"]


@pytest.mark.all_databases
def test_repetition_keeps_the_work_of_an_agent_that_was_asked(
    alice: Caller, bob: Caller, repeat: Repeat
) -> None:
    ask(alice, alice.claim()[0], bob)
    (question,) = bob.claim(lease_seconds=2 * INTERVAL)
    repeat()
    ask(bob, question, bob)
    try_settle(bob, bob.claim()[0], "ack", result="yes")
    repeat()
    assert bob.claim()[0]["answer"]["result"] == "yes"


@pytest.mark.parametrize("lifetime", [INTERVAL / 2, INTERVAL * 2])
def test_repetition_replaces_an_unanswered_question(
    alice: Caller, bob: Caller, repeat: Repeat, lifetime: float
) -> None:
    ask(alice, alice.claim()[0], bob, expires_in_seconds=lifetime)
    repeat()
    assert (list_statuses(alice), bob.claim()) == (["cancelled", "pending"], [])


def test_changed_alert_replaces_an_answered_event(world: World, alice: Caller, bob: Caller) -> None:
    sender = create_sender(world, "alertmanager")
    notify(sender, alerts=[DISK])
    ask(alice, alice.claim()[0], bob)
    try_settle(bob, bob.claim()[0], "ack")
    world.pass_time(INTERVAL)
    notify(sender, alerts=[DISK])
    notify(sender, alerts=[DISK, DISK | {"labels": {"host": "b"}}])
    assert list_statuses(alice) == ["cancelled", "cancelled", "pending"]
