"""Test required signatures on a real server, with two workers except on SQLite."""

from __future__ import annotations

import http.client
import json
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from urllib.parse import urlsplit

import pytest

from tests.end_to_end.acceptance.deployment import fetch_token
from tests.support.serving import LiveServer, RestanteCommand
from tests.support.signer import Signer
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

COPIES = 12


class Caller:
    """An agent that opens a new connection for each request."""

    def __init__(self, url: str, agent: dict[str, Any]) -> None:
        self.netloc = urlsplit(url).netloc
        self.base = f"/api/v1/agents/{agent['agent_id']}"
        self.token = fetch_token(url, agent)

    def send(
        self, method: str, path: str, body: bytes = b"", fields: dict[str, str] | None = None
    ) -> tuple[int, dict[str, Any]]:
        connection = http.client.HTTPConnection(self.netloc, timeout=60)
        headers = {"Authorization": f"Bearer {self.token}", **(fields or {})}
        if body:
            headers["Content-Type"] = "application/json"
        connection.request(method, self.base + path, body, headers)
        answer = connection.getresponse()
        return answer.status, json.loads(answer.read())

    def mint(self) -> Signer:
        status, made = self.send("POST", "/signing-keys")
        assert status == 201, made
        return Signer(made["key_id"], made["secret"], self.netloc)

    def signed(
        self, signer: Signer, method: str, path: str, body: bytes = b"", **how: Any
    ) -> tuple[int, dict[str, Any]]:
        fields = signer.fields(method, self.base + path, body, **how)
        return self.send(method, path, body, fields)


@pytest.fixture
def caller(serve: Callable[..., LiveServer], migrated_database_url: str, backend: str) -> Caller:
    command = RestanteCommand(migrated_database_url)
    command.upgrade()
    tenant = command.json("tenant", "create", "acme")["tenant_id"]
    command.create_project(tenant, "main")
    agent = command.create_agent(tenant, "alice", grants=("agent:main:read", "agent:main:claim"))
    one = serve(migrated_database_url, workers=1 if backend == "sqlite" else 2)
    return Caller(one.url, agent)


def test_signatures_nonces_and_key_changes_work_across_workers(caller: Caller) -> None:
    claim = b'{"limit": 1}'
    status, refused = caller.send("POST", "/inbox/claim", claim)
    assert (status, refused["type"]) == (401, "/problems/signature-missing")
    signer = caller.mint()
    assert caller.signed(signer, "POST", "/inbox/claim", claim)[0] == 200
    # The signature covers the encoded path.
    assert caller.signed(signer, "GET", "/inbox/evt_%2F%41?x")[0] in {404, 422}
    assert caller.signed(signer, "GET", "/inbox?projects=main%2Cmain")[0] == 200

    # Exactly one of several concurrent copies succeeds, across all workers.
    fields = signer.fields("POST", f"{caller.base}/inbox/claim", claim)
    with ThreadPoolExecutor(COPIES) as pool:
        calls = [
            pool.submit(caller.send, "POST", "/inbox/claim", claim, fields) for _ in range(COPIES)
        ]
        responses = [one.result() for one in calls]
    statuses = Counter(status for status, _ in responses)
    assert statuses == {200: 1, 401: COPIES - 1}, responses
    slugs = {response["type"] for status, response in responses if status == 401}
    assert slugs == {"/problems/signature-nonce-replayed"}

    # A new key works on every worker at once. A deleted key stops working shortly after.
    newer = caller.mint()
    for _ in range(6):
        assert caller.signed(newer, "GET", "/inbox/stats")[0] == 200
    assert caller.signed(newer, "DELETE", f"/signing-keys/{signer.key_id}")[0] == 200

    def is_gone() -> bool:
        reported = [caller.signed(signer, "GET", "/inbox/stats") for _ in range(6)]
        return all(
            response.get("type") == "/problems/signature-unknown-key" for _, response in reported
        )

    wait_until(is_gone, "an ended key to be unknown on every worker")
