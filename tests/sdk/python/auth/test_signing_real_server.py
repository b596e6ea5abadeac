"""Signed requests to a real server, in a tenant that requires them."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import anyio
import pytest
from cryptography.hazmat.primitives.asymmetric import ed25519

from restante_agent import AsyncClient, Client, Publication
from restante_agent._internal.http import Request, parse_json_body
from restante_agent.resources.base import Call
from restante_agent.types import SigningKey
from tests.sdk.python.real_server import PROJECT, Account, SdkServer
from tests.support.serving import LiveServer
from tests.support.signer import public_jwk

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SdkServer]:
    with LiveServer.in_folder(tmp_path_factory.mktemp("strict")) as served:
        yield SdkServer(served, require_signatures=True)


def make_note(account: Account) -> Publication:
    return Publication(
        recipients=[account.client_id], project=PROJECT, payload={"type": "note", "text": "Grüße"}
    )


def list_key_ids(client: Client) -> list[str]:
    path = f"/api/v1/agents/{client.agent_id}/signing-keys"
    listed = client.perform(Call(Request(method="GET", path=path), parse_json_body))
    return [key["key_id"] for key in listed["keys"]]


def test_client_signs_every_kind_of_request(server: SdkServer, tmp_path: Path) -> None:
    agent = server.agent()
    with agent.client(state_dir=tmp_path) as client:
        published = client.publish(make_note(agent), idempotency_key="once")
        again = client.publish(make_note(agent), idempotency_key="once")
        assert again.events[0].event_id == published.events[0].event_id
        (event,) = client.claim(limit=5).events
        assert event.raw["producer"]["signed"] is True
        client.renew(event.event_id, event.claim_generation)
        client.ack(event.event_id, event.claim_generation, result={"ok": True})
        assert client.receipts.list(recipient=agent.client_id).raw
        with client.subscribe() as stream:
            assert next(iter(stream))
        assert len(list_key_ids(client)) == 1


def test_async_and_sync_clients_share_a_key(server: SdkServer, tmp_path: Path) -> None:
    agent = server.agent()

    async def calls() -> None:
        async with AsyncClient(
            agent.url, agent.client_id, agent.client_secret, state_dir=tmp_path
        ) as client:
            await client.publish(make_note(agent))
            async with anyio.create_task_group() as group:
                for _ in range(4):
                    group.start_soon(client.inbox.stats)

    anyio.run(calls)
    with agent.client(state_dir=tmp_path) as client:
        assert len(client.claim(limit=5).events) == 1
        assert len(list_key_ids(client)) == 1


def test_commands_sign_and_share_a_key(server: SdkServer, tmp_path: Path) -> None:
    agent = server.agent()
    for _ in range(2):
        sent = agent.run(
            *("publish", "--to", agent.client_id, "--project", PROJECT, "--type", "note"),
            *('{"n": 1}', "--json"),
            state=tmp_path,
        )
        assert sent.returncode == 0, sent.stderr
    for expected in (1, 1, 0, 0, 0):
        result = agent.run("claim", "--json", state=tmp_path)
        assert result.returncode == 0, result.stderr
        assert len(json.loads(result.stdout)["events"]) == expected
    with agent.client(state_dir=tmp_path) as client:
        assert len(list_key_ids(client)) == 1


def test_client_signs_with_a_registered_key(server: SdkServer, tmp_path: Path) -> None:
    agent = server.agent()
    private = ed25519.Ed25519PrivateKey.generate()
    path = f"/api/v1/agents/{agent.client_id}/signing-keys"
    with agent.client(sign=False) as client:
        body = {"public_jwk": public_jwk(private)}
        created = client.perform(
            Call(Request(method="POST", path=path, body=body), parse_json_body)
        )
    own_key = SigningKey(created["key_id"], private.sign)
    with agent.client(sign=own_key, state_dir=tmp_path) as client:
        assert client.publish(make_note(agent)).events
        assert list_key_ids(client) == [created["key_id"]]


def test_stream_opens_without_a_signing_key(server: SdkServer, tmp_path: Path) -> None:
    agent = server.agent()
    with agent.client(state_dir=tmp_path, sign=True) as client, client.subscribe() as stream:
        assert next(iter(stream))
    with agent.client(sign=False) as client:
        assert list_key_ids(client) == []
