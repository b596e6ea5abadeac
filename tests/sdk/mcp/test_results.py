"""What MCP tools return: complete results of bounded size, with others' text inside the fence."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import anyio
import httpx2
import pytest
from hypothesis import given
from hypothesis import strategies as st

from restante_agent import AsyncClient, Publication
from restante_agent.mcp.results import SMALL_RESULT_BYTES, Pager, Untrusted, render_text
from restante_agent.mcp.server import PENDING_URI
from tests.sdk.mcp.mcp_client import (
    ALL_GRANTS,
    HOSTILE,
    McpClient,
    connect,
    fence_body,
    publish_note,
    text,
)
from tests.sdk.real_server import PROJECT, Account, Server

pytestmark = [pytest.mark.slow, pytest.mark.anyio]


@pytest.fixture(scope="module")
def agent(real_server: Server) -> Account:
    """One agent for the module. Each test leaves its inbox without open events."""
    return real_server.agent(*ALL_GRANTS)


@pytest.fixture
async def model(agent: Account, tmp_path: Path) -> AsyncIterator[McpClient]:
    async with connect(agent, tmp_path, projects=[PROJECT], max_held=100) as connected:
        yield connected


async def test_text_written_by_others_appears_only_inside_the_fence(
    agent: Account, model: McpClient
) -> None:
    with agent.client() as client:
        keys = {name: f"THEIRS-{name}" for name in ("type", "correlation_id", "ordering_key")}
        sent = client.publish(
            Publication(
                recipients=[agent.client_id], project=PROJECT, payload={"THEIRS": HOSTILE}, **keys
            )
        )
    event_id = sent.events[0].event_id
    first = (await model.claim_one())["lease"]
    await model.call_ok("renew", lease=first, progress={"THEIRS": 1})
    await model.call_ok("release", lease=first, error="THEIRS", delay_seconds=0)
    await model.call_ok("memory_put", key="THEIRS", value=HOSTILE)
    results = [await model.call("claim"), await model.call("held")]
    lease = results[0].structured_content["leases"][0]
    assert "claimed before" in lease["note"]
    content = await model.content(lease)
    assert content.items() >= {**keys, "progress": {"THEIRS": 1}}.items()
    await model.call_ok("ack", lease=lease["lease"], result=["THEIRS", HOSTILE])
    results.append(await model.call("receipt", event_id=event_id))
    content = await model.content(results[-1].structured_content)
    assert (content["result"], content["progress"]) == (["THEIRS", HOSTILE], {"THEIRS": 1})
    assert content["last_error"]["message"] == "THEIRS"
    results += [await model.call("memory_get", key="THEIRS"), await model.call("memory_list")]
    for result in results:
        assert "THEIRS" not in text(result).replace(fence_body(text(result)), "")


@pytest.mark.parametrize("tool", ["ack", "turn"])
@pytest.mark.parametrize(
    "result", ["text", "null", "[1]", "", 0, False, 2**70, [], {"review": "é" * 50_000}], ids=type
)
async def test_any_json_result_reaches_the_sender_unchanged(
    agent: Account, model: McpClient, tool: str, result: Any
) -> None:
    event_id = publish_note(agent)
    await model.call_ok(tool, lease=(await model.claim_one())["lease"], result=result)
    received = (await model.content(await model.call_ok("receipt", event_id=event_id)))["result"]
    assert (received, type(received)) == (result, type(result))


@pytest.mark.parametrize("tool", ["ack", "turn"])
@pytest.mark.parametrize("size", [270_000, 20_000_000])
async def test_oversized_result_is_an_error_and_does_not_complete_the_event(
    agent: Account, model: McpClient, tool: str, size: int
) -> None:
    event_id = publish_note(agent)
    lease = (await model.claim_one())["lease"]
    assert "smaller" in await model.call_error(tool, lease=lease, result="x" * size)
    await model.call_ok("release", lease=lease)
    again = await model.claim_one()
    assert again["event_id"] == event_id
    await model.call_ok(tool, lease=again["lease"], result="short")
    with agent.client() as client:
        assert client.receipt(event_id).raw["result"] == "short"


async def test_large_payloads_and_long_lists_are_reachable_through_read_more(
    agent: Account, model: McpClient
) -> None:
    payloads = {
        publish_note(agent, text=value): value for value in ["<" * 20_000, *["y" * 900] * 29]
    }
    resource = (await model.client.read_resource(PENDING_URI)).contents[0].text
    assert len(resource) <= SMALL_RESULT_BYTES
    assert "continuation: " in resource
    for _ in range(3):
        assert len((await model.call_ok("claim", limit=10))["leases"]) == 10
    page = await model.call_ok("held")
    leases = page["leases"]
    assert len(leases) < 30
    while "continuation" in page:
        page = await model.call_ok("read_more", continuation=page["continuation"])
        leases += page["leases"]
    found = {item["event_id"]: (await model.content(item))["payload"]["text"] for item in leases}
    assert found == payloads
    for lease in leases:
        await model.call_ok("ack", lease=lease["lease"])


@given(st.lists(st.tuples(st.text(max_size=8), st.integers(0, 1000)), min_size=1, max_size=25))
def test_pages_fit_their_limit_and_join_to_the_original(texts: list[tuple[str, int]]) -> None:
    pager, values = Pager(), [piece * count for piece, count in texts]

    def fit(result: Any) -> dict[str, Any]:
        page = pager.fit(result, SMALL_RESULT_BYTES)
        assert max(len(json.dumps(page)), len(render_text(page).encode())) <= SMALL_RESULT_BYTES
        return page

    async def follow(page: dict[str, Any]) -> list[dict[str, Any]]:
        pages = [page]
        while "continuation" in pages[-1]:
            pages.append(fit(await pager.read_more(pages[-1]["continuation"])))
        return pages

    async def read() -> list[str]:
        events = [{"untrusted_content": Untrusted.of(value, source="x")} for value in values]
        return [
            json.loads("".join(fence_body(p["untrusted_content"]) for p in await follow(event)))
            for page in await follow(fit({"events": events, "next": "Go on."}))
            for event in page["events"]
        ]

    assert anyio.run(read) == values


async def test_invalid_calls_return_an_error_and_a_next_step(model: McpClient) -> None:
    assert "limit: Input should be less" in await model.call_error("claim", limit=99)
    assert "lease: Field required" in await model.call_error("ack")
    assert "claim" in await model.call_error("take")
    assert "expired" in await model.call_error("read_more", continuation="more_0-0")


async def test_object_sent_as_a_json_string_is_parsed_only_where_a_string_is_invalid(
    agent: Account, model: McpClient
) -> None:
    await model.call_ok("publish", payload='{"type": "x"}', recipients=f'["{agent.client_id}"]')
    lease = await model.claim_one()
    assert (await model.content(lease))["payload"] == {"type": "x"}
    ended = await model.call_ok("turn", lease=lease["lease"], reject="null")
    assert ended["status"] == "quarantined"


async def test_wait_counts_only_the_served_projects_and_marks_nothing_as_read(
    real_server: Server, tmp_path: Path
) -> None:
    command, tenant = real_server.command, real_server.tenant
    command.create_project(tenant, "mcp-other")
    grants = (f"agent:{PROJECT}:read", f"agent:{PROJECT}:publish", "agent:mcp-other:read")
    created = command.create_agent(tenant, "mcp-two-projects", grants=grants)
    agent = Account(real_server.served.url, created["client_id"], created["client_secret"])
    publish_note(agent)
    paths: list[str] = []

    class Recording(httpx2.AsyncHTTPTransport):
        async def handle_async_request(self, request: httpx2.Request) -> httpx2.Response:
            paths.append(request.url.path.rpartition("/")[2])
            return await super().handle_async_request(request)

    for project, claimable in (("mcp-other", 0), (PROJECT, 1)):
        client = AsyncClient(agent.url, agent.client_id, agent.client_secret, transport=Recording())
        async with connect(agent, tmp_path, client=client, projects=[project]) as model:
            assert (await model.call_ok("wait", seconds=1))["claimable"] == claimable
    assert set(paths) == {"token", "release", "stats"}


async def test_wait_returns_when_the_server_never_answers(agent: Account, tmp_path: Path) -> None:
    class Hanging(httpx2.AsyncBaseTransport):
        async def handle_async_request(self, request: httpx2.Request) -> httpx2.Response:
            await anyio.sleep_forever()
            raise AssertionError

    client = AsyncClient(agent.url, agent.client_id, agent.client_secret, transport=Hanging())
    async with connect(agent, tmp_path, client=client) as model:
        assert "did not respond within 3 seconds" in await model.call_error("wait")
