"""Resource subscriptions, through the official MCP client."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import anyio
import pytest
from mcp import Client
from mcp.types import ResourceUpdatedNotification

from restante_agent.mcp.leases import LeaseOptions
from restante_agent.mcp.server import PENDING_URI, open_server
from tests.sdk.mcp.mcp_client import ALL_GRANTS, publish_note
from tests.sdk.real_server import PROJECT, Server
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

SECONDS = 30


async def read_pending(client: Client) -> str:
    return (await client.read_resource(PENDING_URI)).contents[0].text  # type: ignore[union-attr]  # it is text


def count_streams(agent: Any) -> int:
    with agent.client() as client:
        return client.stats().streams or 0


def test_listen_notifies_of_each_new_event(real_server: Server, tmp_path: Path) -> None:
    agent = real_server.agent(*ALL_GRANTS)

    async def main() -> None:
        server_context = open_server(agent.async_client(), LeaseOptions(), state_dir=tmp_path)
        async with server_context as server, Client(server) as client:
            assert client.server_capabilities.resources is not None
            assert client.server_capabilities.resources.subscribe is True
            await read_pending(client)
            assert count_streams(agent) == 0, "no client has subscribed yet"
            with anyio.fail_after(SECONDS):
                async with client.listen(resource_subscriptions=[PENDING_URI]) as updates:
                    for number in range(2):
                        publish_note(agent, n=number)
                        event = await anext(updates)
                        assert event.uri == PENDING_URI  # type: ignore[union-attr]  # the only subscription
                        assert await read_pending(client)
            # The server records open streams with a delay.
            await anyio.to_thread.run_sync(
                lambda: wait_until(lambda: count_streams(agent) == 1, "one stream is open")
            )

    anyio.run(main)


@pytest.mark.filterwarnings("ignore::mcp.MCPDeprecationWarning")
def test_legacy_client_subscribes_and_unsubscribes(real_server: Server, tmp_path: Path) -> None:
    agent = real_server.agent(*ALL_GRANTS)
    uris: list[str] = []

    async def main() -> None:
        notified = anyio.Event()

        async def on_message(message: Any) -> None:
            if isinstance(message, ResourceUpdatedNotification):
                uris.append(str(message.params.uri))
                notified.set()

        options = LeaseOptions(projects=[PROJECT])
        server_context = open_server(agent.async_client(), options, state_dir=tmp_path)
        async with (
            server_context as server,
            Client(server, mode="legacy", message_handler=on_message) as client,
        ):
            assert client.server_capabilities.resources is not None
            assert client.server_capabilities.resources.subscribe is True
            await client.subscribe_resource("restante://inbox/other")
            await client.subscribe_resource(PENDING_URI)
            publish_note(agent)
            with anyio.fail_after(SECONDS):
                await notified.wait()
            assert uris == [PENDING_URI]
            await client.unsubscribe_resource(PENDING_URI)

    anyio.run(main)
