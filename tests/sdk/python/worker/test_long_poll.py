"""The claim that acknowledges a worker's last event and waits for the next one."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import anyio
import httpx2
import pytest

from restante_agent import Ack, Agent, AsyncAgent, Delivery, Publication, Release
from restante_agent.client import run_blocking
from restante_agent.types import Summary
from restante_agent.worker import loop
from tests.sdk.python.agents import ManualFetcher, claim_requests, make_agent, noop_handler, running
from tests.sdk.python.fake_inbox import FakeInbox
from tests.sdk.python.fake_server import ConnectionBroken, FakeServer
from tests.sdk.python.real_server import PROJECT, Account, SdkServer
from tests.support.clock import FakeClock
from tests.support.waiting import wait_until

pytestmark = pytest.mark.usefixtures("handlers_count_as_fast")

MakeFetcher = Callable[..., ManualFetcher]


def claim_one(fetcher: ManualFetcher, inbox: FakeInbox) -> Delivery:
    """Find the inbox empty, and then claim a new event."""
    run_blocking(fetcher.fetcher.fetch(1))
    inbox.publish()
    claim = run_blocking(fetcher.fetcher.fetch(1))
    return fetcher.state.add_leases(claim)[0]


def settle(fetcher: ManualFetcher, delivery: Delivery, action: Ack | Release) -> None:
    run_blocking(fetcher.settler.settle(delivery, action))
    fetcher.fetch()


def list_waits(inbox: FakeInbox) -> list[int]:
    return [body.get("wait_seconds", 0) for body in claim_requests(inbox)]


def test_only_the_claim_with_the_ack_waits(make_fetcher: MakeFetcher, inbox: FakeInbox) -> None:
    fetcher = make_fetcher()
    settle(fetcher, claim_one(fetcher, inbox), Ack())
    fetcher.fetch()
    assert list_waits(inbox) == [0, 0, 1, 0]
    assert fetcher.state.counts["acked"] == 1


@pytest.mark.parametrize(
    "cause", ["until_empty", "short lease", "release", "other lease", "outage", "old position"]
)
def test_claim_does_not_wait(
    make_fetcher: MakeFetcher, inbox: FakeInbox, clock: FakeClock, cause: str
) -> None:
    fetcher = make_fetcher(
        until_empty=cause == "until_empty", lease_seconds=5 if cause == "short lease" else 60
    )
    delivery = claim_one(fetcher, inbox)
    fetcher.state.outage.is_active = cause == "outage"
    if cause == "other lease":
        claim_one(fetcher, inbox)
    if cause == "old position":
        clock.now += loop.LONG_POLL_WINDOW_SECONDS
    settle(fetcher, delivery, Release() if cause == "release" else Ack())
    assert not any(list_waits(inbox))


def test_stale_ack_is_reported_after_the_wait(make_fetcher: MakeFetcher, inbox: FakeInbox) -> None:
    fetcher = make_fetcher()
    delivery = claim_one(fetcher, inbox)
    inbox.rows[delivery.event.event_id].generation += 1
    settle(fetcher, delivery, Ack())
    assert list_waits(inbox)[-1] == 1
    fetcher.send_everything()
    assert (fetcher.state.counts["stale"], delivery.stop_reason) == (1, "lease_lost")


@pytest.fixture
def waits_are_long(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep the machine's load from ending a wait."""
    monkeypatch.setattr(loop, "LONG_POLL_SECONDS", 30)
    monkeypatch.setattr(loop, "LONG_POLL_WINDOW_SECONDS", 600.0)
    monkeypatch.setattr("restante_agent.worker.state.MAX_RENEW_SECONDS", 600.0)


@pytest.mark.usefixtures("waits_are_long")
@pytest.mark.parametrize("is_cut", [False, True])
def test_event_that_arrives_after_a_stop_is_released_untried(
    server: FakeServer, tmp_path: Path, *, is_cut: bool
) -> None:
    inbox, agent = server.inbox, make_agent(server, noop_handler, tmp_path, lease_seconds=600)

    def cut(_method: str, path: str, _reply: object) -> None:
        if is_cut and path.endswith("/claim") and list_waits(inbox)[-1]:
            raise ConnectionBroken

    inbox.while_waiting, inbox.after = lambda: (agent.stop(), inbox.publish()), cut
    with running(agent) as run:
        wait_until(lambda: inbox.count("/claim"), "the first claim")
        inbox.publish()
        wait_until(lambda: not run.thread.is_alive(), "the worker has stopped")
    rows = [(row.status, row.generation, row.event["attempts"]) for row in inbox.rows.values()]
    assert rows == [("completed", 1, 1), ("pending", 1, 0)]
    assert run.summary.acked == 1


class RequestLog(httpx2.HTTPTransport):
    """Records the last path segment of each request that has got a response."""

    def __init__(self) -> None:
        super().__init__()
        self.names: list[str] = []

    def handle_request(self, request: httpx2.Request) -> httpx2.Response:
        response = super().handle_request(request)
        self.names.append(request.url.path.rpartition("/")[2])
        return response


@pytest.fixture
def account(real_server: SdkServer, request: pytest.FixtureRequest) -> Account:
    return real_server.named_agent(request.node.name.replace("_", "-")[:50].strip("-"))


def make_note(account: Account) -> Publication:
    return Publication(recipients=[account.client_id], project=PROJECT, type="note", payload={})


@pytest.mark.usefixtures("waits_are_long")
def test_single_event_costs_two_requests(account: Account, tmp_path: Path) -> None:
    log, note, seen = RequestLog(), make_note(account), []

    def handle(_: Delivery) -> None:
        seen.append(len(log.names))
        if len(seen) == 6:
            agent.stop()

    with (
        account.client(http_client=httpx2.Client(transport=log)) as client,
        account.client() as sender,
    ):
        agent = Agent(client, handle, state_dir=tmp_path, lease_seconds=600)
        with running(agent):
            wait_until(lambda: {"claim", "subscribe"} <= set(log.names), "the worker is idle")
            for _ in range(6):
                event_id = sender.publish(note).events[0].event_id
                wait_until(
                    lambda e=event_id: sender.receipts.get(e).status == "completed", "the ack"
                )
    assert log.names[seen[0] : seen[5]] == ["claim"] * 5  # The other request is the publish.


def test_backlog_costs_one_request_for_250_events(account: Account, tmp_path: Path) -> None:
    log = RequestLog()
    with account.client() as sender:
        sender.publish_many([make_note(account)] * 755)
    with account.client(http_client=httpx2.Client(transport=log)) as client:
        agent = Agent(client, noop_handler, state_dir=tmp_path, lease_seconds=600, stream=False)
        assert agent.run(until_empty=True) == Summary(claimed=755, acked=755)
    # Eight claims grow from 1 to 128 events, two are full, and the last two find nothing.
    assert log.names[log.names.index("claim") :] == ["claim"] * 12


@pytest.mark.anyio
@pytest.mark.usefixtures("waits_are_long")
async def test_cancelled_run_confirms_its_ack(
    account: Account, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    note, is_idle, requests = make_note(account), anyio.Event(), []
    caplog.set_level("INFO", "restante_agent")

    class Transport(httpx2.AsyncHTTPTransport):
        async def handle_async_request(self, request: httpx2.Request) -> httpx2.Response:
            requests.append(request.content)
            response = await super().handle_async_request(request)
            if request.url.path.endswith("/claim"):
                is_idle.set()
            return response

    async def handle(_: Delivery) -> None:
        pass

    async with account.async_client(
        http_client=httpx2.AsyncClient(transport=Transport())
    ) as client:
        async with anyio.create_task_group() as group:
            group.start_soon(AsyncAgent(client, handle, state_dir=tmp_path, lease_seconds=600).run)
            await is_idle.wait()
            await client.wait_for_result((await client.publish(note)).events[0].event_id)
            group.cancel_scope.cancel()
        assert any(b'"wait_seconds":30' in body for body in requests)
        assert "outcome=acked" in caplog.text
