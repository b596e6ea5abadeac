"""What the model is told when a tool call fails, and what happens to its leases."""

from __future__ import annotations

from pathlib import Path

import anyio
import httpx2
import pytest

from restante_agent import NO_RETRY, AsyncClient
from restante_agent.mcp.server import PENDING_URI
from tests.sdk.mcp.mcp_client import ALL_GRANTS, HOSTILE, connect, parse_fenced, publish_note, text
from tests.sdk.real_server import PROJECT, Account, Server
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.anyio]


@pytest.fixture
def agent(real_server: Server) -> Account:
    return real_server.agent(*ALL_GRANTS)


async def test_not_found_names_the_key_or_event(agent: Account, tmp_path: Path) -> None:
    async with connect(agent, tmp_path, projects=[PROJECT]) as model:
        for tool in ("memory_get", "memory_delete"):
            error_text = await model.call_error(tool, key="colour")
            assert f"no key 'colour' in project '{PROJECT}'" in error_text
        event_id = f"evt_{1:032x}"
        assert f"an event with the ID '{event_id}'" in await model.call_error(
            "receipt", event_id=event_id
        )


async def test_conflicts_name_the_part_and_the_versions(agent: Account, tmp_path: Path) -> None:
    publish_note(agent)
    async with connect(agent, tmp_path, projects=[PROJECT]) as model:
        version = (await model.call_ok("memory_put", key="n", value=1))["version"]
        conflict = f"key 'n' has version {version}, but if_version is 70"
        assert conflict in await model.call_error("memory_put", key="n", value=2, if_version=70)
        assert conflict in await model.call_error("memory_delete", key="n", if_version=70)
        lease = (await model.claim_one())["lease"]
        writes = [{"key": key, "value": 2, "if_version": 70} for key in ("absent", "n")]
        error_text = await model.call_error("turn", lease=lease, memory=writes)
        assert "No part of the turn was applied" in error_text
        assert "memory[0]: The key 'absent' does not exist, but if_version is 70" in error_text
        assert f"memory[1]: The {conflict}" in error_text
        unknown = f"agt_{1:032x}"
        message = {"payload": {"type": "t"}, "recipients": [unknown]}
        error_text = await model.call_error("turn", lease=lease, publish=[message])
        assert (
            f"publish[0]: These recipients do not exist or have no access to the project: {unknown}"
            in error_text
        )
        await model.call_ok("ack", lease=lease)


async def test_large_progress_gives_its_size_and_the_limit(agent: Account, tmp_path: Path) -> None:
    publish_note(agent)
    async with connect(agent, tmp_path) as model:
        lease = (await model.claim_one())["lease"]
        await model.call_ok("renew", lease=lease, progress={"p": "é" * 2044})
        error_text = await model.call_error("renew", lease=lease, progress={"p": "é" * 2044 + "x"})
        assert "progress is 4097 bytes as JSON, and the limit is 4096" in error_text
        await model.call_ok("ack", lease=lease)


async def test_reply_to_a_service_points_to_the_result(
    real_server: Server, agent: Account, tmp_path: Path
) -> None:
    publish_note(real_server.service(f"agent:{PROJECT}:publish"), to=agent)
    async with connect(agent, tmp_path) as model:
        lease = (await model.claim_one())["lease"]
        for error_text in (
            await model.call_error("publish", payload={"type": "t"}, in_reply_to=lease),
            await model.call_error("turn", lease=lease, publish=[{"payload": {"type": "t"}}]),
        ):
            assert "is a service, which has no inbox" in error_text
            assert "result of ack" in error_text
        await model.call_ok("ack", lease=lease)


@pytest.mark.parametrize("tool", ["ack", "renew", "turn"])
async def test_lost_lease_is_explained(agent: Account, tmp_path: Path, tool: str) -> None:
    event_id = publish_note(agent)
    async with connect(agent, tmp_path) as model:
        lease = (await model.claim_one())["lease"]
        with agent.client() as client:
            client.reject(event_id, 1, reason="taken away")
        first = await model.call_error(tool, lease=lease)
        assert "The lease has ended (quarantined)" in first
        assert "Stop working" in first
        assert "it expired, or the event was" in await model.call_error(tool, lease=lease)


def test_lease_name_is_valid_for_one_claim(real_server: Server, tmp_path: Path) -> None:
    agent = real_server.agent(*ALL_GRANTS)

    async def main() -> None:
        async with connect(agent, tmp_path) as model:
            event_id = publish_note(agent)
            first = await model.claim_one()
            with agent.client() as operator:
                held = operator.claims().events[0]
                operator.release(event_id, held.claim_generation)
            message = await model.call_error("renew", lease=first["lease"])
            assert "Stop working" in message
            second = await model.claim_one()
            assert second["event_id"] == event_id
            late = await model.call_error("ack", lease=first["lease"])
            assert f"You no longer hold {first['lease']}" in late
            assert f"lease={second['lease']}" in await model.call_error("ack", lease=event_id)
            assert second["lease"] in await model.call_error("renew", lease="lease_unknown")
            with agent.client() as client:
                assert client.event(event_id).status == "claimed"

    anyio.run(main)


def test_leases_are_renewed_until_idle_and_then_released(
    real_server: Server, tmp_path: Path
) -> None:
    agent = real_server.agent(*ALL_GRANTS)

    async def main() -> None:
        async with connect(agent, tmp_path, lease_seconds=4, idle_seconds=6.0) as model:
            publish_note(agent)
            lease = await model.claim_one()
            with agent.client() as client:
                until = client.claims().events[0].claim_expires_at

                def renewed() -> bool:
                    return any(e.claim_expires_at != until for e in client.claims().events)

                await anyio.to_thread.run_sync(wait_until, renewed, "a renewal")
                assert client.claims().events[0].claim_generation == 1
                await anyio.to_thread.run_sync(
                    wait_until, lambda: not client.claims().events, "the event is released"
                )
                error = client.event(lease["event_id"]).last_error
            assert error is not None
            assert error["code"] == "harness_silent"
            assert "no tool call used its lease for 6 seconds" in error["message"]
            assert "was released" in await model.call_error("ack", lease=lease["lease"])

    anyio.run(main)


def test_memory_and_publish_errors_give_the_next_step(real_server: Server, tmp_path: Path) -> None:
    agent, other = real_server.agent(*ALL_GRANTS), real_server.agent()

    async def main() -> None:
        async with connect(agent, tmp_path) as model:
            put = await model.call_ok("memory_put", project=PROJECT, key="k", value={"a": 1})
            message = await model.call_error(
                "memory_put", project=PROJECT, key="k", value=2, if_version=put["version"] + 1
            )
            assert "Call memory_get" in message
            # A misspelled condition must not be ignored.
            assert "if_versoin" in await model.call_error(
                "memory_put", project=PROJECT, key="k", value=2, if_versoin=9
            )
            listed = await model.call("memory_list")
            assert parse_fenced(text(listed))[0]["value"] == {"a": 1}
            await model.call_ok("memory_delete", project=PROJECT, key="k")
            assert "Check the name" in await model.call_error(
                "memory_get", project=PROJECT, key="k"
            )
            payload = {"type": "hello"}
            assert "with recipients" in await model.call_error(
                "publish", payload=payload, project=PROJECT
            )
            assert "must be the name or ID" in await model.call_error(
                "publish", payload=payload, project=PROJECT, recipients=[f"agt_{1:032x}"]
            )
            sent = await model.call_ok(
                "publish", payload=payload, project=PROJECT, recipients=[other.client_id]
            )
            assert sent["events"][0]["recipient_id"] == other.client_id

    anyio.run(main)


def test_missing_grant_is_explained(real_server: Server, tmp_path: Path) -> None:
    reader = real_server.agent("read")
    sender = real_server.agent()
    publish_note(sender, to=reader, text=HOSTILE)

    async def main() -> None:
        async with connect(reader, tmp_path) as model:
            assert (await model.call_ok("wait"))["claimable"] == 1
            assert (await model.call_ok("held"))["leases"] == []
            message = await model.call_error("claim")
            assert "only an operator can grant" in message
            found = await model.client.read_resource(PENDING_URI)
            output = found.contents[0].text
            assert parse_fenced(output)["payload"]["text"] == HOSTILE
            assert "Call claim before" in output
            assert "only an operator can grant" in await model.call_error(
                "publish",
                payload={"type": "x"},
                project=PROJECT,
                recipients=[sender.client_id],
            )

    anyio.run(main)


class LossyTransport(httpx2.AsyncHTTPTransport):
    """Loses the first response to a POST to each of `paths`."""

    def __init__(self, *paths: str) -> None:
        super().__init__()
        self._left = list(paths)

    async def handle_async_request(self, request: httpx2.Request) -> httpx2.Response:
        response = await super().handle_async_request(request)
        for path in self._left:
            if request.method == "POST" and request.url.path.endswith(path):
                self._left.remove(path)
                await response.aread()
                raise httpx2.ReadError("the connection broke")
        return response


def test_call_repeated_after_a_lost_response_takes_effect_once(
    real_server: Server, tmp_path: Path
) -> None:
    agent = real_server.agent(*ALL_GRANTS)
    publish_note(agent)

    async def main() -> None:
        transport = LossyTransport("/events", "/claim", "/turn")
        client = AsyncClient(
            agent.url, agent.client_id, agent.client_secret, transport=transport, retry=NO_RETRY
        )
        async with connect(agent, tmp_path, client=client) as model:
            message = {"payload": {"type": "hello"}, "recipients": [agent.client_id]}
            sent = []
            for call in (
                ("claim", {}),
                ("publish", {**message, "project": PROJECT}),
            ):
                error = await model.call_error(call[0], **call[1])
                assert "the same call, unchanged" in error
                sent.append(await model.call_ok(call[0], **call[1]))
            lease = sent[0]["leases"][0]["lease"]
            turn = {"lease": lease, "result": {"n": 1}, "publish": [message]}
            assert "the same call, unchanged" in await model.call_error("turn", **turn)
            await model.call_ok("turn", **turn)

    anyio.run(main)
    with agent.client() as client:
        assert [e.status for e in client.read(0).events] == ["completed", "pending", "pending"]


class Proxy(httpx2.AsyncHTTPTransport):
    """Answers every request with an HTML error page while `status` is set."""

    def __init__(self) -> None:
        super().__init__()
        self.status: int | None = None
        self.renewals: list[int | None] = []

    async def handle_async_request(self, request: httpx2.Request) -> httpx2.Response:
        if request.url.path.endswith("/renew"):
            self.renewals.append(self.status)
        if self.status is not None:
            return httpx2.Response(self.status, html="<h1>PROXY PAGE</h1>")
        return await super().handle_async_request(request)


@pytest.mark.usefixtures("renewals_start_early")
@pytest.mark.parametrize("status", [401, 403, 404, 413])
def test_error_page_from_a_proxy_is_temporary_and_keeps_the_lease(
    real_server: Server, tmp_path: Path, status: int
) -> None:
    agent, proxy = real_server.agent(*ALL_GRANTS), Proxy()
    publish_note(agent)

    async def main() -> None:
        client = AsyncClient(
            agent.url, agent.client_id, agent.client_secret, transport=proxy, retry=NO_RETRY
        )
        async with connect(agent, tmp_path, client=client, lease_seconds=60) as model:
            lease = {"lease": (await model.claim_one())["lease"]}
            proxy.status = status
            await anyio.to_thread.run_sync(
                wait_until, lambda: status in proxy.renewals, "a renewal is refused"
            )
            for name in ("wait", "claim", "renew", "ack"):
                error_text = await model.call_error(
                    name, **(lease if name in ("renew", "ack") else {})
                )
                assert "the same call, unchanged" in error_text
                assert "PROXY PAGE" not in error_text
            proxy.status = None
            assert (await model.call_ok("ack", **lease))["status"] == "completed"

    anyio.run(main)


def test_lease_that_is_lost_after_a_cancellation_is_no_longer_held(
    real_server: Server, tmp_path: Path
) -> None:
    agent = real_server.agent(*ALL_GRANTS)
    event_id = publish_note(agent)

    async def main() -> None:
        async with connect(agent, tmp_path) as model:
            lease = (await model.claim_one())["lease"]
            with agent.client() as client:
                client.cancel(event_id, reason="no longer needed", project=PROJECT)
                assert (await model.call_ok("renew", lease=lease))["cancel_requested"]
                client.release(event_id, 1)
            assert "Stop working" in await model.call_error("renew", lease=lease)
            assert (await model.call_ok("held"))["leases"] == []

    anyio.run(main)
