"""Test that a ring of three agents that always reply stops, across two server processes."""

from __future__ import annotations

import json
from collections import Counter
from dataclasses import dataclass, field
from typing import Any

import pytest

from tests.support.deployment import Deploy, Deployment
from tests.support.workers import Connection, connect_to_each
from tests.support.world import Caller

pytestmark = [
    pytest.mark.long_simulation(reason="lets a ring of agents run until it stops"),
    pytest.mark.servers_only,
]

NAMES = ("one", "two", "three")
MAX_HOPS = 7
MAX_CLAIMS = 5
CHAINS = 4
MAX_ROUNDS = 50


@dataclass
class Ring:
    """Three agents, each of which answers every event with an event to the next agent.

    Attributes:
        published: The status in the publish response, by event id.
        handled: The agent's name and the event, for each claimed event.
    """

    deployment: Deployment
    workers: list[Connection]
    agents: dict[str, Caller]
    admin: Caller
    published: dict[str, str] = field(default_factory=dict)
    handled: list[tuple[str, dict[str, Any]]] = field(default_factory=list)

    def request(
        self, worker: Connection, client: Caller, method: str, path: str, body: Any = None
    ) -> None:
        headers = {
            "Authorization": f"Bearer {client.token}",
            "Content-Type": "application/json",
        }
        if path.endswith("/turn"):
            headers["Idempotency-Key"] = body["ack"][0]["event_id"]
        text = None if body is None else json.dumps(body)
        worker.http.request(method, f"/api/v1/{path}", text, headers)

    def call(self, worker: Connection, *request: Any) -> dict[str, Any]:
        self.request(worker, *request)
        return read_response(worker)

    def path(self, name: str, rest: str) -> str:
        return f"agents/{self.agents[name].id}/{rest}"

    def configure(self, path: str, **settings: Any) -> None:
        self.call(self.workers[0], self.admin, "PATCH", f"admin/{path}", settings)

    def run(self, parent: str) -> list[str | None]:
        """Let the agents answer until none gets an event, and return those claims' reasons."""
        for _ in range(MAX_ROUNDS):
            claims = [claim for name in NAMES for claim in self.take_events(name, parent)]
            if not any(claim["events"] for claim in claims):
                return [claim.get("reason") for claim in claims]
        raise AssertionError("The ring did not stop.")

    def take_events(self, name: str, parent: str) -> list[dict[str, Any]]:
        """Claim in both processes at once, and answer each event through the other process."""
        for worker in self.workers:
            self.request(
                worker, self.agents[name], "POST", self.path(name, "inbox/claim"), {"limit": 2}
            )
        claims = [read_response(worker) for worker in self.workers]
        for claim, worker in zip(claims, reversed(self.workers), strict=True):
            for event in claim["events"]:
                self.handled.append((name, event))
                reply = self.reply(worker, name, event, parent)
                self.published[reply["event_id"]] = reply["status"]
        return claims

    def reply(self, worker: Connection, name: str, event: dict[str, Any], parent: str) -> Any:
        agent, next_name = self.agents[name], NAMES[(NAMES.index(name) + 1) % len(NAMES)]
        ack = [{"event_id": event["event_id"], "claim_generation": event["claim_generation"]}]
        reply = {"recipients": [next_name], "project": "p", "type": "t", "payload": {}}
        if parent == "turn":
            turn = {"ack": ack, "publish": [reply]}
            return self.call(worker, agent, "POST", self.path(name, "inbox/turn"), turn)["publish"][
                0
            ]
        if parent == "causation_id":
            reply["causation_id"] = event["event_id"]
        self.call(worker, agent, "POST", self.path(name, "inbox/settle"), {"ack": ack})
        return self.call(worker, agent, "POST", "events", reply)["events"][0]

    def count_statuses(self) -> Counter[str]:
        """Count the stored events by status. Each published event must be stored exactly once."""
        events = [
            event
            for name, agent in self.agents.items()
            for event in self.call(
                self.workers[1], agent, "GET", self.path(name, "inbox?limit=100")
            )["events"]
        ]
        assert sorted(event["event_id"] for event in events) == sorted(self.published)
        return Counter(event["status"] for event in events)


def read_response(worker: Connection) -> dict[str, Any]:
    response = worker.http.getresponse()
    body: dict[str, Any] = json.loads(response.read())
    assert response.status in (200, 201), body
    return body


def start_ring(first: Deployment, workers: list[Connection]) -> Ring:
    """Create a ring in a new tenant of the server, and give its first agent the initial events."""
    deployment = Deployment(first.served)
    grants = [f"agent:p:{action}" for action in ("read", "claim", "publish")]
    agents = {name: deployment.add_agent(name, grants=grants) for name in NAMES}
    ring = Ring(deployment, workers, agents, deployment.add_service())
    ring.configure("projects/p", max_hops=MAX_HOPS)
    for _ in range(CHAINS):
        event = deployment.publish(recipients=[NAMES[0]])
        ring.published[event["event_id"]] = event["status"]
    return ring


def test_ring_of_agents_stops_at_the_limit_and_loses_nothing(deploy: Deploy) -> None:
    """The three cases share one server, because starting it takes longer than they do."""
    first = deploy(workers=2)
    workers = connect_to_each(first.served)
    try:
        check_loop_limit(start_ring(first, workers), "causation_id")
        check_loop_limit(start_ring(first, workers), "turn")
        check_throttle(start_ring(first, workers))
    finally:
        for worker in workers:
            worker.http.close()


def check_loop_limit(ring: Ring, parent: str) -> None:
    assert set(ring.run(parent)) == {None}
    hops = Counter(event["hops"] for _, event in ring.handled)
    assert hops == dict.fromkeys(range(MAX_HOPS + 1), CHAINS)
    assert Counter(ring.published.values())["quarantined"] == CHAINS
    assert ring.count_statuses() == {"completed": hops.total(), "quarantined": CHAINS}


def check_throttle(ring: Ring) -> None:
    paths = [f"agents/{agent.id}" for agent in ring.agents.values()]
    for path in paths:
        ring.configure(path, max_claims_per_hour=MAX_CLAIMS)
    assert set(ring.run("none")) == {"throttled"}
    assert Counter(name for name, _ in ring.handled) == dict.fromkeys(NAMES, MAX_CLAIMS)
    assert ring.count_statuses() == {"completed": 3 * MAX_CLAIMS, "pending": CHAINS}

    stream = ring.deployment.listen(agent=ring.agents[NAMES[0]])
    assert stream.wait_for("ready").data["claimable"] == 0
    for path in paths:
        ring.configure(path, max_claims_per_hour=MAX_CLAIMS + 1)
    stream.wait_for("inbox_updated")
    stream.close()
    assert set(ring.run("none")) == {"throttled"}
    assert ring.count_statuses() == {"completed": 3 * (MAX_CLAIMS + 1), "pending": CHAINS}
