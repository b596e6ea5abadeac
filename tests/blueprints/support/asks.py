"""Let an event ask a question over HTTP, and end either of the two."""

from __future__ import annotations

from typing import Any

from restante.bulk.runner import run_batch
from restante.ids import Prefix, parse_id
from restante.inbox.state import timers
from tests.blueprints.support.events import try_settle
from tests.support.world import Caller, World

WHY = {"reason": "A test."}
QUESTION = {"type": "question", "text": "Deploy?", "proposal": "Version 4"}


def build_ask(recipient: Caller, **fields: Any) -> dict[str, Any]:
    return {"recipients": [recipient.id], "payload": QUESTION, **fields}


def ask(agent: Caller, event: dict[str, Any], recipient: Caller, **fields: Any) -> str:
    """Release a claimed event with a question, and return the question's ID."""
    response = try_settle(agent, event, "release", ask=build_ask(recipient, **fields))
    assert response.status_code == 200, response.text
    return str(response.json["question_id"])


def start(producer: Caller, agent: Caller, **fields: Any) -> dict[str, Any]:
    """Publish an event, and return it as its agent has claimed it."""
    producer.publish(agent, **fields)
    (event,) = agent.claim()
    return event


def run_timers(world: World, seconds: float) -> None:
    """Let time pass, and do what the maintenance job does."""
    world.pass_time(seconds)
    world.state.database.run(
        lambda s: [timers.run_due(s, inbox_id) for inbox_id in timers.due_inboxes(s, limit=10)]
    )


def redrive(world: World, admin: Caller, event_id: str, **fields: Any) -> None:
    response = admin.post("admin/quarantine/redrive", {"event_ids": [event_id], **WHY, **fields})
    assert response.status_code == 202, response.text
    world.state.database.run(lambda s: run_batch(s, parse_id(Prefix.JOB, response.json["job_id"])))
