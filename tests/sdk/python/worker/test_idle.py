"""When an idle worker with a stream sends a claim, on a manual clock."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path
from unittest.mock import MagicMock, patch

import pytest

from restante_agent import Client
from restante_agent.client import BlockingAdapter, run_blocking
from restante_agent.types import Frame, Heartbeat, Ready, Reconnect
from restante_agent.worker.stream import NotificationListener
from tests.sdk.python.agents import ManualFetcher
from tests.sdk.python.fake_inbox import FakeInbox
from tests.support.clock import FakeClock

pytestmark = pytest.mark.quick

READY = Ready(epoch="ep_1")
EXPIRED = Reconnect(reason="token_expired")
TEN_MINUTES = [Heartbeat()] * 22


class IdleWorker(ManualFetcher):
    """A fetcher whose stream delivers the test's frames."""

    def __init__(self, client: Client, clock: FakeClock, path: Path) -> None:
        super().__init__(client, clock, path)
        self.listener = NotificationListener(BlockingAdapter(client), self.state)
        self.claims = 0

    def receive(self, *frames: Frame) -> int:
        """Deliver frames at their usual intervals, and return the number of claims."""

        def deliver() -> Iterator[Frame]:
            for frame in frames:
                self.wait(27 if isinstance(frame, Heartbeat) else 2)
                yield frame

        self.claims, stream = 0, MagicMock(retry_ms=None)
        stream.__iter__.side_effect = deliver
        with patch.object(Client, "subscribe", return_value=nullcontext(stream)):
            run_blocking(self.listener._read_stream())
        return self.wait(0)

    def wait(self, seconds: float) -> int:
        """Let time pass, and return the number of claims since the last `receive` began."""
        end = self.clock.now + seconds
        while self.state.schedule.due_at() <= end:
            self.fetch()
            self.claims += 1
        self.clock.now = end
        return self.claims


@pytest.fixture
def worker(client: Client, clock: FakeClock, tmp_path: Path) -> Iterator[IdleWorker]:
    """A worker that trusts its stream."""
    idle = IdleWorker(client, clock, tmp_path)
    assert idle.receive(READY, *TEN_MINUTES[:3]) > 0
    yield idle
    idle.journal.close()


def test_worker_does_not_poll_across_token_renewals(worker: IdleWorker) -> None:
    assert worker.receive(*TEN_MINUTES, EXPIRED) == 0
    assert worker.receive(READY, *TEN_MINUTES, EXPIRED) == 0


def test_worker_polls_if_no_stream_follows_an_announced_end(worker: IdleWorker) -> None:
    assert worker.receive(EXPIRED) == 0
    assert worker.wait(3.6) > 0


def test_worker_polls_after_a_broken_stream_even_if_the_next_opens(worker: IdleWorker) -> None:
    worker.state.schedule.stream_lost(worker.clock.now)
    worker.state.schedule.frame_received(worker.clock.now)
    assert worker.state.schedule.due_at() <= worker.clock.now + 1.2


def test_old_frame_does_not_postpone_the_poll_after_a_sleep(worker: IdleWorker) -> None:
    worker.clock.now += 3600
    worker.state.schedule.frame_received(worker.clock.now)
    assert worker.state.schedule.due_at() <= worker.clock.now


@pytest.mark.parametrize(
    "ready", [replace(READY, claimable=1), replace(READY, head=1), Ready(epoch="ep_2")]
)
def test_change_between_two_streams_causes_a_claim(worker: IdleWorker, ready: Ready) -> None:
    worker.receive(EXPIRED)
    assert worker.receive(ready) == 1


def test_one_empty_claim_follows_the_last_event(
    worker: IdleWorker, client: Client, inbox: FakeInbox
) -> None:
    inbox.publish()
    worker.state.schedule.wake()
    (event,) = worker.fetch().events
    client.ack(event.event_id, event.claim_generation)
    assert worker.receive(*TEN_MINUTES, *TEN_MINUTES) == 1


@pytest.mark.parametrize(("project", "polls"), [("a", False), ("b", True)])
def test_worker_polls_for_a_project_that_it_may_claim_but_not_read(
    worker: IdleWorker, client: Client, project: str, *, polls: bool
) -> None:
    tokens = client.session.shared.tokens
    tokens[None] = replace(tokens[None], scope=f"agent:a:read agent:{project}:claim")
    worker.receive(EXPIRED)
    assert bool(worker.receive(READY, *TEN_MINUTES)) is polls
