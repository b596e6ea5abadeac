"""Test that revocation ends requests, streams and long polls on every worker of every node.

With a database server, the tests run two nodes of two workers each and connect to each worker.
tests/blueprints/oauth/test_revocation.py checks the one-second limit with a fake clock.
"""

from __future__ import annotations

import base64
import json
import shutil
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import pytest

from tests.support.databases.per_worker import create_migrated
from tests.support.deployment import Deployment
from tests.support.serving import LiveServer
from tests.support.waiting import wait_until
from tests.support.workers import Connection, connect_to_each
from tests.support.world import Caller

pytestmark = pytest.mark.timeout(300)


@dataclass
class Nodes:
    """Servers on one database, each with a run folder of its own, as on hosts of their own."""

    served: list[LiveServer]

    def connections(self) -> list[Connection]:
        """One to each worker of each node."""
        return [one for served in self.served for one in connect_to_each(served)]


@dataclass
class Victim:
    """An agent of a new tenant, and the service that administers it."""

    deployment: Deployment
    administrator: Caller

    @property
    def agent(self) -> Caller:
        return self.deployment.agent

    def administer(self, method: str, path: str, body: Any = None) -> dict[str, Any]:
        """Send an admin request about this agent and return the response body."""
        response = self.administrator.call(
            method, f"admin/agents/{self.agent.id}/{path}", json=body
        )
        assert response.status_code == 200, response.text
        return response.json


@pytest.fixture(scope="module")
def nodes(backend: str, worker_folder: Path, worker_name: str) -> Iterator[Nodes]:
    url = create_migrated(backend, f"restante_{worker_name}_nodes", worker_folder)
    number = 1 if backend == "sqlite" else 2
    cluster = Nodes([])
    # tokens are of one issuer, whichever node they were got at
    public_url = ""
    for node in range(number):
        folder = worker_folder / f"{node}{backend[:2]}"
        shutil.rmtree(folder, ignore_errors=True)  # a worker may come back to this file
        folder.mkdir(mode=0o700)
        settings = {
            "RESTANTE_INSTANCE": str(folder / "instance"),
            "RESTANTE_HEARTBEAT_SECONDS": "1",
            "XDG_RUNTIME_DIR": str(folder),
        }
        if public_url:
            settings["RESTANTE_PUBLIC_URL"] = public_url
        log = worker_folder / f"nodes-{backend}-{node}.log"
        cluster.served.append(LiveServer(url, log=log, workers=number, settings=settings))
        public_url = cluster.served[0].url
        cluster.served[-1].wait_until_ready()
    yield cluster
    for served in cluster.served:
        served.kill()


@pytest.fixture
def victim(nodes: Nodes) -> Victim:
    deployment = Deployment(nodes.served[0])
    return Victim(deployment, deployment.add_service())


def disable(victim: Victim) -> None:
    assert victim.administer("POST", "disable")["status"] == "disabled"


def withdraw_grants(victim: Victim) -> None:
    assert victim.administer("PUT", "grants", {"grants": []})["grants"] == []


def revoke_credential(victim: Victim) -> None:
    (only,) = victim.administer("GET", "credentials")["credentials"]
    assert victim.administer("DELETE", f"credentials/{only['credential_id']}")["revoked_at"]


def revoke_token(victim: Victim) -> None:
    agent = victim.agent
    response = agent.post("/oauth/revoke", data={"token": agent.token}, headers=agent.basic)
    assert response.status_code == 200


def kid_of(token: str) -> str:
    head = token.partition(".")[0]
    return str(json.loads(base64.urlsafe_b64decode(head + "=" * (-len(head) % 4)))["kid"])


def remove_key(victim: Victim) -> None:
    kid = kid_of(victim.agent.token)
    result = victim.deployment.served.command.json("keys", "rotate", f"--emergency={kid}")
    assert result["removed"] == [kid]
    assert [key["kid"] for key in result["keys"]] == result["created"]


@pytest.mark.parametrize(
    ("withdraw", "status"),
    [
        (disable, 401),
        (withdraw_grants, 403),
        (revoke_credential, 401),
        (revoke_token, 401),
        (remove_key, 401),
    ],
)
def test_revocation_takes_effect_on_every_worker(
    nodes: Nodes, victim: Victim, withdraw: Callable[[Victim], None], status: int
) -> None:
    calling, listening, waiting = (nodes.connections() for _ in range(3))
    token, stats = victim.agent.token, victim.agent.address("A/inbox/stats")
    # Every worker now has the token cached.
    assert [one.call(stats, token)[0] for one in calling] == [200] * len(calling)
    for _ in waiting:
        victim.deployment.publish()
    claimed = victim.agent.claim(limit=len(waiting))
    streams = []
    for one in listening:
        one.send(victim.agent.address("A/subscribe"), token)
        streams.append(one.http.getresponse())
        assert b"retry:" in streams[-1].readline()
    # Each long poll carries an ack, whose commit shows that the wait has begun.
    for one, event in zip(waiting, claimed, strict=True):
        ack = {name: event[name] for name in ("event_id", "claim_generation")}
        one.send(victim.agent.address("A/inbox/claim"), token, {"ack": [ack], "wait_seconds": 30})
    wait_until(lambda: not calling[0].call(stats, token)[1]["claimed"], "the polls to wait")
    with ThreadPoolExecutor(2 * len(calling)) as pool:
        # Read to the end, because the server closes revoked streams.
        frames = [pool.submit(stream.read) for stream in streams]
        held = [pool.submit(one.http.getresponse) for one in waiting]
        for _ in range(2):
            assert [one.call(stats, token)[0] for one in calling] == [200] * len(calling)
        withdraw(victim)
        refused = [status] * len(calling)
        wait_until(
            lambda: [one.call(stats, token)[0] for one in calling] == refused,
            "every worker to refuse the token",
        )
        # No worker accepts the token again.
        for _ in range(3):
            assert [one.call(stats, token)[0] for one in calling] == refused
        assert [answer.result(60).status for answer in held] == [401] * len(held)
        for text in frames:
            assert text.result(60).rstrip().endswith(b"event: revoked\ndata: {}")
    if withdraw is remove_key:
        newer = replace(victim.agent, client=nodes.served[-1].client).signed_in().token
        assert kid_of(newer) != kid_of(token)
        assert [one.call(stats, newer)[0] for one in calling] == [200] * len(calling)
    for one in (*calling, *listening, *waiting):
        one.http.close()


def test_rotated_key_is_published_everywhere_before_it_signs(nodes: Nodes, victim: Victim) -> None:
    result = victim.deployment.served.command.json("keys", "rotate")
    (new,) = result["created"]
    token, connections = victim.agent.token, nodes.connections()
    for one in connections:
        keys = one.call("/oauth/jwks.json", token)[1]["keys"]
        assert {key["kid"] for key in keys} >= {new, kid_of(token)}
        newer = replace(victim.agent, client=nodes.served[-1].client).signed_in().token
        assert kid_of(newer) == kid_of(token)
        assert one.call(victim.agent.address("A/inbox/stats"), newer)[0] == 200
        one.http.close()
