"""Helpers that run agents and their parts against the fake server."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from random import Random
from threading import Condition, Thread
from typing import Any

from restante_agent import Agent, AsyncAgent, AsyncClient, Client, Delivery
from restante_agent._internal.state_directory import Consumer
from restante_agent.client import BlockingAdapter, run_blocking
from restante_agent.types import Claim, ClaimedEvent, Summary
from restante_agent.types.decoding import decode
from restante_agent.worker.agent import ThreadRuntime
from restante_agent.worker.delivery import WorkerDelivery
from restante_agent.worker.journal import Journal
from restante_agent.worker.loop import Fetcher, WorkerConfig
from restante_agent.worker.renewer import LeaseRenewer
from restante_agent.worker.settlement_queue import Settler
from restante_agent.worker.state import WorkerState
from tests.sdk.python.fake_inbox import FakeInbox
from tests.sdk.python.fake_responses import AGENT, SECRET
from tests.sdk.python.fake_server import FakeServer

LONG_LEASE_SECONDS = 30


class BackgroundAgent:
    """An agent that runs in a background thread."""

    def __init__(self, agent: Agent) -> None:
        self.agent, self.summary, self.error = agent, Summary(), None
        self.thread = Thread(target=self._run)

    def _run(self) -> None:
        try:
            self.summary = self.agent.run(handle_signals=False)
        except Exception as error:  # noqa: BLE001 - the test inspects it
            self.error = error

    def stop(self) -> Summary:
        self.agent.stop()
        self.thread.join(30)
        assert not self.thread.is_alive()
        return self.summary


class ManualFetcher:
    """Runs a `Fetcher` one claim at a time, on a manual clock."""

    def __init__(
        self,
        client: Client,
        clock: Any,
        path: Path,
        *,
        waits_for_access: bool = True,
        **config: Any,
    ) -> None:
        self.clock, self.journal = clock, Journal(path / "record.sqlite3")
        self.state = WorkerState(
            clock=clock, random=Random(3), changed=Condition(), waits_for_access=waits_for_access
        )
        api = BlockingAdapter(client)
        self.renewer = renewer = LeaseRenewer(api, self.state, consumer="c", lease_seconds=60)
        self.settler = Settler(api, self.state, self.journal, renewer, ThreadRuntime(1).run_io)
        self.fetcher = Fetcher(
            api,
            self.state,
            self.journal,
            self.settler,
            consumer=Consumer("c"),
            config=WorkerConfig(**config),
        )

    def fetch(self) -> Claim | None:
        """Advance the clock until a claim is due, and claim."""
        self.clock.now = max(self.clock.now, self.state.schedule.due_at())
        return run_blocking(self.fetcher.fetch(10))

    def send_everything(self) -> None:
        """Run the settler and resume leases until nothing is left. Waits advance the clock."""

        def wait(_: object, seconds: float | None) -> None:
            if self.state.leases.find_expired(self.clock.now):
                run_blocking(self.renewer.renew_due())
            else:
                self.state.closed = seconds is None
                self.clock.now += seconds or 0

        self.clock.wait = wait
        run_blocking(self.settler.run())
        self.state.closed = False

    def once(self) -> int:
        """Claim like `fetch`, and return the number of events."""
        claim = self.fetch()
        return len(claim.events) if claim else 0


@contextmanager
def running(agent: Agent) -> Iterator[BackgroundAgent]:
    run = BackgroundAgent(agent)
    run.thread.start()
    try:
        yield run
    finally:
        run.agent.stop()
        run.agent.stop()
        run.thread.join(30)


def make_agent(
    server: FakeServer, handler: Callable[[Delivery], Any], path: Path, **options: Any
) -> Agent:
    return Agent(Client(server.url, AGENT, SECRET), handler, state_dir=path, **options)


def is_streaming(server: FakeServer) -> bool:
    return server.streams_open == 1


def noop_handler(delivery: Delivery) -> None:
    """Acknowledge the event without a result."""


def claim_requests(inbox: FakeInbox) -> list[Any]:
    return [body for _, path, _, body in list(inbox.requests) if path.endswith("/claim")]


def make_delivery(number: int = 1, clock: Any = lambda: 0.0) -> WorkerDelivery:
    event = {
        "event_id": f"evt_{number}",
        "project": "p",
        "type": "t",
        "status": "claimed",
        "claim_generation": 1,
        "lease_remaining_ms": 60_000,
    }
    return WorkerDelivery(decode(ClaimedEvent, event), monotonic=clock)


FetcherFactory = Callable[..., ManualFetcher]


def run_agent(server: FakeServer, handler: Any, path: Path, **options: Any) -> Summary:
    """Handle all events with the kind of agent that fits the handler."""
    if not asyncio.iscoroutinefunction(handler):
        return make_agent(server, handler, path, **options).run(until_empty=True)

    async def run() -> Summary:
        async with AsyncClient(server.url, AGENT, SECRET) as client:
            agent = AsyncAgent(client, handler, state_dir=path, **options)
            return await agent.run(until_empty=True)

    return asyncio.run(run())  # Unlike `anyio.run`, this does not tell threads about the loop.
