"""Test the measurement of pending events and stored bytes, on every database."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial

import pytest
from sqlalchemy import delete

from restante.accounts.agents import create_agent
from restante.accounts.quotas import volume
from restante.errors import QuotaExceeded
from restante.inbox.retention import advance_oldest_cursor, archive
from restante.reporting.stats import usage
from restante.reporting.stats.usage import UsageMeter
from restante.storage.ids import Prefix, decode_id
from restante.storage.tables.inbox import archived_event
from tests.blueprints.admin.test_quarantine import run_triage_jobs
from tests.blueprints.support.a2a import A2AClient, settle, turn_on_a2a
from tests.blueprints.support.administration import step
from tests.blueprints.support.quotas import get_refusal, measure, set_quotas
from tests.blueprints.support.route_requests import ALL_TENANT, LEAP_DAY, PUBLICATION
from tests.blueprints.support.world import Caller, World
from tests.support.jobs import make_job

pytestmark = pytest.mark.usefixtures("database")

PAYLOAD = {"n": 1}
SIZE = len('{"n": 1}')


def test_usage_follows_every_kind_of_data(world: World, alice: Caller, bob: Caller) -> None:
    meter, database = UsageMeter(world.state.database), world.state.database

    def read() -> tuple[int, int]:
        measured = measure(world, meter)
        return measured["pending_events"], measured["stored_bytes"]

    assert read() == (0, 0)
    bob.publish(alice, ordering_key="k")
    bob.publish(alice, ordering_key="k")
    (scheduled,) = bob.publish(alice, delay_seconds=600)
    assert read() == (3, 3 * SIZE)
    (event,) = alice.claim()
    assert read() == (2, 3 * SIZE)
    settle(alice, event, result=123)
    bob.post(f"events/{scheduled['event_id']}/cancel", {"reason": "late"})
    assert read() == (1, 2 * SIZE + 3)

    world.pass_time(31 * 86_400)
    inbox_id = decode_id(Prefix.AGENT, alice.id) or b""
    database.run(partial(advance_oldest_cursor, recipient_id=inbox_id))
    assert database.run(partial(archive, recipient_id=inbox_id)) == 2
    assert read() == (0, 2 * SIZE + 3)
    database.run(lambda session: session.execute(delete(archived_event)))
    assert read() == (0, SIZE)

    alice.call("PUT", "A/memory/main/k", json={"value": 12345})
    room = alice.post("rooms", {"name": "r", "project": "main", "members": []}).json
    alice.post(f"rooms/{room['room_id']}/posts", {"content": PAYLOAD})
    bob.post("assignments", {"project": "main", "payload": PAYLOAD, "capability": "none"})
    assert read() == (0, 3 * SIZE + 5)
    turn_on_a2a(world, alice)
    A2AClient(bob, alice.id).send("x" * 1000)
    settle(alice, alice.claim()[0])
    assert read()[1] > 1000


def test_schedules_progress_errors_and_patches_count(
    world: World, alice: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(usage, "RECHECK_BYTES", 0)
    meter, admin_service = (
        UsageMeter(world.state.database),
        world.service("acme", "boss", ALL_TENANT),
    )
    large = {"text": "x" * 1_000}
    event = {**PUBLICATION, "recipients": [alice.id], "payload": large}
    event_id = admin_service.publish(alice)[0]["event_id"]
    alice.claim()
    schedule = ("schedules", {"name": "s", "cron": LEAP_DAY, "event": event})
    patch = (
        "admin/quarantine/redrive",
        {"event_ids": [event_id], "reason": "x", "merge_patch": large},
    )
    for caller, (path, body) in (
        (admin_service, schedule),
        (alice, (f"A/inbox/{event_id}/renew", {"claim_generation": 1, "progress": large})),
        (alice, (f"A/inbox/{event_id}/reject", {"claim_generation": 1, "reason": "é" * 500})),
        (admin_service, patch),
    ):
        before = measure(world, meter)["stored_bytes"]
        assert caller.post(path, body).status_code < 300, path
        assert measure(world, meter)["stored_bytes"] >= before + 1_000, path
    set_quotas(world, stored_bytes=measure(world, meter)["stored_bytes"] + 500)
    for request in (("schedules", {**schedule[1], "name": "second"}), patch):
        assert get_refusal(admin_service.post(*request)) == "stored_bytes"
    path = f"schedules/{admin_service.get('schedules').json['schedules'][0]['schedule_id']}"
    larger = {**event, "payload": {"text": "x" * 2_000}}
    assert get_refusal(admin_service.call("PATCH", path, json={"event": larger})) == "stored_bytes"
    assert (
        admin_service.call("PATCH", path, json={"event": {**event, "type": "b"}}).status_code == 200
    )


def test_claims_stop_once_results_are_far_beyond_the_quota(
    world: World, alice: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(volume, "MIN_OUTPUT_BYTES", 0)
    for _ in range(4):
        alice.publish(alice, payload={"text": "x" * 1_000})
    set_quotas(world, stored_bytes=100)
    (held,), result = alice.claim(limit=1), "x" * 150
    for _ in range(2):
        settle(alice, alice.claim(limit=1)[0], result=result)
        measure(world)
    assert get_refusal(alice.post("A/inbox/claim", {})) == "stored_bytes"
    ack = {"event_id": held["event_id"], "claim_generation": 1, "result": result}
    response = alice.post("A/inbox/claim", {"ack": [ack]}).json
    assert (response["events"], response["reason"]) == ([], "quota")
    assert alice.get(f"events/{held['event_id']}").json["result"] == result
    set_quotas(world, stored_bytes=1_000)
    measure(world)
    assert len(alice.claim()) == 1


def test_kept_payload_counts_until_it_is_erased(world: World, alice: Caller) -> None:
    meter, admin_service = (
        UsageMeter(world.state.database),
        world.service("acme", "boss", ALL_TENANT),
    )
    admin_service.call("PATCH", "admin/projects/main", json={"keep_payload_seconds": 600})
    (event,) = admin_service.publish(alice)
    settle(alice, alice.claim()[0])
    assert measure(world, meter)["stored_bytes"] == SIZE
    set_quotas(world, stored_bytes=0, pending_events=0)
    assert (
        admin_service.post(f"admin/events/{event['event_id']}/erase", {"reason": "x"}).status_code
        == 200
    )
    assert measure(world, meter)["stored_bytes"] == 0


def test_pass_reads_only_changed_segments_and_a_bounded_share_of_the_rest(
    world: World, alice: Caller, bob: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    message = {"recipients": ["alice"], "project": "main", "type": "note", "payload": PAYLOAD}
    assert bob.post("events", {"events": [message] * 1000}).status_code == 201
    bob.publish(alice, bob)
    meter = UsageMeter(world.state.database)
    assert meter.measure() == {"segments": 3, "tenants": 1}
    monkeypatch.setattr(usage, "RECHECK_BYTES", 0)
    assert meter.measure() == {"segments": 0, "tenants": 0}
    settle(alice, alice.claim(limit=1)[0])
    assert meter.measure() == {"segments": 1, "tenants": 1}
    assert measure(world, meter)["stored_bytes"] == 1001 * SIZE
    # A new process keeps the stored value until it has measured everything.
    monkeypatch.setattr(usage, "MAX_CHANGED_ROWS", 1)
    assert measure(world)["stored_bytes"] == 1001 * SIZE


@pytest.mark.servers_only
def test_concurrent_creations_stop_exactly_at_the_quota(world: World) -> None:
    set_quotas(world, agents=3)

    def create(number: int) -> None:
        with suppress(QuotaExceeded):
            work = partial(create_agent, tenant_id=world.tenants["acme"], name=f"agent-{number}")
            world.state.database.run(work)

    with ThreadPoolExecutor(4) as threads:
        list(threads.map(create, range(8)))
    assert measure(world)["agents"] == 3


def test_erased_and_pruned_data_is_noticed_in_the_next_pass(
    world: World, alice: Caller, bob: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(usage, "RECHECK_BYTES", 0)
    database, admin_service = world.state.database, world.service("acme", "boss", ALL_TENANT)
    meter, why = UsageMeter(database), {"reason": "x"}
    events = [admin_service.publish(alice)[0] for _ in range(2)]
    room = bob.post("rooms", {"name": "r", "project": "main", "members": []}).json
    bob.post(f"rooms/{room['room_id']}/posts", {"content": PAYLOAD})
    alice.call("PUT", "A/memory/main/k", json={"value": 12345})
    world.pass_time(31 * 86_400)
    make_job("retention", database).run_once()
    assert measure(world, meter)["stored_bytes"] == 3 * SIZE + 5
    admin_service.post(f"admin/events/{events[0]['event_id']}/erase", why)
    assert measure(world, meter)["stored_bytes"] == 2 * SIZE + 5
    make_job("pruner", database).run_once()
    assert measure(world, meter)["stored_bytes"] == SIZE + 5
    world.pass_time(366 * 86_400)
    make_job("retention", database).run_once()
    assert measure(world, meter)["stored_bytes"] == 5
    step(admin_service, alice, "remove")
    admin_service.post(f"admin/agents/{alice.id}/erase", why)
    run_triage_jobs(world)
    assert measure(world, meter)["stored_bytes"] == 0
