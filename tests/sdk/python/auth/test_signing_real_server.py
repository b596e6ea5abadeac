"""Signed requests to a real server, in a tenant that requires them."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import anyio
import pytest
from sqlalchemy import select

from restante.audit.entries import Action
from restante.models.audit import AuditEntry
from restante_agent import AsyncClient, Publication
from tests.sdk.python.real_server import PROJECT, Account, SdkServer
from tests.support.serving import LiveServer

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SdkServer]:
    with LiveServer.in_folder(tmp_path_factory.mktemp("strict")) as served:
        yield SdkServer(served, require_signatures=True)


def make_note(account: Account) -> Publication:
    return Publication(
        recipients=[account.client_id], project=PROJECT, payload={"type": "note", "text": "Grüße"}
    )


@pytest.fixture(autouse=True)
def forbid_refusals(server: SdkServer) -> Iterator[None]:
    yield
    refusals = select(AuditEntry.reason).where(AuditEntry.action == Action.SIGNATURE_REFUSE)
    assert server.served.database.run(lambda session: session.scalars(refusals).all()) == []


def test_client_signs_every_kind_of_request(server: SdkServer, tmp_path: Path) -> None:
    agent = server.agent("read", "claim", "publish", "memory")
    with agent.client(state_dir=tmp_path) as client:
        published = client.publish(make_note(agent), idempotency_key="once")
        again = client.publish(make_note(agent), idempotency_key="once")
        assert again.events[0].event_id == published.events[0].event_id
        (event,) = client.claim(limit=5).events
        assert event.raw["producer"]["signed"] is True
        # The signature covers the path and the query as httpx2 encodes them.
        client.memory.put("a/b c+d%é", 1, notify=True)
        client.renew(event.event_id, event.claim_generation)
        client.ack(event.event_id, event.claim_generation, result={"ok": True})
        assert client.receipts.list(recipient=agent.client_id).raw
        with client.subscribe() as stream:
            assert next(iter(stream))


def test_async_client_signs(server: SdkServer, tmp_path: Path) -> None:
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


def test_commands_sign(server: SdkServer, tmp_path: Path) -> None:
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
