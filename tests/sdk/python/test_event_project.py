"""In the work on an event, an omitted project is the event's project."""

from __future__ import annotations

import asyncio
import shlex
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from restante_agent import Ack, Agent, AsyncAgent, Client, Delivery, Turn, caused_by
from restante_agent.testing import make_delivery
from restante_agent.types import MemoryWrite, Settlement
from tests.sdk.python.callbacks.requests import make_receiver, post_to_asgi, post_to_flask, sign
from tests.sdk.python.real_server import PROJECT, Account, SdkServer

pytestmark = pytest.mark.slow

ACTIONS = ("read", "claim", "publish", "memory")


@pytest.fixture(scope="module")
def tenant(real_server: SdkServer) -> SdkServer:
    created = SdkServer(real_server.served)
    created.administer("POST", "projects", slug="hr")
    return created


def count(client: Client) -> Turn:
    return Turn(memory={"count": client.memory.get("count", default=0).value + 1})


def run_worker(account: Account, folder: Path) -> None:
    Agent(account.client(), lambda _: count(account.client()), state_dir=folder).run(
        until_empty=True
    )


def run_async_worker(account: Account, folder: Path) -> None:
    async def handle(_: Delivery) -> None:
        entry = await client.memory.get("count", default=0)
        await client.memory.put("count", entry.value + 1)

    client = account.async_client()
    asyncio.run(AsyncAgent(client, handle, state_dir=folder).run(until_empty=True))


def run_receiver(account: Account, _folder: Path) -> None:
    client = account.client()
    receiver = make_receiver(lambda _: count(client), client=client)
    for post, event in zip((post_to_flask, post_to_asgi), client.claim().events, strict=True):
        assert post(receiver, *sign(event.raw)).status_code == 202


def run_command(account: Account, folder: Path) -> None:
    (folder / "count.py").write_text(
        "from restante_agent import Client\n"
        f"memory = Client(client_secret={account.client_secret!r}).memory\n"
        "memory.put('count', memory.get('count', default=0).value + 1)\n"
    )
    command = shlex.join([sys.executable, str(folder / "count.py")])
    account.run("listen", "--until-empty", "--exec", command, state=folder)


def run_own_loop(account: Account, _folder: Path) -> None:
    client = account.client()
    for event in client.claim().events:
        with caused_by(event):
            write = MemoryWrite("count", client.memory.get("count", default=0).value + 1)
            settlement = Settlement(event.event_id, event.claim_generation, Ack())
            client.leases.turn([settlement], memory=[write])


@pytest.mark.parametrize(
    "run", [run_worker, run_async_worker, run_receiver, run_command, run_own_loop]
)
def test_counter_grows_in_a_second_project(
    tenant: SdkServer, tmp_path: Path, run: Callable[[Account, Path], None]
) -> None:
    account = tenant.named_agent(run.__name__, *ACTIONS, project="*")
    client = account.client()
    for _ in range(2):
        client.publish(account.client_id, {}, project="hr")
    run(account, tmp_path)
    assert [(entry.project, entry.value) for entry in client.memory.list().entries] == [("hr", 2)]
    assert client.memory.put("later", 1).project == PROJECT


def test_named_project_and_another_agents_client_are_left_alone(
    tenant: SdkServer, tmp_path: Path
) -> None:
    def handle(_: Delivery) -> list[str]:
        with caused_by(None):
            own = client.memory.put("key", 1)
        named = client.memory.put("key", 1, project=PROJECT)
        return [own.project, named.project, other.memory.put("key", 1).project]

    client = tenant.named_agent("first", *ACTIONS, project="*").client()
    other = tenant.named_agent("second", *ACTIONS, project="*").client()
    sent = client.publish("first", {}, project="hr")
    Agent(client, handle, state_dir=tmp_path).run(until_empty=True)
    assert client.receipts.get(sent.event_id).result == ["hr", PROJECT, PROJECT]


def test_handler_under_test_reads_its_deliverys_project(tenant: SdkServer) -> None:
    client = tenant.named_agent("tested", *ACTIONS, project="*").client()
    client.memory.put("count", 5, project="hr")
    with caused_by(make_delivery(project="hr").event):
        assert count(client) == Turn(memory={"count": 6})
