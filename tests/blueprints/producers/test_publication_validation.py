"""The HTTP API and `restante.inbox.message` accept and reject the same publications."""

from __future__ import annotations

from contextlib import suppress
from datetime import datetime
from inspect import signature
from typing import Any

import pytest
from sqlalchemy.orm import Session

from blueprints.producers.schemas import AddressedPublication
from restante.errors import ValidationFailed
from restante.inbox import Published, message, producer_of, publish
from tests.blueprints.support.events import EVERY_REPORT, publication
from tests.blueprints.support.problems import pointers
from tests.support.world import Caller, World

PAST, FUTURE = "2001-01-01T02:00:00+02:00", "8999-01-01T00:00:00Z"
MAX_LENGTHS = {
    "type": 128,
    "title": 200,
    "correlation_id": 200,
    "causation_id": 200,
    "ordering_key": 200,
    "supersedes_key": 200,
    "idempotency_key": 128,
}
VALID: list[dict[str, Any]] = [
    {},
    {"project": None},
    {name: "é" * length for name, length in MAX_LENGTHS.items()},
    {"priority": -100, "max_attempts": 1},
    {"priority": 100, "max_attempts": 100},
    {"available_at": PAST, "expires_at": FUTURE},
    {"delay_seconds": 0, "expires_in_seconds": 3600.5},
    {"backoff": {"base_seconds": 0, "max_seconds": 0}},
    {"backoff": {"base_seconds": 0.5, "max_seconds": 60}},
    {"report": EVERY_REPORT},
]
INVALID: list[tuple[dict[str, Any], str]] = [
    *(
        ({name: value}, f"/{name}")
        for name, length in MAX_LENGTHS.items()
        for value in ("", "x" * (length + 1), "a\x00")
    ),
    ({"type": "a\x85"}, "/type"),
    ({"ordering_key": 7}, "/ordering_key"),
    ({"payload": {"type": ""}}, "/type"),
    ({"payload": {"type": "t" * 129}}, "/type"),
    ({"payload": [1]}, "/payload"),
    ({"payload": "{}"}, "/payload"),
    ({"payload": None}, "/payload"),
    ({"recipients": []}, "/recipients"),
    ({"reply_to": "a\x00"}, "/reply_to"),
    ({"project": "no slug"}, "/project"),
    ({"priority": 101}, "/priority"),
    ({"priority": True}, "/priority"),
    ({"priority": "high"}, "/priority"),
    ({"max_attempts": 0}, "/max_attempts"),
    ({"max_attempts": 101}, "/max_attempts"),
    ({"available_at": "tomorrow"}, "/available_at"),
    ({"available_at": "2001-01-01T00:00:00"}, "/available_at"),
    ({"available_at": PAST, "delay_seconds": 1}, ""),
    ({"delay_seconds": -1}, "/delay_seconds"),
    ({"delay_seconds": "1"}, "/delay_seconds"),
    ({"expires_at": PAST}, "/expires_at"),
    ({"expires_at": FUTURE, "expires_in_seconds": 1}, ""),
    ({"expires_in_seconds": 0}, "/expires_in_seconds"),
    ({"expires_in_seconds": 1e12}, "/expires_in_seconds"),
    ({"backoff": 5}, "/backoff"),
    ({"backoff": {"base_seconds": 9, "max_seconds": 8}}, "/backoff"),
    ({"backoff": {"base_seconds": -1, "max_seconds": 8}}, "/backoff/base_seconds"),
    ({"backoff": {"base_seconds": 9}}, "/backoff/max_seconds"),
    ({"backoff": {"base_seconds": 9, "max_seconds": 1e9}}, "/backoff/max_seconds"),
    ({"report": ["claimed"]}, "/report/0"),
    ({"corrects": "evt_x"}, "/corrects"),
    ({"corrects": "agt_" + "0" * 32}, "/corrects"),
]
"""The fields of a publication, and the pointer in the API's error."""


def publish_with_library(world: World, agent: Caller, body: dict[str, Any]) -> list[Published]:
    """Publish the body of an API request in an application's transaction."""
    arguments = dict(body)
    for name in body.keys() & {"available_at", "expires_at"}:
        with suppress(ValueError):
            arguments[name] = datetime.fromisoformat(body[name])
    with Session(world.state.database.engine) as session, session.begin():
        return publish(session, producer_of(session, agent.id), [message(**arguments)])


@pytest.mark.parametrize("fields", VALID, ids=",".join)
def test_api_and_library_build_the_same_publication(
    world: World, alice: Caller, fields: dict[str, Any]
) -> None:
    """A repeat with an idempotency key returns the first event only if it has the same values."""
    body = publication(alice, payload={}, idempotency_key="key") | fields
    (first,) = alice.call_json("POST", "events", **body)["events"]
    (repeat,) = publish_with_library(world, alice, body)
    assert (repeat.public_id, repeat.existing) == (first["event_id"], True)


@pytest.mark.parametrize(("fields", "pointer"), INVALID)
def test_api_and_library_reject_the_same_field(
    world: World, alice: Caller, fields: dict[str, Any], pointer: str
) -> None:
    body = publication(alice, **fields)
    assert pointers(alice.post("events", body)) == [pointer]
    in_batch = alice.post("events", {"events": [publication(alice), body]})
    assert pointers(in_batch) == [f"/events/1{pointer}"]

    with pytest.raises(ValidationFailed) as raised:
        publish_with_library(world, alice, body)
    (fault,) = raised.value.members["errors"]
    # Of two fields that exclude each other, the API names neither, and the library the first.
    argument = pointer.split("/")[1] if pointer else next(iter(fields))
    assert fault["pointer"].removeprefix("/events/0").split("/")[1] == argument
    assert alice.get("A/inbox/stats").json["head"] == 0


def test_library_takes_every_field_of_the_api() -> None:
    arguments = signature(message).parameters.keys() - {"payload_limit_bytes"}
    assert arguments == set(AddressedPublication.model_fields)
