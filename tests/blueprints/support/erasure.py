"""Write a marker into every column that can hold personal data, and erase events."""

from __future__ import annotations

import time
from typing import Any

from restante.ids import Prefix, parse_id
from restante.models.inbox import RefusalCause
from restante.notifications.presence import Refusal, write_refusals
from tests.blueprints.support.a2a import A2AClient, turn_on_a2a
from tests.blueprints.support.administration import change
from tests.blueprints.support.assignments import assign
from tests.blueprints.support.callbacks import call_out_to, registered
from tests.blueprints.support.events import EVERY_REPORT, settle
from tests.blueprints.support.resources import expire_by_retention
from tests.blueprints.support.route_requests import ALL_TENANT, ALL_VERBS, LEAP_DAY
from tests.support.world import Caller, World, verbs

MARKER = "m4rker"
WHY = {"reason": "Erasure request 4711."}


def marked(marker: str = MARKER, **fields: Any) -> dict[str, Any]:
    """Return the fields of a publication that has the marker wherever it can."""
    return {
        "payload": {"text": marker},
        "title": marker,
        "correlation_id": marker,
        "report": EVERY_REPORT,
        **fields,
    }


def erase(admin: Caller, event: dict[str, Any]) -> dict[str, Any]:
    response = admin.post(f"admin/events/{event['event_id']}/erase", WHY)
    assert response.status_code == 200, response.text
    return dict(response.json)


def claim_one(agent: Caller, marker: str = MARKER) -> dict[str, Any]:
    (event,) = agent.claim(limit=1, consumer=marker)
    settle(
        agent,
        event,
        "renew",
        progress={"at": marker},
        step={"name": marker, "result": marker},
        run={"step": marker, "denied_tools": [marker]},
    )
    return event


def change_project(admin: Caller, **settings: Any) -> None:
    assert admin.call("PATCH", "admin/projects/main", json=settings).status_code == 200


def fill_every_column(world: World, tenant: str, marker: str) -> tuple[Caller, Caller, Caller]:
    """Create an agent with data of every kind. Return it, its peer and an administrator."""
    admin = world.service(tenant, "admin", ALL_TENANT)
    change_project(admin, keep_payload_seconds=600)
    agent, peer = (
        world.agent(tenant, name, verbs("main", *ALL_VERBS)) for name in ("agent", "peer")
    )
    assert change(admin, agent, description=marker, capabilities=[marker]).status_code == 200
    rows = [{"idempotency_key": marker, "error": marker}]
    agent.post("outbox-reports", {"outbox": marker, "unsent": 0, "poison": 1, "poison_rows": rows})
    refusal = Refusal(parse_id(Prefix.AGENT, agent.id), RefusalCause.SIGNATURE, marker)
    world.state.database.run(lambda session: write_refusals(session, {refusal: time.monotonic()}))
    for _ in range(2):  # The first round ends up in the archive.
        expire_by_retention(world, agent)
        peer.publish(agent, **marked(marker, ordering_key=marker))
        settle(agent, claim_one(agent, marker), result=marker)
        peer.publish(agent, **marked(marker))
        settle(agent, claim_one(agent, marker), "reject", reason=marker)
        failed = peer.publish(agent, **marked(marker))[0]
        error = {"code": marker, "message": marker, "trace": marker, "reference": marker}
        settle(agent, claim_one(agent, marker), "release", error=error, delay_seconds=3600)
    for asker, asked in ((agent, peer), (peer, agent)):  # The asker keeps a copy of both texts.
        asked.publish(asker, priority=9)
        question = {"recipients": [asked.id], "type": "t", "payload": {"text": marker}}
        settle(
            asker,
            asker.claim(limit=1)[0],
            "release",
            ask=question
            | {"priority": 9, "name": marker, "step": marker, "enclosing_steps": [marker]},
        )
        settle(asked, asked.claim(limit=1)[0], result=marker)
        settle(asker, asker.claim(limit=1)[0], "release", delay_seconds=3600)
    rejected = admin.get("admin/quarantine").json["events"][0]["event_id"]
    assign(peer, agent, payload={"text": marker}, report=["completed"], causation_id=marker)
    settle(agent, claim_one(agent, marker), result=marker)
    cancelled = assign(peer, agent, payload={"text": marker})["assignment_id"]
    assert peer.post(f"assignments/{cancelled}/cancel", {"reason": marker}).status_code == 200
    assign(agent, capability="nobody", payload={"text": marker})
    assign(agent, peer, payload={"text": marker})
    turn_on_a2a(world, agent)
    A2AClient(peer, agent.id).send(marker, contextId=marker)
    settle(agent, claim_one(agent, marker), result=marker)
    A2AClient(peer, agent.id).send(marker, contextId=marker)
    settle(agent, claim_one(agent, marker), "release", outage={"reason": marker})
    claim_one(agent, marker)
    for producer, recipient in ((peer, agent), (agent, peer)):
        producer.publish(recipient, **marked(marker, ordering_key=marker, supersedes_key=marker))
        producer.publish(recipient, **marked(marker, delay_seconds=3600))
        event = {"project": "main", "type": "t", "recipients": [recipient.id], **marked(marker)}
        schedule = {"name": "daily", "cron": LEAP_DAY, "event": event}
        assert producer.post("schedules", schedule).status_code == 201
    room = agent.post("rooms", {"project": "main", "name": "r", "members": [agent.id, peer.id]})
    for author, text in ((agent, marker), (peer, "stays"), (agent, marker)):
        assert (
            author.post(f"rooms/{room.json['room_id']}/posts", {"content": text}).status_code == 201
        )
    turn = {"memory": [{"project": "main", "key": marker, "value": {"text": marker}}]}
    assert agent.post("A/inbox/turn", turn, headers={"Idempotency-Key": "k"}).status_code == 200
    call_out_to(world)
    registered(
        agent,
        mode="notify",
        url=f"https://{tenant}.example.com/{marker}",
        gateway_headers={marker: marker},
    )
    amend = {"event_ids": [rejected], "amend": {"payload": {"text": marker}}, "force": True}
    assert admin.post("admin/quarantine/redrive", amend | WHY).status_code == 202
    assert peer.get(f"events/{failed['event_id']}").json["last_error"]["message"] == marker
    return agent, peer, admin
