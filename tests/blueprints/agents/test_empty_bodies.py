"""An empty request body means `{}`."""

from __future__ import annotations

import json
import re

import pytest

from tests.support.world import Caller, World, verbs

pytestmark = pytest.mark.usefixtures("database")


@pytest.fixture
def agent(world: World) -> Caller:
    return world.agent("acme", "worker", verbs("main"))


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
