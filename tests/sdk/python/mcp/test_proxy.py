"""The stdio proxy in the test process, in front of the real application."""

from __future__ import annotations

import json
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from itertools import count
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, create_autospec

import anyio
import anyio.lowlevel
import httpx2
import pytest
from mcp_types.methods import validate_server_result
from sqlalchemy import func, select

from restante.models.inbox import InboxEvent
from restante_agent import AsyncClient
from restante_agent._internal import clock
from restante_agent.cli.options import Connection
from restante_agent.mcp import lease_keeper, stdio
from restante_agent.mcp.proxy import Proxy
from restante_agent.mcp.watchdog import Watchdog
from tests.blueprints.support.mcp import CURRENT, MAX_TOOL_LIST_BYTES, VERSIONS, build_request
from tests.blueprints.support.people import Person
from tests.support.waiting import wait_until
from tests.support.world import Caller, World, verbs

pytestmark = [pytest.mark.quick, pytest.mark.anyio]

HOUR = 3600
OPTIONS = stdio.ProxyOptions((), None, lease_seconds=HOUR, idle_seconds=HOUR, max_held=10)
HELLO = {
    "protocolVersion": "2025-06-18",
    "capabilities": {},
    "clientInfo": {"name": "t", "version": "1"},
}


@dataclass
class FaultyTransport(httpx2.AsyncBaseTransport):
    """Carries requests to the application, and fails on demand.

    Attributes:
        outage: Raised or returned instead of sending a request.
        lose_response_to: The response to the next request that contains these bytes is lost.
        hold: Requests that contain these bytes wait until `resume` is set.
    """

    world: World
    outage: Exception | httpx2.Response | None = None
    lose_response_to: bytes | None = None
    hold: bytes | None = None
    resume: anyio.Event = field(default_factory=anyio.Event)
    attempted: list[httpx2.Request] = field(default_factory=list)
    answered: list[httpx2.Request] = field(default_factory=list)

    async def handle_async_request(self, request: httpx2.Request) -> httpx2.Response:
        self.attempted.append(request)
        if isinstance(self.outage, Exception):
            raise self.outage
        if self.outage is not None:
            return self.outage
        if self.hold is not None and self.hold in request.content:
            await self.resume.wait()
        response = self.world.client.open(
            request.url.raw_path.decode(),
            method=request.method,
            headers=dict(request.headers),
            data=request.content,
        )
        self.answered.append(request)
        if self.lose_response_to is not None and self.lose_response_to in request.content:
            self.lose_response_to = None
            raise httpx2.ReadError("the connection broke")
        headers = list(response.headers)
        return httpx2.Response(response.status_code, headers=headers, content=response.data)


def count_with(requests: list[httpx2.Request], text: bytes) -> int:
    return sum(text in request.content for request in requests)


async def until(condition: Callable[[], Any], what: str) -> Any:
    return await anyio.to_thread.run_sync(wait_until, condition, what)


@dataclass
class Harness:
    """Plays the MCP client."""

    proxy: Proxy
    lines: list[bytes]
    ids: count[int] = field(default_factory=lambda: count(1))

    def send(self, method: str, version: str = "2025-06-18", **params: Any) -> int:
        body = build_request(method, params, version)[0] | {"id": next(self.ids)}
        self.proxy.receive(json.dumps(body).encode())
        return body["id"]

    def find(self, name: str, value: object) -> dict[str, Any] | None:
        return next((m for m in map(json.loads, self.lines) if m.get(name, ...) == value), None)

    async def response(self, message_id: object) -> dict[str, Any]:
        return await until(lambda: self.find("id", message_id), "the response arrives")

    async def request(self, method: str, **params: Any) -> dict[str, Any]:
        return await self.response(self.send(method, **params))

    async def call(self, name: str, **arguments: Any) -> dict[str, Any]:
        result = (await self.request("tools/call", name=name, arguments=arguments))["result"]
        assert result["structuredContent"]["next"] in result["content"][0]["text"]
        assert result["isError"] == ("error" in result["structuredContent"])
        return result["structuredContent"]

    async def claim(self) -> str:
        return (await self.call("claim"))["leases"][0]["lease"]

    def cancel(self, message_id: object) -> None:
        body = {"method": "notifications/cancelled", "params": {"requestId": message_id}}
        self.proxy.receive(json.dumps({"jsonrpc": "2.0", **body}).encode())


@pytest.fixture
async def network(world: World, monkeypatch: pytest.MonkeyPatch) -> FaultyTransport:
    """Route the proxy's requests in process, without pauses. test_exit.py tests the watchdog."""
    network = FaultyTransport(world)

    def create_client(connection: Connection, **options: Any) -> AsyncClient:
        return AsyncClient(
            **connection.resolve_credentials(),
            state_dir=connection.state_dir,
            http_client=httpx2.AsyncClient(transport=network),
            _sleep=lambda _: anyio.lowlevel.checkpoint(),
            **options,
        )

    monkeypatch.setattr(Connection, "open_async_client", create_client)
    monkeypatch.setattr(stdio, "Watchdog", create_autospec(Watchdog))
    monkeypatch.setattr(lease_keeper, "CHECK_SECONDS", 0.01)
    monkeypatch.setattr("restante_agent.mcp.proxy.RECONNECT_SECONDS", 0.01)
    return network


@pytest.fixture
def connect(network: FaultyTransport, alice: Caller, tmp_path: Path) -> Callable[..., Any]:
    @asynccontextmanager
    async def open_harness(agent: Caller = alice, **options: Any) -> AsyncIterator[Harness]:
        url, lines = network.world.state.settings.public_url, []

        async def write(line: bytes) -> None:
            assert not set(line) & set(b"\r\n")
            lines.append(line)

        connection = Connection(url, agent.id, agent.secret, None, tmp_path, as_json=False)
        async with stdio.open_proxy(connection, replace(OPTIONS, **options), write) as proxy:
            yield Harness(proxy, lines)

    return open_harness


@pytest.fixture
async def harness(connect: Callable[..., Any]) -> AsyncIterator[Harness]:
    async with connect() as connected:
        yield connected


@pytest.fixture
def step_wall_clock(monkeypatch: pytest.MonkeyPatch) -> Callable[[float], None]:
    """Move the wall clock but not `time.monotonic`, as a suspend of the machine does."""
    steps, real_time = [], time.time
    monkeypatch.setattr(time, "time", lambda: real_time() + sum(steps))
    monkeypatch.setattr(clock, "_drift", clock._drift)
    return steps.append


@pytest.mark.parametrize("version", VERSIONS)
async def test_each_revision_gets_its_headers(
    harness: Harness, network: FaultyTransport, version: str
) -> None:
    if version != CURRENT:
        await harness.request("initialize", **HELLO | {"protocolVersion": version})
    response = await harness.request("tools/call", version=version, name="held")
    validate_server_result("tools/call", version, response["result"])
    assert network.answered[-1].headers["MCP-Protocol-Version"] == version
    response = await harness.request("tools/call", version=version, name="é\r\nHost: x")
    assert response["error"]["code"] == -32602


async def test_payload_passes_through_byte_for_byte(harness: Harness, alice: Caller) -> None:
    payload = b'{"type":"t", "n":123456789012345678901234567890, "d":1.10}'
    call = b'{"name":"publish","arguments":{"to":["%b"],"payload":%b}}'
    params = call % (alice.id.encode(), payload)
    harness.proxy.receive(b'{"jsonrpc":"2.0","id":"a","method":"tools/call","params":%b}' % params)
    assert not (await harness.response("a"))["result"]["isError"]
    assert payload in alice.get("A/inbox").data


async def test_invalid_message_gets_the_servers_error_with_its_id(harness: Harness) -> None:
    harness.proxy.receive(b"\xff{")
    assert (await harness.response(None))["error"]["code"] == -32700
    harness.proxy.receive(b'{"jsonrpc": "2.0", "id": 7, "method": "ping", "method": "ping"}')
    assert (await harness.response(7))["error"]["code"] == -32600


async def test_oversized_call_is_a_tool_error(harness: Harness) -> None:
    assert "smaller value" in (await harness.call("publish", payload={"a": "x" * 400_000}))["next"]


async def test_options_reach_the_tools(world: World, connect: Callable[..., Any]) -> None:
    agent = world.agent("acme", "both", verbs("*"), scopes=[*verbs("main"), *verbs("other")])
    for project in ("main", "other", "other"):
        agent.publish(agent, project=project)
    async with connect(agent, projects=["other"], max_held=1, consumer="desk top") as harness:
        (lease,) = (await harness.call("claim", limit=5))["leases"]
        assert lease["project"] == "other"
        (event,) = agent.get("A/inbox/claims?consumer=desk+top").json["events"]
        assert event["lease_remaining_ms"] > 0.9 * HOUR * 1000
        assert "error" not in await harness.call("memory_put", key="k", value=1)


async def test_agent_with_more_grants_than_a_token_can_list_works(
    world: World, connect: Callable[..., Any]
) -> None:
    world.tenant("large", *(f"p{number}" for number in range(30)))
    agent = world.agent("large", "everywhere", verbs("*"), scopes=verbs("p7"))
    async with connect(agent, projects=["p7"]) as harness:
        await harness.call("publish", payload={"type": "t"}, to=[agent.id])
        assert await harness.claim()
    assert agent.get("A/inbox/stats").json["claimable"] == 1


async def test_new_grant_applies_to_the_next_call(
    world: World, connect: Callable[..., Any]
) -> None:
    agent = world.agent("acme", "reader", verbs("main", "read"))
    admin = world.service("acme", "admin", ["tenant:grants:write"])
    async with connect(agent) as harness:
        assert "tenant admin" in (await harness.call("claim"))["next"]
        admin.call("PUT", f"admin/agents/{agent.id}/grants", json={"grants": verbs("main")})
        assert (await harness.call("claim")).keys() == {"next"}


async def test_waiting_call_blocks_nothing_and_can_be_cancelled(
    harness: Harness, network: FaultyTransport
) -> None:
    network.hold = b'"receipt"'
    waiting = harness.send("tools/call", name="receipt", arguments={"event_id": "x", "seconds": 9})
    await until(lambda: count_with(network.attempted, b'"receipt"'), "the wait has begun")
    assert (await harness.call("held")).keys() == {"next"}
    for message_id in ([], 99, waiting):
        harness.cancel(message_id)
    await harness.request("ping")
    network.resume.set()
    await harness.request("ping")
    assert harness.find("id", waiting) is None
    assert not count_with(network.answered, b'"receipt"')


async def test_lease_of_a_cancelled_claim_is_released_at_once(
    connect: Callable[..., Any], network: FaultyTransport, alice: Caller
) -> None:
    alice.publish(alice)
    async with connect() as harness:
        network.hold = b'"claim"'
        claim = harness.send("tools/call", name="claim", arguments={"seconds": 55})
        await until(lambda: count_with(network.attempted, b'"claim"'), "the claim is sent")
        harness.cancel(claim)
        network.resume.set()
        await until(lambda: count_with(network.answered, b'"release":'), "the event is released")
        await harness.request("ping")
        assert harness.find("id", claim) is None
        assert [event["attempts"] for event in alice.claim()] == [1]


async def test_exit_does_not_wait_for_a_claim_and_leaves_it_to_the_watchdog(
    connect: Callable[..., Any], network: FaultyTransport
) -> None:
    async with connect() as harness:
        network.hold = b'"claim"'
        harness.send("tools/call", name="claim")
        await until(lambda: count_with(network.attempted, b'"claim"'), "the claim is sent")
    assert network.answered[-1].url.path.endswith("/inbox/release")
    stdio.Watchdog.return_value.dismiss.assert_not_called()


async def test_call_whose_response_was_lost_is_not_repeated(
    harness: Harness, network: FaultyTransport, alice: Caller
) -> None:
    alice.publish(alice)
    alice.publish(alice)
    network.lose_response_to = b'"claim"'
    assert "may have taken effect" in (await harness.call("claim"))["next"]
    assert len((await harness.call("held"))["leases"]) == 1
    await until(lambda: count_with(network.answered, b'"renew"'), "the found lease is renewed")


@pytest.mark.parametrize("is_noticed", [True, False])
async def test_handle_stays_valid_after_a_sleep(
    harness: Harness,
    world: World,
    alice: Caller,
    step_wall_clock: Callable[[float], None],
    *,
    is_noticed: bool,
) -> None:
    (event,) = alice.publish(alice, max_attempts=1)
    lease = await harness.claim()
    for tool in ("renew", "ack"):
        world.pass_time(2 * HOUR)
        step_wall_clock(2 * HOUR * is_noticed)
        assert "error" not in await harness.call(tool, lease=lease)
    stored = alice.get(f"A/inbox/{event['event_id']}").json
    assert (stored["status"], stored["attempts"], stored["last_error"]) == ("completed", 1, None)


async def test_handle_is_refused_if_another_worker_claimed_during_the_sleep(
    harness: Harness, world: World, alice: Caller
) -> None:
    (event,) = alice.publish(alice)
    lease = await harness.claim()
    world.pass_time(2 * HOUR)
    alice.claim()
    assert "error" in await harness.call("ack", lease=lease)
    stored = alice.get(f"A/inbox/{event['event_id']}").json
    assert (stored["status"], stored["attempts"]) == ("claimed", 1)


async def test_claim_whose_response_was_lost_before_a_sleep_uses_no_attempt(
    harness: Harness,
    network: FaultyTransport,
    alice: Caller,
    step_wall_clock: Callable[[float], None],
) -> None:
    alice.publish(alice, max_attempts=1)
    network.lose_response_to = b'"claim"'
    await harness.call("claim")
    network.world.pass_time(2 * HOUR)
    step_wall_clock(2 * HOUR)
    assert "attempt" not in (await harness.call("claim"))["leases"][0]  # It is the first.


@pytest.mark.parametrize("status", [None, 200, 401, 403, 404, 413, 502])
async def test_outage_is_explained_and_keeps_the_lease(
    harness: Harness,
    network: FaultyTransport,
    alice: Caller,
    step_wall_clock: Callable[[float], None],
    status: int | None,
) -> None:
    alice.publish(alice)
    lease = await harness.claim()
    page = httpx2.Response(status or 500, html="<h1>PROXY PAGE</h1>")
    network.outage = page if status else httpx2.ConnectError("refused")
    before = len(network.attempted)
    step_wall_clock(HOUR / 2)
    await until(lambda: len(network.attempted) > before, "a renewal fails")
    failed = await harness.call("ack", lease=lease)
    assert "Repeat" in failed["next"]
    assert "PROXY PAGE" not in failed["error"]
    network.outage = None
    step_wall_clock(HOUR / 10)
    await until(lambda: count_with(network.answered, b'"renew"'), "a renewal succeeds")
    assert (await harness.call("ack", lease=lease))["status"] == "completed"


async def test_lease_that_expired_during_suspend_is_given_up(
    harness: Harness,
    network: FaultyTransport,
    alice: Caller,
    step_wall_clock: Callable[[float], None],
) -> None:
    alice.publish(alice)
    lease = await harness.claim()
    network.world.pass_time(2 * HOUR)
    step_wall_clock(2 * HOUR)
    assert len(alice.claim()) == 1
    await until(lambda: not harness.proxy._leases._leases, "the renewal is refused")
    assert (await harness.call("held")).keys() == {"next"}
    assert "Stop working" in (await harness.call("ack", lease=lease))["next"]


@pytest.mark.parametrize("seconds", [2 * HOUR, -2 * HOUR])
async def test_wall_clock_step_is_not_idle_time(
    harness: Harness,
    network: FaultyTransport,
    alice: Caller,
    step_wall_clock: Callable[[float], None],
    seconds: int,
) -> None:
    alice.publish(alice)
    lease = await harness.claim()
    step_wall_clock(seconds)
    if seconds > 0:
        request = b'"resume"' if seconds > HOUR else b'"renew"'
        await until(lambda: count_with(network.answered, request), "the lease is confirmed")
    assert [item["lease"] for item in (await harness.call("held"))["leases"]] == [lease]
    assert (await harness.call("ack", lease=lease))["status"] == "completed"


async def test_made_up_handle_does_not_stop_the_renewal_of_the_real_one(
    harness: Harness,
    network: FaultyTransport,
    alice: Caller,
    step_wall_clock: Callable[[float], None],
) -> None:
    (event,) = alice.publish(alice)
    await harness.claim()
    for arguments in ({}, {"progress": {"a": "x" * 5000}}):
        assert "error" in await harness.call("renew", lease=f"{event['event_id']}:9", **arguments)
    step_wall_clock(HOUR / 2)
    await until(lambda: count_with(network.answered, b'"claim_generation":1'), "a renewal is sent")


async def test_idle_lease_is_released_as_a_failed_attempt(
    connect: Callable[..., Any], network: FaultyTransport, alice: Caller
) -> None:
    (event,) = alice.publish(alice)
    async with connect(idle_seconds=0.05) as harness:
        lease = await harness.claim()
        await until(lambda: count_with(network.answered, b"harness_silent"), "the release")
        assert "Stop working" in (await harness.call("ack", lease=lease))["next"]
    stored = alice.get(f"A/inbox/{event['event_id']}").json
    assert (stored["attempts"], stored["last_error"]["code"]) == (1, "harness_silent")


async def test_first_start_during_an_outage_announces_the_tools_later(
    harness: Harness, network: FaultyTransport
) -> None:
    network.outage = httpx2.ConnectError("refused")
    error = (await harness.request("server/discover", version=CURRENT))["error"]
    assert (error["code"], "server is running" in error["message"]) == (-32601, True)
    result = (await harness.request("initialize", **HELLO))["result"]
    validate_server_result("initialize", "2025-06-18", result)
    assert result["capabilities"]["tools"]["listChanged"]
    assert (await harness.request("tools/list"))["result"]["tools"] == []
    assert (await harness.request("ping"))["result"] == {}
    network.outage = None
    await until(lambda: harness.find("method", "notifications/tools/list_changed"), "the notice")
    assert (await harness.request("tools/list"))["result"]["tools"]


async def test_later_start_during_an_outage_has_the_saved_tools(
    connect: Callable[..., Any], network: FaultyTransport
) -> None:
    async with connect() as harness:
        instructions = (await harness.request("initialize", **HELLO))["result"]["instructions"]
        tools = (await harness.request("tools/list"))["result"]["tools"]
        assert len(harness.lines[-1]) <= MAX_TOOL_LIST_BYTES
    network.outage = httpx2.ConnectError("refused")
    async with connect() as harness:
        result = (await harness.request("initialize", **HELLO))["result"]
        assert result["instructions"] == instructions
        for version in VERSIONS:
            result = (await harness.request("tools/list", version=version))["result"]
            validate_server_result("tools/list", version, result)
            assert result["tools"] == tools
            assert len(harness.lines[-1]) <= MAX_TOOL_LIST_BYTES
        assert "Nothing was changed" in (await harness.call("held"))["next"]
        network.outage = None
        assert (await harness.call("held")).keys() == {"next"}


async def test_wrong_secret_fails_the_handshake_with_advice(
    connect: Callable[..., Any], alice: Caller
) -> None:
    async with connect(replace(alice, secret="wrong")) as harness:
        error = (await harness.request("initialize", **HELLO))["error"]
    assert "RESTANTE_CLIENT_SECRET belong to the server" in error["message"]


async def test_withdrawn_access_tells_the_model_to_stop(
    world: World, harness: Harness, alice: Caller
) -> None:
    await harness.call("held")
    admin = world.service("acme", "admin", ["tenant:agents:write"])
    assert admin.post(f"admin/agents/{alice.id}/disable").status_code == 200
    assert "Stop and tell your user" in (await harness.call("held"))["next"]
    assert admin.post(f"admin/agents/{alice.id}/enable").status_code == 200
    assert (await harness.call("held")).keys() == {"next"}


@pytest.fixture
def call_once(connect: Callable[..., Any]) -> Callable[..., Any]:
    """Call a tool through a proxy that exits afterwards, as LangChain's adapters do."""

    async def call(name: str, **arguments: Any) -> dict[str, Any]:
        async with connect() as harness:
            return await harness.call(name, **arguments)

    return call


@pytest.fixture
async def earlier_lease(call_once: Callable[..., Any], alice: Caller) -> str:
    """A lease whose proxy has exited."""
    alice.publish(alice, max_attempts=1, ordering_key="k")
    return (await call_once("claim"))["leases"][0]["lease"]


@pytest.mark.parametrize(
    ("tool", "arguments", "status"),
    [
        ("ack", {}, "completed"),
        ("ack", {"memory": [{"key": "k", "value": 1}]}, "completed"),
        ("release", {}, "pending"),
        ("release", {"error": "It broke."}, "quarantined"),
        ("reject", {"reason": "No."}, "quarantined"),
    ],
)
async def test_next_proxy_ends_a_lease_once(
    call_once: Callable[..., Any], earlier_lease: str, tool: str, arguments: Any, status: str
) -> None:
    for _ in range(2):
        assert (await call_once(tool, lease=earlier_lease, **arguments)).get("status") == status
    assert "has ended" in (await call_once("renew", lease=earlier_lease))["error"]


async def test_lease_lasts_through_many_proxies_and_its_event_returns_after_each(
    call_once: Callable[..., Any], earlier_lease: str, alice: Caller, bob: Caller, world: World
) -> None:
    message = {"to": bob.id, "payload": {}}
    calls = {"renew": {}, "publish": message, "memory_get": {}}
    for tool, arguments in calls.items():
        assert "error" not in await call_once(tool, lease=earlier_lease, **arguments)
        assert alice.get("A/inbox").json["claimable"] == 1
    assert len(bob.claim()) == 1
    releases = select(func.max(InboxEvent.releases))
    assert world.state.database.run(lambda session: session.scalar(releases)) == 1
    await call_once("ack", lease=earlier_lease)
    receipt = alice.get(f"events/{earlier_lease.partition(':')[0]}").json
    assert (receipt["status"], receipt["attempts"]) == ("completed", 1)


async def test_next_proxy_reads_the_rest_of_a_large_event(
    call_once: Callable[..., Any], alice: Caller
) -> None:
    alice.publish(alice, payload={"text": "x" * 10_000})
    (lease,) = (await call_once("claim"))["leases"]
    assert "error" not in await call_once("read_more", continuation=lease["continuation"])


async def test_next_proxy_cannot_settle_after_another_claim(
    call_once: Callable[..., Any], connect: Callable[..., Any], earlier_lease: str
) -> None:
    async with connect() as other:
        later_lease = await other.claim()
        assert "reclaimed" in (await call_once("ack", lease=earlier_lease))["error"]
    assert "reclaimed" in (await call_once("ack", lease=earlier_lease))["error"]
    assert (await call_once("ack", lease=later_lease)).get("status") == "completed"


async def test_released_lease_is_not_restored_for_http_or_another_agent(
    connect: Callable[..., Any], earlier_lease: str, alice: Caller, bob: Caller
) -> None:
    async with connect(bob) as other:
        assert "no lease" in (await other.call("ack", lease=earlier_lease))["error"]
    event_id = earlier_lease.partition(":")[0]
    assert alice.post(f"A/inbox/{event_id}/ack", {"claim_generation": 1}).status_code == 409


async def test_next_proxy_cannot_settle_a_cancelled_event(
    call_once: Callable[..., Any], earlier_lease: str, alice: Caller
) -> None:
    alice.post(f"events/{earlier_lease.partition(':')[0]}/cancel", {"reason": "Obsolete."})
    assert "cancelled" in (await call_once("ack", lease=earlier_lease))["error"]


async def test_next_proxy_acks_several_leases(call_once: Callable[..., Any], alice: Caller) -> None:
    for _ in range(3):
        alice.publish(alice)
    handles = [lease["lease"] for lease in (await call_once("claim", limit=3))["leases"]]
    await call_once("ack", lease=handles[0])
    assert (await call_once("ack", leases=handles))["completed"] == handles


async def test_one_ack_completes_leases_after_a_sleep(
    harness: Harness, world: World, alice: Caller
) -> None:
    handles = []
    for _ in range(2):
        alice.publish(alice, max_attempts=1)
        handles.append(await harness.claim())
        world.pass_time(2 * HOUR)
        await harness.call("renew", lease=handles[-1])
    assert (await harness.call("ack", leases=handles))["completed"] == handles


async def ask_person(harness: Harness, lease: str) -> dict[str, Any]:
    return await harness.call("ask", to="approvals", payload={"text": "?"}, lease=lease, seconds=0)


@pytest.mark.parametrize("tool", ["ask", "receipt"])
async def test_lease_that_comes_with_an_answer_survives_a_sleep(
    harness: Harness, world: World, alice: Caller, tool: str
) -> None:
    person, (event,) = Person.create(world), alice.publish(alice, max_attempts=1)
    question_id = (await ask_person(harness, old := await harness.claim()))["event_id"]
    person.answer(question_id, "decline")
    if tool == "ask":
        task = await ask_person(harness, old)
    else:
        task = await harness.call("receipt", event_id=question_id)
    world.pass_time(2 * HOUR)
    assert task["decision"] == "decline"
    assert "has asked the question" in (await harness.call("ack", lease=old))["error"]
    assert (await harness.call("ack", lease=task["lease"]))["status"] == "completed"
    assert alice.get(f"A/inbox/{event['event_id']}").json["attempts"] == 1


@pytest.mark.parametrize("slept_seconds", [0, 2 * HOUR])
async def test_task_returns_with_its_answer_after_its_proxy_has_exited(
    connect: Callable[..., Any],
    call_once: Callable[..., Any],
    world: World,
    alice: Caller,
    slept_seconds: int,
) -> None:
    alice.publish(alice, max_attempts=1)
    async with connect() as harness:
        old = await harness.claim()
        world.pass_time(slept_seconds)
        person = Person.create(world)
        question_id = (await ask_person(harness, old))["event_id"]
        await ask_person(harness, old)
    person.answer(question_id, "decline")
    world.pass_time(7 * 24 * HOUR)
    assert "will return with its answer" in (await call_once("ack", lease=old))["next"]
    (task,) = (await call_once("claim"))["leases"]
    assert (task["decision"], person.count_questions()) == ("decline", 1)
    assert "error" in await call_once("ack", lease=old)
    assert (await call_once("ack", lease=task["lease"]))["status"] == "completed"


async def test_task_whose_answer_was_lost_on_the_way_is_held_with_it(
    harness: Harness, network: FaultyTransport, world: World, alice: Caller
) -> None:
    person = Person.create(world)
    alice.publish(alice)
    question_id = (await ask_person(harness, await harness.claim()))["event_id"]
    person.answer(question_id, "decline")
    network.lose_response_to = b'"receipt"'
    assert "may have taken effect" in (await harness.call("receipt", event_id=question_id))["next"]
    assert "held shows" in (await harness.call("receipt", event_id=question_id))["next"]
    assert (await harness.call("held"))["leases"][0]["decision"] == "decline"
    await until(lambda: count_with(network.answered, b'"renew"'), "the found lease is renewed")


async def test_lost_response_does_not_stop_an_agent_that_cannot_claim(
    connect: Callable[..., Any], network: FaultyTransport, world: World
) -> None:
    async with connect(world.agent("acme", "sender", verbs("main", "publish"))) as harness:
        network.lose_response_to = b'"ask"'
        await harness.call("ask", to="sender", payload={}, seconds=0)
    stdio.Watchdog.return_value.ensure_running.assert_not_called()


async def test_renamed_proxy_releases_the_leases_of_its_predecessor(
    connect: Callable[..., Any], alice: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    alice.publish(alice)
    monkeypatch.setattr(lease_keeper.LeaseKeeper, "close", AsyncMock())  # As if it was killed.
    for generation, host in enumerate(["first", "second", "third"], 1):
        monkeypatch.setattr("socket.gethostname", lambda host=host: host)
        async with connect() as harness:
            await harness.claim()
        (event,) = alice.get("A/inbox/claims").json["events"]
        assert (event["claim_generation"], event["attempts"]) == (generation, 1)
