"""Erasing an event or an agent leaves no copy of its data in any table."""

from __future__ import annotations

from functools import partial
from typing import Any

import pytest
from sqlalchemy import LargeBinary, String, func, select

from restante.bulk.runner import BatchConflict, run_batch
from restante.erasure import agents
from restante.ids import Prefix, decode_id
from restante.models import metadata
from restante.models.base import TABLE_PREFIX
from restante.models.callbacks import Callback
from restante.models.inbox import InboxEvent
from restante.models.types import as_stored
from tests.blueprints.support.a2a import A2AClient, get_state, turn_on_a2a
from tests.blueprints.support.administration import audited, run_bulk_jobs, step
from tests.blueprints.support.assignments import assign, read
from tests.blueprints.support.erasure import (
    MARKER,
    WHY,
    claim_one,
    erase,
    fill_every_column,
    marked,
)
from tests.blueprints.support.events import settle
from tests.blueprints.support.mcp import call_tool
from tests.blueprints.support.problems import pointers
from tests.blueprints.support.resources import expire_by_retention
from tests.blueprints.support.route_requests import ALL_TENANT
from tests.support.audit import verify
from tests.support.databases.markers import dump_tables, find_marker
from tests.support.databases.per_worker import TestDatabase
from tests.support.jobs import make_job
from tests.support.world import Caller, World, unknown_id, verbs

ERASED_COLUMNS = {
    "a2a_entry": "body",
    "a2a_task": "context_id",
    "archived_event": "envelope payload result progress",
    "assignment": "envelope payload result reason",
    "callback": "url header_names",
    "event_content": "envelope payload result progress",
    "event_failure": "code message trace",
    "event_history": "consumer reason reference",
    "event_run": "report",
    "event_step": "name consumer asked_in enclosing_steps question result",
    "agent_inbox": "consumer",
    "idempotency_key": "result_ids",
    "inbox_outage": "reason",
    "agent_refusal": "detail",
    "kept_payload": "payload",
    "memory_entry": "entry_key value",
    "principal": "capabilities description",
    "room_post": "content",
    "schedule": "event_fields payload",
    "scheduled_event": "envelope payload",
    "relay_report": "outbox poison_rows",
    "bulk_job": "amended_payload",
}
"""The columns that can hold an agent's data. `fill_every_column` puts a marker into each."""

OTHER_TEXT_TABLES = {
    "names, settings and ids": "assignment_routing granted_scope project room "
    "source source_count tenant oauth_client",
    "members and their sessions": "oidc_transaction member member_session passkey",
    "keys and tokens": "authorization_code callback_secret server_key source_secret "
    "member_channel subscribe_ticket",
    "the audit log, which is permanent and gets no content": "audit_entry",
    "erased, and checked by the tests of questions": "answer",
    "erased, and checked by the tests of webhook attempts": "callback_response",
    "texts only for services": "presence",
    "only headers that do not derive from content": "callback_attempt",
    "erased, but not filled here": "credential device_authorization form_draft refresh_family",
}
"""The other tables with long text or binary columns, by the reason why the marker is not in them."""

OTHER_COLUMNS = {
    "agent_inbox": "sender type",
    "archived_event": "sender type",
    "assignment": "candidates capability",
    "callback": "challenge_certificate_names challenge_detail projects status_reason "
    "headers_encrypted",  # It is erased, but no marker can be found in a ciphertext.
    "event_content": "options",
    "event_run": "earlier",
    "event_step": "addressee",
    "inbox": "skips",
    "principal": "name",
    "schedule": "cron delayed_reason event_type name paused_reason",
    "scheduled_event": "options sender type",
    "bulk_job": "actor_id position reason",
}
"""Columns of the erased tables that hold names, settings, totals or a member's own input."""


def qualify(columns: dict[str, str]) -> set[str]:
    return {f"{table}.{name}" for table, names in columns.items() for name in names.split()}


@pytest.fixture
def world_database_url(database: TestDatabase) -> str:
    return database.url


@pytest.fixture
def admin(world: World) -> Caller:
    return world.service("acme", "admin", ALL_TENANT)


def start_erasure(admin: Caller, agent: Caller) -> dict[str, Any]:
    step(admin, agent, "remove")
    response = admin.post(f"admin/agents/{agent.id}/erase", WHY)
    assert response.status_code == 202, response.text
    return dict(response.json)


def test_every_text_column_is_erased_or_has_a_reason() -> None:
    """A new column fails here. Erase it in `restante.erasure`, or say above why it can stay."""
    exempt_tables = " ".join(OTHER_TEXT_TABLES.values()).split()
    long_columns = {
        f"{name}.{column.name}"
        for table in metadata.tables.values()
        if (name := table.name.removeprefix(TABLE_PREFIX)) not in exempt_tables
        for column in table.columns
        if isinstance(stored := as_stored(column).type, LargeBinary)
        or (isinstance(stored, String) and (stored.length or 1000) > 64)
    }
    assert long_columns == qualify(ERASED_COLUMNS) | qualify(OTHER_COLUMNS)


def test_interrupted_agent_erasure_leaves_no_marker_and_spares_other_tenants(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(agents, "SCAN_SIZE", 3)
    database = world.state.database
    world.tenant("rival", "main")
    fill_every_column(world, "rival", "other")
    rival_rows = dump_tables(database)
    agent, peer, admin = fill_every_column(world, "acme", MARKER)
    assert find_marker(database, MARKER) == qualify(ERASED_COLUMNS)
    unrelated = admin.publish(peer, payload={"text": "unrelated"})[0]["event_id"]
    job = start_erasure(admin, agent)
    assert admin.post(f"admin/agents/{agent.id}/erase", WHY).json["job_id"] == job["job_id"]
    before = dump_tables(database)

    job_id = decode_id(Prefix.JOB, job["job_id"]) or b""
    run = partial(run_batch, job_id=job_id, limit=2, erase=agents.erase_agent_batch)

    def crash(session: Any) -> None:
        run(session)
        raise InterruptedError

    for _ in range(1000):  # Each batch is lost once before it commits.
        with pytest.raises(InterruptedError):
            database.run(crash)
        if not database.run(run):
            break

    assert find_marker(database, MARKER) == set()
    with_headers = select(func.count(Callback.headers_encrypted))
    assert database.run(lambda s: s.scalar(with_headers)) == 1  # The rival's.
    after = dump_tables(database)
    for table, rows in rival_rows.items():
        assert {*rows} & {*before[table]} <= {*after[table]}, table
    assert database.run(verify) is None
    ended = admin.get(f"admin/jobs/{job['job_id']}").json
    assert (ended["state"], ended["action"], ended["agent_id"]) == ("completed", "erase", agent.id)
    assert ended["done"] == ended["total"] > job["total"] > 0
    assert sum(b"stays" in post.content for post in after["room_post"]) == 2
    delivered = {event["event_id"]: event["payload"] for event in peer.claim(limit=100)}
    assert delivered[unrelated] == {"text": "unrelated"}
    for row in after["agent_inbox"] + after["archived_event"] + after["scheduled_event"]:
        assert admin.get(f"events/evt_{row.event_id.hex()}").status_code in (200, 404)

    start_erasure(admin, agent)
    assert database.run(lambda s: run_batch(s, job_id)) == 0


def test_batch_that_another_worker_has_done_is_rolled_back(
    world: World, admin: Caller, alice: Caller
) -> None:
    job_id = decode_id(Prefix.JOB, start_erasure(admin, alice)["job_id"]) or b""

    def race(session: Any, job: Any, limit: int) -> Any:
        run_batch(session, job_id, erase=agents.erase_agent_batch)
        return agents.erase_agent_batch(session, job, limit)

    with pytest.raises(BatchConflict):
        world.state.database.run(lambda session: run_batch(session, job_id, erase=race))
    run_bulk_jobs(world)
    assert admin.get(f"admin/jobs/job_{job_id.hex()}").json["state"] == "completed"


def test_erasing_a_claimed_event_fences_its_holder_and_promotes_the_next(
    world: World, admin: Caller, alice: Caller, bob: Caller
) -> None:
    fields = marked(ordering_key="k", idempotency_key="once")
    bob.publish(alice, **fields)
    following = bob.publish(alice, ordering_key="k")[0]
    event = claim_one(alice)

    for _ in range(2):
        assert erase(admin, event) == {
            "event_id": event["event_id"],
            "status": "cancelled",
            "copies": [],
        }
    for verb, body in (("ack", {"result": MARKER}), ("reject", {"reason": MARKER})):
        late = alice.post(f"A/inbox/{event['event_id']}/{verb}", {"claim_generation": 1, **body})
        assert (late.status_code, late.json["reason"]) == (409, "cancelled")
    repeat = bob.post(
        "events", {"recipients": [alice.id], "project": "main", "type": "note", **fields}
    )
    assert repeat.json["events"][0]["event_id"] == event["event_id"]

    assert find_marker(world.state.database, MARKER) == set()
    assert [e["event_id"] for e in alice.claim()] == [following["event_id"]]
    (report,) = bob.claim()
    assert (report["payload"]["status"], report["payload"]["reason"]) == ("cancelled", "erased")
    shown = alice.get(f"A/inbox/{event['event_id']}").json
    assert (shown["payload"], shown["ordering_key"]) == (None, None)
    assert [entry["kind"] for entry in shown["timeline"]] == ["cancelled", "erased"]
    assert alice.get("A/inbox").status_code == 200
    assert audited(world, by=admin) == [("event.erase", event["event_id"], WHY["reason"])] * 2


def test_counters_of_a_key_continue_after_its_only_event_is_erased(
    world: World, admin: Caller, alice: Caller, bob: Caller
) -> None:
    bob.publish(alice, ordering_key="k")
    first = claim_one(alice)
    erase(admin, first)
    hashes = select(InboxEvent.key_hash)
    assert world.state.database.run(lambda session: session.scalars(hashes).all()) == [None]
    bob.publish(alice, ordering_key="k")
    second = claim_one(alice)
    assert second["fence"] > first["fence"]
    assert second["ordering_sequence"] == 2


def test_erasing_a_completed_event_keeps_its_report_its_ack_and_other_recipients(
    world: World, admin: Caller, alice: Caller, bob: Caller
) -> None:
    carol = world.agent("acme", "carol", verbs("main"))
    bob.publish(alice, carol, **marked("shared"))
    event = claim_one(alice)
    acked = settle(alice, event, result={"n": 10**40, "text": MARKER})
    assert erase(admin, event)["status"] == "completed"
    assert find_marker(world.state.database, MARKER) == set()
    assert settle(alice, event, result=MARKER) == acked
    (report,) = bob.claim()
    assert (report["payload"]["result"], report["correlation_id"]) == (None, None)
    assert carol.claim()[0]["payload"] == {"text": "shared"}
    assert len(bob.get("events?correlation_id=shared").json["events"]) == 1


def test_erased_steps_of_a_report_no_longer_count_towards_its_limit(
    admin: Caller, alice: Caller, bob: Caller
) -> None:
    bob.publish(alice, **marked())
    settle(alice, event := claim_one(alice))
    (report,) = bob.claim()
    step = {"name": "large", "result": "x" * 5_000_000}
    settle(bob, report, "renew", step=step)
    erase(admin, event)
    settle(bob, report, "renew", step=step)
    settle(bob, report, "release")
    assert list(bob.claim()[0]["steps"]) == ["large"]


@pytest.mark.parametrize("erased", [0, 1])
def test_an_amended_event_and_its_correction_are_erased_together(
    world: World, admin: Caller, alice: Caller, bob: Caller, erased: int
) -> None:
    original = bob.publish(alice, **marked())[0]
    settle(alice, claim_one(alice), "reject", reason=MARKER)
    amend = {"event_ids": [original["event_id"]], "amend": {"payload": {"fixed": MARKER}}}
    assert admin.post("admin/quarantine/redrive", amend | WHY).status_code == 202
    run_bulk_jobs(world)
    pair = [original, claim_one(alice)]
    settle(alice, pair[1], "reject", reason=MARKER)
    assert erase(admin, pair[erased])["copies"] == [pair[1 - erased]["event_id"]]
    assert find_marker(world.state.database, MARKER) == set()
    assert admin.get("admin/quarantine").json["events"] == []


def test_archived_and_scheduled_events_are_erased_and_cannot_be_republished(
    world: World, admin: Caller, alice: Caller, bob: Caller
) -> None:
    archived = bob.publish(alice, **marked())[0]
    expire_by_retention(world, alice)
    scheduled = bob.publish(alice, **marked(delay_seconds=5))[0]
    assert [erase(admin, e)["status"] for e in (archived, scheduled)] == ["expired", "cancelled"]
    assert find_marker(world.state.database, MARKER) == set()
    refused = admin.post(f"admin/events/{archived['event_id']}/republish", WHY)
    assert (refused.status_code, refused.json["reason"]) == (409, "erased")
    world.pass_time(10)
    assert alice.claim() == []
    assert alice.get(f"A/inbox/{scheduled['event_id']}").json["payload"] is None


def test_erasing_an_event_ends_its_assignment_and_its_task(
    world: World, admin: Caller, alice: Caller, bob: Caller
) -> None:
    carol = world.agent("acme", "carol", verbs("main"))
    work = assign(bob, alice, carol, payload={"text": MARKER}, report=["cancelled"])
    first = claim_one(alice)
    settle(alice, first, "reject", reason=MARKER)
    assert len(erase(admin, first)["copies"]) == 1
    assert (read(bob, work)["state"], carol.claim()) == ("cancelled", [])
    assert [report["payload"]["status"] for report in bob.claim(limit=5)] == ["cancelled"]

    turn_on_a2a(world, alice)
    client = A2AClient(bob, alice.id)
    task = client.send(MARKER, contextId=MARKER)
    client.send(MARKER, taskId=task["id"])
    assert len(erase(admin, claim_one(alice))["copies"]) == 1
    assert (get_state(client.get(task)), alice.claim()) == ("CANCELED", [])
    assert len(client.call("ListTasks")["tasks"]) == 1
    assert find_marker(world.state.database, MARKER) == set()


def test_erasing_needs_its_own_scope_a_removed_agent_and_the_same_tenant(
    world: World, admin: Caller, alice: Caller, bob: Caller
) -> None:
    event = bob.publish(alice)[0]["event_id"]
    others = world.service("acme", "others", [s for s in ALL_TENANT if s != "tenant:data:erase"])
    world.tenant("rival", "main")
    rival = world.service("rival", "admin", ALL_TENANT)
    for path in (f"admin/events/{event}/erase", f"admin/agents/{alice.id}/erase"):
        assert others.post(path, WHY).status_code == 403
        assert rival.post(path, WHY).status_code == 404
        assert pointers(admin.post(path, {"reason": ""})) == ["/reason"]
    assert admin.post(f"admin/events/{unknown_id('evt')}/erase", WHY).status_code == 404
    assert pointers(admin.post(f"admin/agents/{alice.id}/erase", WHY)) == ["agent_id"]
    job = f"admin/jobs/{start_erasure(admin, alice)['job_id']}"
    assert others.post(f"{job}/cancel").status_code == 403
    assert world.service("acme", "c", ["tenant:events:cancel"]).get(job).status_code == 403
    assert world.service("acme", "e", ["tenant:data:erase"]).get(job).status_code == 200


def apply_retention(world: World, *, after_days: int) -> None:
    world.pass_time(after_days * 86_400)
    for name in ("retention", "cleanup"):
        make_job(name, world.state.database).run_once()


def test_agent_erasure_finds_a_report_that_has_outlived_its_event(
    world: World, admin: Caller, alice: Caller, bob: Caller
) -> None:
    carol = world.agent("acme", "carol", verbs("main"))
    bob.publish(alice, carol, report=["completed"])
    for agent, result in ((alice, MARKER), (carol, "stays")):
        settle(agent, agent.claim()[0], result=result)
        settle(bob, bob.claim()[0], "reject", reason="later")
    apply_retention(world, after_days=31)
    apply_retention(world, after_days=366)
    assert find_marker(world.state.database, MARKER) == {"event_content.payload"}
    start_erasure(admin, alice)
    run_bulk_jobs(world)
    assert find_marker(world.state.database, MARKER) == set()
    assert find_marker(world.state.database, "stays") == {"event_content.payload"}
    assert len(admin.get("admin/quarantine").json["events"]) == 2


def test_erasing_follows_a_rerouted_assignment_that_has_been_pruned(
    world: World, admin: Caller, alice: Caller, bob: Caller
) -> None:
    carol = world.agent("acme", "carol", verbs("main"))
    assign(bob, alice, carol, payload={"text": MARKER})
    settle(alice, claim_one(alice), "reject", reason=MARKER)
    second = claim_one(carol)
    settle(carol, second, result=MARKER)
    apply_retention(world, after_days=31)
    assert dump_tables(world.state.database)["assignment"] == []
    erase(admin, second)
    assert find_marker(world.state.database, MARKER) == set()


def test_erased_events_can_be_read_over_every_protocol(
    world: World, admin: Caller, alice: Caller, bob: Caller
) -> None:
    turn_on_a2a(world, alice)
    client = A2AClient(bob, alice.id)
    task = client.send(MARKER, contextId=MARKER)
    work = assign(bob, alice, payload={"text": MARKER}, report=["cancelled"])
    bob.publish(alice, **marked(ordering_key=MARKER))
    leases = call_tool(alice, "claim", limit=3)["structuredContent"]["leases"]
    events = [*alice.get("A/inbox").json["events"], *bob.publish(alice, **marked(delay_seconds=9))]
    assert (len(leases), len(events)) == (3, 4)
    for event in events:
        erase(admin, event)

    results: list[Any] = [client.get(task), client.call("ListTasks", includeArtifacts=True)]
    results += [call_tool(bob, "receipt", event_id=event["event_id"]) for event in events]
    results += [call_tool(bob, "receipt", event_id=work["assignment_id"])]
    results += [
        call_tool(alice, "inbox"),
        call_tool(alice, "held"),
        call_tool(bob, "claim", limit=5),
    ]
    assert not any(result.get("isError") for result in results)
    for lease in leases:
        results.append(call_tool(alice, "ack", lease=lease["lease"], result=MARKER))
        assert results[-1]["isError"]
    for response in (
        *(caller.get("A/inbox") for caller in (alice, bob)),
        *(alice.get(f"A/inbox/{event['event_id']}") for event in events),
    ):
        assert (response.status_code, "error" in response.json) == (200, False), response.text
        results.append(response.text)
    assert MARKER not in str(results)


def test_agent_erasure_keeps_a_schedule_with_other_recipients(
    world: World, admin: Caller, alice: Caller, bob: Caller
) -> None:
    for name, recipients in (("single", [alice.id]), ("shared", [alice.id, bob.id])):
        event = {"recipients": recipients, "type": "note", "payload": {}}
        bob.call_json("POST", "schedules", name=name, cron="0 9 * * *", event=event)
    start_erasure(admin, alice)
    run_bulk_jobs(world)
    assert [bob.get(f"schedules/{name}").status_code for name in ("single", "shared")] == [404, 200]
