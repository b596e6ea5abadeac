"""`AsyncClient` has the same methods and results as `Client`."""

from __future__ import annotations

from random import Random

import anyio
import httpx2
import pytest

from restante_agent import AsyncClient, Publication, StaleClaim
from restante_agent.types import InboxUpdated
from tests.sdk.python.fake_inbox import FakeInbox, request_bodies
from tests.sdk.python.fake_responses import AGENT, BASE, SECRET, problem
from tests.sdk.python.fake_server import FakeServer, transport_for
from tests.sdk.python.faults import fail_first, lose_first
from tests.support.clock import FakeClock

pytestmark = pytest.mark.quick


def make_async_client(inbox: FakeInbox, clock: FakeClock) -> AsyncClient:
    return AsyncClient(
        BASE,
        AGENT,
        SECRET,
        http_client=httpx2.AsyncClient(transport=transport_for(inbox)),
        _random=Random(7),
        _monotonic=clock.monotonic,
        _sleep=clock.asleep,
    )


def test_publish_claim_and_ack(inbox: FakeInbox, clock: FakeClock) -> None:
    async def run() -> None:
        async with make_async_client(inbox, clock) as client:
            await client.publish(
                Publication(recipients=[AGENT], project="demo", type="t", payload={"a": 1})
            )
            lose_first(inbox, "/claim")
            claim = await client.claim(consumer="c")
            (event,) = claim.events
            await client.ack(event.event_id, event.claim_generation)
            with pytest.raises(StaleClaim):
                await client.renew(event.event_id, 1)

    anyio.run(run)
    assert len({body["claim_id"] for body in request_bodies(inbox, "/claim")}) == 1
    assert inbox.all_completed()


def test_concurrent_calls_share_one_token_request(inbox: FakeInbox, clock: FakeClock) -> None:
    fail_first(inbox, "/token", problem(503, "overloaded"))

    async def run() -> None:
        async with make_async_client(inbox, clock) as client, anyio.create_task_group() as group:
            for _ in range(10):
                group.start_soon(client.inbox.stats)

    anyio.run(run)
    assert inbox.tokens_issued == 1
    assert inbox.count("/stats") == 10


def test_subscribe_yields_a_frame_for_a_new_event(server: FakeServer) -> None:
    async def run() -> None:
        async with AsyncClient(server.url, AGENT, SECRET) as client:
            with anyio.fail_after(10):
                async with client.subscribe() as stream:
                    async for frame in stream:
                        if isinstance(frame, InboxUpdated):
                            assert frame.cursor_hint == 1
                            return
                        server.inbox.publish()

    anyio.run(run)
