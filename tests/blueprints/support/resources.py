"""Create one resource of every kind, for the tests that cover all routes."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime

from sqlalchemy import update

from restante.ids import Prefix, decode_id
from restante.inbox.state import retention
from restante.models.inbox import InboxEvent
from tests.blueprints.support.a2a import turn_on_a2a
from tests.blueprints.support.callbacks import call_out_to, decided, registered
from tests.blueprints.support.route_requests import (
    ALL_TENANT,
    ALL_VERBS,
    LEAP_DAY,
    PUBLICATION,
    SOURCE,
    Ids,
    Route,
)
from tests.support.world import Caller, World, verbs


@dataclass(frozen=True)
class Resources:
    """An agent, an admin service, and the ids of one resource of every kind."""

    agent: Caller
    admin_service: Caller
    ids: Ids

    def caller(self, route: Route) -> Caller:
        """Return the principal that is allowed to call the route."""
        return self.admin_service if route.administers else self.agent


def expire_by_retention(world: World, agent: Caller) -> None:
    """Backdate all events in an agent's inbox and run retention on it."""
    recipient_id = decode_id(Prefix.AGENT, agent.id) or b""
    backdate = (
        update(InboxEvent)
        .where(InboxEvent.recipient_id == recipient_id)
        .values(available_at=datetime(2000, 1, 1))
    )
    run = world.state.database.run
    run(lambda s: s.execute(backdate))
    run(lambda s: retention.advance_oldest_cursor(s, recipient_id))
    run(lambda s: retention.archive(s, recipient_id))


def create_resources(world: World, tenant: str, name: str) -> Resources:
    """Create the resources in a tenant that does not require signatures."""
    one = world.agent(tenant, name, verbs("main", *ALL_VERBS))
    other = world.agent(tenant, f"{name}-other", verbs("main", *ALL_VERBS))
    admin_service = world.service(tenant, f"{name}-boss", ALL_TENANT)
    worker = world.service(tenant, f"{name}-worker", ["tenant:agents:read"])
    turn_on_a2a(world, one)
    expired = one.publish(other)[0]["event_id"]
    expire_by_retention(world, other)
    rejected, claimed, waiting = (one.publish(one)[0]["event_id"] for _ in range(3))
    one.claim(limit=2, consumer="c", lease_seconds=43_200)
    refusal = {"claim_generation": 1, "reason": "no"}
    assert one.post(f"A/inbox/{rejected}/reject", refusal).status_code == 200
    room = one.post("rooms", {"project": "main", "name": name, "members": [one.id]})
    assert one.call("PUT", "A/memory/main/some/key", json={"value": {}}).status_code == 200
    work = {"project": "main", "candidates": [other.id], "payload": {}}
    assigned = one.post("assignments", work)
    assert assigned.status_code == 201, assigned.text
    event = {**PUBLICATION, "recipients": [other.id]}
    schedule = one.post("schedules", {"name": name, "cron": LEAP_DAY, "event": event})
    call_out_to(world)
    waiting_one, active, suspended = (
        registered(one, mode="notify", url=f"https://{name}.example.com/{number}")
        for number in range(3)
    )
    for which, step in ((active, "approve"), (suspended, "approve"), (suspended, "suspend")):
        assert decided(admin_service, which, step).status_code == 200
    wanted = {"event_ids": [rejected], "reason": "later"}
    job = admin_service.post("admin/quarantine/redrive", wanted)
    assert job.status_code in (200, 201, 202), job.text
    credentials = [
        admin_service.get(f"admin/{kind}/{whose.id}/credentials").json["credentials"][0][
            "credential_id"
        ]
        for kind, whose in (("agents", one), ("services", worker))
    ]
    source = admin_service.post("admin/sources", {**SOURCE, "name": name, "recipients": [one.id]})
    removed = admin_service.post("admin/agents", {"name": f"{name}-removed"}).json["agent_id"]
    assert admin_service.post(f"admin/agents/{removed}/remove").status_code == 200
    ids = Ids(
        removed=removed,
        agent_id=one.id,
        other=other.id,
        event_id=waiting,
        claimed=claimed,
        rejected=rejected,
        expired=expired,
        room_id=room.json["room_id"],
        schedule_id=schedule.json["schedule_id"],
        job_id=job.json["job_id"],
        assignment_id=assigned.json["assignment_id"],
        callback_id=waiting_one,
        source_id=source.json["source_id"],
        active=active,
        suspended=suspended,
        callback_host=f"{name}.example.com",
        service_id=worker.id,
        agent_credential=credentials[0],
        service_credential=credentials[1],
    )
    return Resources(one, admin_service, ids)
