"""An empty request body means `{}`."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator

import pytest

from tests.support.databases.per_worker import TestDatabase
from tests.support.world import Caller, World, open_world, verbs


@pytest.fixture
def world(database: TestDatabase, settings: dict[str, object]) -> Iterator[World]:
    with open_world(database.url, settings, populate=False) as opened:
        opened.tenant("shop", "main")
        yield opened


@pytest.fixture
def agent(world: World) -> Caller:
    return world.agent("shop", "worker", verbs("main"))


@pytest.mark.parametrize(
    ("operation", "content_type"), [("ack", None), ("release", "application/x-www-form-urlencoded")]
)
def test_claim_needs_no_body_and_a_settlement_shows_the_body_to_send(
    agent: Caller, operation: str, content_type: str | None
) -> None:
    agent.publish(agent)
    (event,) = agent.call("POST", "A/inbox/claim", content_type=content_type).json["events"]
    path = f"A/inbox/{event['event_id']}/{operation}"
    refused = agent.call("POST", path, content_type=content_type)
    assert refused.status_code == 422
    (advised,) = re.findall(r"\{.*\}", refused.json["errors"][0]["detail"])
    assert agent.post(path, json.loads(advised)).status_code == 200
