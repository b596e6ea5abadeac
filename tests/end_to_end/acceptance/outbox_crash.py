"""Relay an application's outbox while the relays and the server are killed with SIGKILL."""

from __future__ import annotations

import random
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass, replace
from pathlib import Path

from sqlalchemy import create_engine, text

from restante.accounts.enrollment import EnrolledClient
from restante_agent import Client
from restante_agent.outbox import enqueue
from tests.end_to_end.acceptance.kill_schedule import KillSchedule
from tests.end_to_end.acceptance.outbox_checks import audit
from tests.end_to_end.acceptance.outbox_writers import (
    CUSTOMERS,
    PROJECT,
    Purchase,
    build_publication,
    create_tables,
    read_purchases,
    record_purchase,
)
from tests.end_to_end.acceptance.system import KillableServers
from tests.support.factories import enroll_tenant
from tests.support.processes import Process
from tests.support.serving import environment
from tests.support.waiting import wait_until
from tests.support.world import verbs

RESTANTE_AGENT = Path(sys.executable).with_name("restante-agent")
LIMIT_SECONDS = 300.0
"""The longest time that a run may make no progress."""
POISON_KEY = "purchase-for-late-agent"
POISON = build_publication("late-agent", 0, {"number": -1, "customer": 0, "version": 0})
"""The server refuses this until its recipient exists. It shares an ordering key with other rows."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Load:
    """The size of a run.

    Attributes:
        steps: The transactions start in this many groups. Each waits until the relays have
            published all but the previous group, so that the kills are spread over the work.
        kills: The number of kills of each kind.
    """

    transactions: int
    writers: int
    steps: int
    kills: Mapping[str, int]


FULL = Load(
    transactions=10_000, writers=8, steps=50, kills={"relay": 10, "both relays": 10, "server": 5}
)
SHORT = Load(
    transactions=300, writers=4, steps=10, kills={"relay": 1, "both relays": 1, "server": 1}
)


class OutboxCrash:
    """One run: concurrent writers in this process, and two relay processes."""

    def __init__(self, system: KillableServers, database_url: str, stack: ExitStack) -> None:
        self.system, self.database_url = system, database_url
        self.tenant = enroll_tenant(system.served.database, PROJECT)
        self.agent = self.tenant.agent(*verbs(PROJECT, "read", "claim"))
        self.producer = self.tenant.service("tenant:events:publish")
        self.recipient = self.agent.public_id
        self.environment = environment(
            "",
            {
                "RESTANTE_URL": system.served.url,
                "RESTANTE_CLIENT_ID": self.producer.public_id,
                "RESTANTE_CLIENT_SECRET": self.producer.client_secret,
            },
        )
        self.engine = create_engine(database_url, pool_size=20)
        stack.callback(self.engine.dispose)
        create_tables(self.engine)
        self.run_command("init")
        self.relays = [self._start_relay(slot) for slot in range(2)]
        stack.callback(self.stop_relays)
        self.pending: list[Future[None]] = []
        self.unmarked_at_kills = 0

    def write(self, load: Load, kills: KillSchedule, seed: int) -> set[int]:
        """Run the transactions until all are relayed, and return those that were rolled back."""
        draw = random.Random(seed)
        numbers = range(1, load.transactions)
        rolled_back = set(draw.sample(numbers, load.transactions // 10))
        size = load.transactions // load.steps
        with self.engine.connect() as late, ThreadPoolExecutor(load.writers) as writers:
            # This row has the lowest ID, and commits after rows with higher IDs have been sent.
            record_purchase(late, 0, CUSTOMERS, self.recipient)
            with self.engine.begin() as connection:
                enqueue(connection, POISON, idempotency_key=POISON_KEY)
            for step in range(load.steps):
                earlier, started = self.pending, step * size
                self.pending = [
                    writers.submit(self._transact, n, draw.randrange(CUSTOMERS), rolled_back)
                    for n in numbers[started : started + size]
                ]
                for transaction in earlier:
                    transaction.result()
                while kills.plan and kills.plan[0][0] <= step / load.steps:
                    kills.due(step / load.steps)
                if step == load.steps // 2:
                    late.commit()
                self._wait_for_events(len(set(numbers[:started]) - rolled_back))
            for transaction in self.pending:
                transaction.result()
        self._wait_for(lambda: not self._count_rows("sent_at IS NULL"), "the outbox to be empty")
        return rolled_back

    def kill_relay(self) -> str:
        return f"a relay (pid {self._replace_relay(self.system.randomly.randrange(2))})"

    def kill_both_relays(self) -> str:
        """Kill the relays between a publish and its mark, unless they run out of rows first."""
        deadline = time.monotonic() + LIMIT_SECONDS
        while not self._pause_at_unmarked_rows():
            if all(t.done() for t in self.pending) and not self._count_rows("sent_at IS NULL"):
                break
            assert time.monotonic() < deadline, "The relays stopped publishing."
            time.sleep(0.002)  # `wait_until` slows its polling down, and would miss the moment.
        unmarked = self._count_unmarked()
        self.unmarked_at_kills += unmarked
        pids = [self._replace_relay(slot) for slot in range(2)]
        return f"both relays (pids {pids}), with {unmarked} rows published but not marked"

    def kill_server(self) -> str:
        pid = self.system.served.process.pid
        self.system.served.restart()
        return f"the server (pid {pid})"

    def replay_poison_row(self) -> None:
        """Create the poison row's recipient, replay the row, and check the key of its event."""
        assert POISON_KEY in self.run_command("failed")
        agent = self.tenant.agent(*verbs(PROJECT, "read", "claim"), name="late-agent")
        before = self._count_events()
        self.run_command("replay", "--key", POISON_KEY)
        self._wait_for_events(before + 1)
        producer = self.producer
        with Client(self.system.served.url, producer.public_id, producer.client_secret) as client:
            client.publish(replace(POISON, idempotency_key=POISON_KEY))
        events = self.read_inbox(agent)
        assert events == [Purchase(-1, 0, 0)], f"The replay did not keep the key: {events}"
        assert POISON_KEY not in self.run_command("failed")

    def read_inbox(self, agent: EnrolledClient) -> list[Purchase]:
        """Return the payloads of an agent's events, by sequence number."""
        events: list[Purchase] = []
        with Client(self.system.served.url, agent.public_id, agent.client_secret) as client:
            page = client.events.list(0, limit=100)
            while page.events:
                events += [Purchase(**event.payload) for event in page.events]
                page = client.events.list(page.events[-1].sequence_number, limit=100)
        return events

    def run_command(self, *words: str) -> str:
        """Run `restante-agent outbox …`, which must succeed, and return its output."""
        done = subprocess.run(
            self._command(*words), env=self.environment, capture_output=True, text=True, check=False
        )
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def stop_relays(self) -> None:
        for relay in self.relays:
            relay.kill()

    def _transact(self, number: int, customer: int, rolled_back: set[int]) -> None:
        with self.engine.connect() as connection:
            record_purchase(connection, number, customer, self.recipient)
            if number in rolled_back:
                connection.rollback()
            else:
                connection.commit()

    def _command(self, *words: str) -> list[str]:
        return [str(RESTANTE_AGENT), "outbox", *words, "--database-url", self.database_url]

    def _start_relay(self, slot: int) -> Process:
        log = self.system.folder / f"relay-{slot}.log"
        return Process(self._command("relay"), log=log, env=self.environment)

    def _replace_relay(self, slot: int) -> int:
        self._assert_relays_run()
        killed = self.relays[slot]
        killed.kill()
        self.relays[slot] = self._start_relay(slot)
        return killed.pid

    def _pause_at_unmarked_rows(self) -> bool:
        """Leave the relays paused, and return True, if they have not marked a published row."""
        self._assert_relays_run()
        if not self._count_rows("leased_until IS NOT NULL"):
            return False
        for relay in self.relays:
            relay.signal(signal.SIGSTOP)
        if self._count_unmarked() > 0:
            return True
        for relay in self.relays:
            relay.signal(signal.SIGCONT)
        return False

    def _assert_relays_run(self) -> None:
        for relay in self.relays:
            assert relay.is_running(), f"A relay exited by itself:\n{relay.tail()}"

    def _wait_for_events(self, count: int) -> None:
        self._wait_for(lambda: self._count_events() >= count, f"{count} events")

    def _wait_for(self, condition: Callable[[], bool], what: str) -> None:
        def is_met() -> bool:
            self._assert_relays_run()
            return condition()

        wait_until(is_met, what, timeout_seconds=LIMIT_SECONDS)

    def _count_events(self) -> int:
        return self.system.number("SELECT SUM(head) FROM restante_inbox")

    def _count_unmarked(self) -> int:
        return self._count_events() - self._count_rows("sent_at IS NOT NULL")

    def _count_rows(self, condition: str) -> int:
        with self.engine.connect() as connection:
            query = text(f"SELECT COUNT(*) FROM restante_outbox WHERE {condition}")
            return int(connection.execute(query).scalar_one())


def run_outbox_crash(
    system: KillableServers, database_url: str, load: Load, *, seed: int, say: Callable[[str], None]
) -> str:
    """Run the scenario on an empty application database, check it, and return a summary."""
    start = time.monotonic()
    with ExitStack() as stack:
        run = OutboxCrash(system, database_url, stack)
        actions = {
            "relay": run.kill_relay,
            "both relays": run.kill_both_relays,
            "server": run.kill_server,
        }
        kills = KillSchedule.draw(load.kills, actions, seed=seed, say=say)
        rolled_back = run.write(load, kills, seed)
        run.replay_poison_row()
        committed = read_purchases(run.engine)
        events = run.read_inbox(run.agent)
    assert len(committed) + len(rolled_back) == load.transactions
    assert len(kills.done) == sum(load.kills.values())
    audit(committed, rolled_back, events)
    return (
        f"Passed in {time.monotonic() - start:.0f} s: {len(committed)} committed transactions are "
        f"{len(events)} events, in order for each key.\n"
        f"  Transactions rolled back, none of them published: {len(rolled_back)}\n"
        f"  Kills: {len(kills.done)}\n"
        f"  Rows published but not marked when both relays were killed: {run.unmarked_at_kills}\n"
        "  The poison row blocked nothing and was replayed with its key."
    )
