"""A real worker that drains a backlog is shown as busy, also between two of its events."""

from __future__ import annotations

import math
import sys
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest
from sqlalchemy.orm import Session

from restante.ids import Prefix, parse_id
from restante.reporting.inboxes.reasons import Reason
from restante_agent import Publication
from tests.restante.reporting.operators import measure_state
from tests.sdk.python.real_server import PROJECT, SdkServer, start_sdk_server
from tests.support.processes import Process
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

EVENTS, WATCHED_EVENTS = 2_000, 300
WORKER = """
import time
from restante_agent import Agent, Client

Agent(Client(), lambda delivery: time.sleep(0.005), concurrency=1).run()
"""


@pytest.fixture
def server(tmp_path: Path) -> Iterator[SdkServer]:
    started = start_sdk_server(tmp_path)
    yield started
    started.served.stop()


def test_fast_worker_is_shown_as_busy(server: SdkServer, tmp_path: Path) -> None:
    account, reasons = server.named_agent("fast"), Counter[Reason | None]()
    with account.client() as client:
        event = Publication(recipients=[client.agent_id], project=PROJECT, type="x", payload={})
        for _ in range(EVENTS // 100):
            client.publish_many([event] * 100)
        agent_id = parse_id(Prefix.AGENT, client.agent_id)

    def watch(session: Session) -> bool:
        tenant = measure_state(session, parse_id(Prefix.TENANT, server.tenant))
        diagnosis = tenant.diagnose([agent_id])[agent_id]
        if taken := EVENTS - sum(group.events for group in diagnosis.inbox.pending_groups):
            reasons[diagnosis.reason] += 1
        return taken >= WATCHED_EVENTS

    environment = account.environment(tmp_path / "state")
    worker = Process([sys.executable, "-c", WORKER], log=tmp_path / "worker.log", env=environment)
    try:
        wait_until(lambda: server.served.database.run(watch), "the worker has made progress")
    finally:
        worker.kill_group()
    # A worker that stalls for 0.1 seconds releases its batch, and holds nothing until its next claim.
    stalled = reasons.pop(Reason.AGENT, 0)
    assert set(reasons) <= {Reason.BUSY, Reason.BEHIND}
    assert stalled <= math.ceil(reasons.total() / 10)
