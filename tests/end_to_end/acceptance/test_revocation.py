"""Test that revocation ends requests, streams and long polls on every worker of every node.

With a database server, the tests run two nodes of two workers each and connect to each worker.
tests/blueprints/oauth/test_revocation.py checks the one-second limit with a fake clock.
"""

from __future__ import annotations

import base64
import json
import shutil
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from restante.storage.transaction import Database
from tests.end_to_end.acceptance.conftest import upgraded
from tests.end_to_end.acceptance.deployment import Deployment, call, fetch_token
from tests.support.databases.per_worker import create_empty
from tests.support.serving import LiveServer
from tests.support.waiting import wait_until
from tests.support.workers import Connection, connect_to_each

pytestmark = pytest.mark.timeout(300)


@dataclass
class Nodes:
    """Servers on one database, each with a run folder of its own, as on hosts of their own."""

    database: Database
    served: list[LiveServer]

    def connections(self) -> list[Connection]:
        """One to each worker of each node."""
        return [one for served in self.served for one in connect_to_each(served)]


@dataclass
class Victim:
    """An agent of a new tenant, and its token."""

    deployment: Deployment
    agent: dict[str, Any]
    token: str
    administrator: str  # The admin's access token.

    def path(self, rest: str) -> str:
        return f"/api/v1/agents/{self.agent['agent_id']}/{rest}"

    def administer(self, method: str, path: str, body: Any = None) -> dict[str, Any]:
        """Send an admin request about this agent and return the response body."""
        url = f"{self.deployment.served.url}/api/v1/admin/agents/{self.agent['agent_id']}/{path}"
        status, result = call(url, self.administrator, body, method=method)
        assert status == 200, result
        return result


@pytest.fixture(scope="module")
def nodes(backend: str, worker_folder: Path, worker_name: str) -> Iterator[Nodes]:
    url = create_empty(backend, f"restante_{worker_name}_nodes", worker_folder)
    number = 1 if backend == "sqlite" else 2
    cluster = Nodes(upgraded(url), [])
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
        served.process.kill_group()
    cluster.database.engine.dispose()


@pytest.fixture
def victim(nodes: Nodes) -> Victim:
    deployment = Deployment(nodes.database, nodes.served[0])
    administrator = deployment.token(deployment.administrator())
    return Victim(
        deployment,
        deployment.agent,
        fetch_token(nodes.served[0].url, deployment.agent),
        administrator,
    )


def disable(victim: Victim) -> None:
    assert victim.administer("POST", "disable")["status"] == "disabled"


def withdraw_grants(victim: Victim) -> None:
    assert victim.administer("PUT", "grants", {"grants": []})["grants"] == []


def revoke_credential(victim: Victim) -> None:
    (only,) = victim.administer("GET", "credentials")["credentials"]
    assert victim.administer("DELETE", f"credentials/{only['credential_id']}")["revoked_at"]


def revoke_token(victim: Victim) -> None:
    request = urllib.request.Request(
        f"{victim.deployment.served.url}/oauth/revoke", f"token={victim.token}".encode()
    )
    pair = f"{victim.agent['client_id']}:{victim.agent['client_secret']}".encode()
    request.add_header("Authorization", f"Basic {base64.b64encode(pair).decode()}")
    with urllib.request.urlopen(request, timeout=40) as answer:
        assert answer.status == 200


def kid_of(token: str) -> str:
    head = token.partition(".")[0]
    return str(json.loads(base64.urlsafe_b64decode(head + "=" * (-len(head) % 4)))["kid"])


def remove_key(victim: Victim) -> None:
    kid = kid_of(victim.token)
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
    stats = victim.path("inbox/stats")
    # Every worker now has the token cached.
    assert [one.call(stats, victim.token)[0] for one in calling] == [200] * len(calling)
    for _ in waiting:
        victim.deployment.publish()
    claimed = victim.deployment.claim(limit=len(waiting))
    streams = []
    for one in listening:
        one.send(victim.path("subscribe"), victim.token)
        streams.append(one.http.getresponse())
        assert b"retry:" in streams[-1].readline()
    # Each long poll carries an ack, whose commit shows that the wait has begun.
    for one, event in zip(waiting, claimed, strict=True):
        ack = {name: event[name] for name in ("event_id", "claim_generation")}
        one.send(victim.path("inbox/claim"), victim.token, {"ack": [ack], "wait_seconds": 30})
    wait_until(lambda: not calling[0].call(stats, victim.token)[1]["claimed"], "the polls to wait")
    with ThreadPoolExecutor(2 * len(calling)) as pool:
        # Read to the end, because the server closes revoked streams.
        frames = [pool.submit(stream.read) for stream in streams]
        held = [pool.submit(one.http.getresponse) for one in waiting]
        for _ in range(2):
            assert [one.call(stats, victim.token)[0] for one in calling] == [200] * len(calling)
        withdraw(victim)
        refused = [status] * len(calling)
        wait_until(
            lambda: [one.call(stats, victim.token)[0] for one in calling] == refused,
            "every worker to refuse the token",
        )
        # No worker accepts the token again.
        for _ in range(3):
            assert [one.call(stats, victim.token)[0] for one in calling] == refused
        assert [answer.result(60).status for answer in held] == [401] * len(held)
        for text in frames:
            assert text.result(60).rstrip().endswith(b"event: revoked\ndata: {}")
    if withdraw is remove_key:
        newer = fetch_token(nodes.served[-1].url, victim.agent)
        assert kid_of(newer) != kid_of(victim.token)
        assert [one.call(stats, newer)[0] for one in calling] == [200] * len(calling)
    for one in (*calling, *listening, *waiting):
        one.http.close()


def test_rotated_key_is_published_everywhere_before_it_signs(nodes: Nodes, victim: Victim) -> None:
    result = victim.deployment.served.command.json("keys", "rotate")
    (new,) = result["created"]
    connections = nodes.connections()
    for one in connections:
        keys = one.call("/oauth/jwks.json", victim.token)[1]["keys"]
        assert {key["kid"] for key in keys} >= {new, kid_of(victim.token)}
        token = fetch_token(nodes.served[-1].url, victim.agent)
        assert kid_of(token) == kid_of(victim.token)
        assert one.call(victim.path("inbox/stats"), token)[0] == 200
        one.http.close()
