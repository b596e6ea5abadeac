"""Test that a hanging webhook receiver does not delay others."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

import orjson
import pytest

from restante_server.jobs.callbacks import CallbackJob, start_thread
from tests.blueprints.support.callbacks import WebhookReceiver, http
from tests.restante.callbacks.fakes import VERBS, Hooks
from tests.support.databases.per_worker import TestDatabase
from tests.support.factories import AgentInbox, make_tenant
from tests.support.waiting import wait_until

HANGING_COUNT, HEALTHY_COUNT = 50, 3
EVENTS = 2


@dataclass
class Hanging(WebhookReceiver):
    """A receiver whose "hangs" hosts block until `may_answer` is set."""

    may_answer: threading.Event = field(default_factory=threading.Event)
    hanging: set[str] = field(default_factory=set)

    def __call__(self, address: Any, target: Any, deadline: Any) -> Any:
        if target.host.startswith("hangs"):
            self.hanging.add(target.host)
            assert self.may_answer.wait(60)
        return super().__call__(address, target, deadline)


@pytest.fixture
def hooks(database: TestDatabase) -> Hooks:
    created = Hooks(database, Hanging())
    created.receiver.answering = lambda _: http(b"")
    return created


@pytest.fixture
def service(hooks: Hooks) -> Iterator[CallbackJob]:
    dispatcher = hooks.dispatcher()
    dispatcher.start_thread = start_thread
    service = CallbackJob(dispatcher)
    service.pause_seconds = 0.05
    yield service
    hooks.receiver.may_answer.set()  # type: ignore[attr-defined]  # it is a Hanging
    service.stop()


def is_done(box: AgentInbox) -> bool:
    return {event["status"] for event in map(orjson.loads, box.page().events)} == {"completed"}


@pytest.mark.slow
def test_receivers_that_hang_delay_no_other(
    hooks: Hooks, database: TestDatabase, service: CallbackJob
) -> None:
    receiver = hooks.receiver
    assert isinstance(receiver, Hanging)
    receiver.may_answer.set()
    tenant = make_tenant(database)
    boxes = [tenant.agent(verbs=VERBS) for _ in range(HANGING_COUNT + HEALTHY_COUNT)]
    for number, box in enumerate(boxes):
        kind = "hangs" if number < HANGING_COUNT else "well"
        hooks.active(box, url=f"https://{kind}{number}.example.com/")
    receiver.may_answer.clear()
    receiver.hanging.clear()
    for box in boxes:
        box.publish_many([box.publication() for _ in range(EVENTS)])
    service.start()
    wait_until(lambda: len(receiver.hanging) == HANGING_COUNT, "all of them hang")
    wait_until(lambda: all(map(is_done, boxes[HANGING_COUNT:])), "all others have their events")
    assert not any(map(is_done, boxes[:HANGING_COUNT]))
    receiver.may_answer.set()
    wait_until(lambda: all(map(is_done, boxes)), "those that hung go on")
