"""A worker goes on when an ack frees the agent's `max_in_flight`, which no notification announces."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import pytest

from restante_agent import Agent, Client, Delivery, Publication
from restante_agent.types import Claim
from restante_agent.worker.backoff import PollSchedule
from tests.sdk.python.real_server import PROJECT, SdkServer
from tests.support.waiting import wait_until


@dataclass
class Claims:
    """Records that a claim met the limit, and can replace the server's `next_poll_ms`."""

    met_limit: bool = False
    next_poll_ms: int | None = None

    def wait_for_limit(self) -> None:
        wait_until(lambda: self.met_limit, "a claim with the reason in_flight")


@pytest.fixture
def claims(monkeypatch: pytest.MonkeyPatch) -> Claims:
    """Make workers behave as if they had a trusted stream, which stays silent."""
    claims, original = Claims(), PollSchedule.claim_succeeded

    def record(schedule: PollSchedule, claim: Claim, **options: Any) -> None:
        schedule.is_streaming = schedule.trusts_stream = True
        claim = replace(claim, next_poll_ms=claims.next_poll_ms or claim.next_poll_ms)
        original(schedule, claim, **options)
        claims.met_limit |= claim.reason == "in_flight"

    monkeypatch.setattr(PollSchedule, "claim_succeeded", record)
    return claims


@pytest.fixture
def client(real_server: SdkServer, tmp_path: Path) -> Iterator[Client]:
    """An agent that has two events, and may hold one."""
    with real_server.named_agent(f"limited-{abs(hash(tmp_path))}").client() as opened:
        real_server.administer("PATCH", f"agents/{opened.agent_id}", max_in_flight=1)
        for number in range(2):
            payload = {"type": "t", "n": number}
            opened.publish(
                Publication(payload=payload, recipients=[opened.agent_id], project=PROJECT)
            )
        yield opened


@contextmanager
def run_worker(client: Client, handler: Callable[[Delivery], None], path: Path) -> Iterator[None]:
    agent = Agent(client, handler, state_dir=path, concurrency=2, stream=False)
    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(agent.run)
        try:
            yield
        finally:
            agent.stop()
            running.result()


def wait_for_both_events(client: Client) -> None:
    wait_until(
        lambda: [event.status for event in client.events.list(0).events] == ["completed"] * 2,
        "two completed events",
    )


def test_own_ack_triggers_the_next_claim(client: Client, claims: Claims, tmp_path: Path) -> None:
    claims.next_poll_ms = 300_000
    with run_worker(client, lambda _: claims.wait_for_limit(), tmp_path):
        wait_for_both_events(client)


def test_worker_takes_over_after_another_consumers_last_ack(
    client: Client, claims: Claims, tmp_path: Path
) -> None:
    (held,) = client.claim(consumer="other").events
    with run_worker(client, lambda _: None, tmp_path):
        claims.wait_for_limit()
        client.ack(held.event_id, held.claim_generation)
        wait_for_both_events(client)
