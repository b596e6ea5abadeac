"""The leak test: prove that each committed outbox row becomes exactly one event.

It runs the real relay on scratch tables in the application's database, against the real server. The
verdict comes from the server's receipts, and not from what the relays report. A row's key is also its
event's type, because a receipt shows the type.
"""

# ruff: noqa: S608 - statements interpolate only the names of the scratch tables

from __future__ import annotations

import json
import logging
import secrets
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, suppress
from dataclasses import dataclass, replace
from enum import Enum, auto
from itertools import pairwise
from random import Random
from threading import Event
from typing import Any, Self

from sqlalchemy import text

from restante_agent._internal.logs import log
from restante_agent.client import Client
from restante_agent.errors import (
    ConfigurationError,
    EventFinal,
    IntermediaryError,
    RestanteError,
    TimedOut,
    Unreachable,
)
from restante_agent.outbox import poison, schema
from restante_agent.outbox.database import Database
from restante_agent.outbox.queues import Queues
from restante_agent.outbox.relay import Relay
from restante_agent.outbox.schema_check import Check
from restante_agent.outbox.sender import Publisher
from restante_agent.resources.base import Call, build_get, list_all
from restante_agent.resources.publishing import EVENTS_PATH
from restante_agent.types import Publication, Receipt

WRITERS = 4
TRANSACTIONS_PER_WRITER = 20
RELAYS = 2
PAUSE_SECONDS = 0.02
STEP_SECONDS = 120.0
"""The time that relays get to empty the scratch outbox."""


def run_leak_test(
    client: Client,
    database_url: str,
    recipient: str,
    project: str | None,
    seed: int,
    *,
    stop: Event,
) -> list[Check]:
    """Run the leak test. Afterwards, drop its tables and cancel its events.

    Args:
        client: An agent or service that may publish to `recipient`.
        database_url: The application's database. Its user must be able to create and drop tables.
        recipient: The name or ID of the agent that receives the events.
        project: The events' project, or None for the client's default.
        seed: Decides which transactions roll back and which requests fail.
        stop: Ends the test early, between two statements, so that it can still clean up.

    Raises:
        RestanteError: The test could not run, for example because the recipient is unknown.
        KeyboardInterrupt: `stop` was set.

    """
    name = f"{schema.OUTBOX}_test_{secrets.token_hex(4)}"
    first = Publication(
        recipients=[recipient], project=project, type=name, payload={}, correlation_id=name
    )
    with ExitStack() as stack:
        database = stack.enter_context(Database(database_url, name, busy_seconds=STEP_SECONDS))
        client.publish(first)  # This reports a wrong recipient, and finds the default project.
        stack.callback(_cancel_events, client, name)
        template = replace(first, project=_list_receipts(client, name)[0].raw["project"])
        stack.callback(log.setLevel, log.level)
        log.setLevel(logging.CRITICAL)  # The relays would report each injected fault.
        test = _LeakTest(client, database_url, database, template, seed, stop=stop)
        stack.callback(test.drop_tables)
        test.create_tables()
        return [*test.check_delivery(), *test.check_poison_handling()]


class _RollBack(Exception):
    """Ends a writer's transaction without a commit."""


@dataclass
class _LeakTest:
    """The scratch tables, with their writers and relays. `orders` stands in for business data."""

    client: Client
    url: str
    database: Database
    template: Publication
    seed: int
    stop: Event

    def __post_init__(self) -> None:
        self._orders, self._queues = f"{self.database.outbox}_orders", Queues(self.database)

    def create_tables(self) -> None:
        self.database.create_tables()
        columns = ["idempotency_key VARCHAR(128) PRIMARY KEY"]
        self.database.execute(schema.build_table(self.database.dialect, self._orders, columns))

    def drop_tables(self) -> None:
        for table in (self.database.outbox, self.database.poison, self._orders):
            self.database.execute(f"DROP TABLE IF EXISTS {table}")

    def check_delivery(self) -> Iterator[Check]:
        """Write and relay with faults, and compare the committed rows with the events."""
        histories = [self._inject_each_fault(), *self._run_concurrently()]
        committed = {key for history in histories for key in history}
        receipts = _list_receipts(self.client, self.database.outbox)
        events = Counter(str(r.type) for r in receipts if r.type != self.template.type)
        position = {receipt.type: receipt.raw["sequence_number"] for receipt in receipts}
        orders, rows = self._list_keys(self._orders), self._list_keys(self.database.outbox)
        yield _expect_no_rows(
            "Business rows and outbox rows commit or roll back together",
            (orders ^ committed) | (rows ^ committed),
        )
        yield _expect_no_rows("No rolled-back row became an event", events.keys() - committed)
        yield _expect_no_rows(
            f"None of the {len(committed)} committed rows was lost", committed - events.keys()
        )
        yield _expect_no_rows(
            "No row became more than one event", [key for key in events if events[key] > 1]
        )
        yield _expect_no_rows(
            "Concurrent relays keep the order of each writer's rows",
            [
                later
                for history in histories
                for earlier, later in pairwise(key for key in history if key in position)
                if position[later] < position[earlier]
            ],
        )

    def check_poison_handling(self) -> Iterator[Check]:
        """Let a simulated proxy refuse every request, then one row, and then nothing."""
        database, limit = self.database, schema.MAX_ATTEMPTS
        bad, good = self._write("refused", 0), self._write("refused", 1)
        self._relay(blocked=b"", max_failures=2 * limit)
        yield _expect_no_rows(
            "An outage uses no attempts",
            {bad, good} - self._list_keys(database.outbox, "attempts = 0 AND sent_at IS NULL"),
        )
        self._relay(blocked=bad.encode(), max_failures=10 * limit)
        yield _expect_no_rows(
            f"A row that fails {limit} times is poisoned, and the next row is sent",
            ({bad} ^ self._list_keys(database.poison, f"error LIKE 'Attempt {limit} of %'"))
            | ({good} - self._list_keys(database.outbox, "sent_at IS NOT NULL")),
        )
        list(poison.replay(database))
        self._relay()
        # The server recognizes this repeat only if the replayed event has the original key.
        repeat = replace(self._build_publication(bad, "refused"), idempotency_key=bad)
        (event,) = self.client.publish(repeat).events
        yield _expect_no_rows("A replay keeps the row's key", [] if event.existing else [bad])
        self._queues.prune(retention_seconds=0)
        yield _expect_no_rows(
            "Replaying and pruning delete no poison row", {bad} - self._list_keys(database.poison)
        )

    def _inject_each_fault(self) -> list[str]:
        """Interrupt a lone relay in each way, so that no seed misses one. Return the rows' keys."""
        keys: list[str] = []
        for fault in Fault:
            keys += [self._write("alone", len(keys) + offset) for offset in range(2)]
            self._relay([fault])
        return keys

    def _run_concurrently(self) -> list[list[str]]:
        """Run writers beside failing relays. Return each writer's committed keys in order."""

        def write(writer: str) -> list[str]:
            random, keys = self._make_random(writer), []
            for number in range(TRANSACTIONS_PER_WRITER):
                time.sleep(random.random() * 4 * PAUSE_SECONDS)
                with suppress(_RollBack):
                    keys.append(self._write(writer, number, commit=random.random() < 0.75))
            return keys

        def relay(name: str) -> None:
            faults = self._make_random(name).choices([*Fault, None, None, None], k=40)
            self._relay(faults, is_writing=lambda: not all(job.done() for job in writers))

        with ThreadPoolExecutor(WRITERS + RELAYS) as pool:
            writers = [pool.submit(write, f"writer{number}") for number in range(WRITERS)]
            list(pool.map(relay, [f"relay{number}" for number in range(RELAYS)]))
        return [job.result() for job in writers]

    def _write(self, writer: str, number: int, *, commit: bool = True) -> str:
        """Insert a business row and its outbox row in one transaction, and return their key."""
        key = f"{self.database.outbox}.{writer}.{number}"
        values = {"key": key, "json": json.dumps(self._build_publication(key, writer).as_json())}
        with self.database.transaction() as connection:
            for target in (
                f"{self.database.outbox} (idempotency_key, publication) VALUES (:key, :json)",
                f"{self._orders} VALUES (:key)",
            ):
                connection.execute(text(f"INSERT INTO {target}"), values)
            if self.database.dialect is not schema.SQLITE:  # Let a higher id commit first.
                time.sleep(number % 3 * PAUSE_SECONDS)
            if not commit:
                raise _RollBack
        return key

    def _relay(
        self,
        faults: Iterable[Fault | None] = (),
        *,
        blocked: bytes | None = None,
        max_failures: int | None = None,
        is_writing: Callable[[], bool] = lambda: False,
    ) -> None:
        """Run a relay until the outbox is empty or it has failed too often. Replace it if it crashes."""
        deadline = time.monotonic() + STEP_SECONDS
        failures: list[RestanteError] = []
        with CrashableDatabase(self.url, self.database.outbox) as database:
            publisher = FaultyPublisher(self.client, database, iter(faults), blocked)
            relay = _start_relay(publisher)
            while len(failures) != max_failures and (is_writing() or self._queues.find_head()):
                if self.stop.is_set():
                    raise KeyboardInterrupt
                try:
                    relay.run_once()
                except Crash:
                    relay = _start_relay(publisher)
                except RestanteError as error:
                    failures.append(error)
                if self._queues.find_head(skip=True):
                    raise ConfigurationError(
                        "The agent's inbox is full. Pass an agent with room for 100 events as --to."
                    )
                if time.monotonic() > deadline:
                    raise TimedOut(
                        f"The leak test could not publish its rows in {STEP_SECONDS:g} seconds. "
                        f"Last error: {failures[-1] if failures else 'none'}"
                    )
                time.sleep(PAUSE_SECONDS)

    def _build_publication(self, key: str, writer: str) -> Publication:
        return replace(self.template, type=key, ordering_key=f"outbox-test-{writer}")

    def _list_keys(self, table: str, condition: str = "1 = 1") -> set[str]:
        rows = self.database.fetch(f"SELECT idempotency_key FROM {table} WHERE {condition}")
        return {key for (key,) in rows}

    def _make_random(self, name: str) -> Random:
        return Random(f"{self.seed} {name}")  # noqa: S311 - the choices must be repeatable


def _start_relay(publisher: FaultyPublisher) -> Relay:
    """Return a new relay. Its leases are so short that relays often send the same rows at once."""
    publisher.database.has_crashed = False
    return Relay(
        publisher,
        publisher.database,
        poll_seconds=PAUSE_SECONDS,
        retention_seconds=86400,
        lease_seconds=PAUSE_SECONDS,
    )


def _expect_no_rows(name: str, keys: Collection[str]) -> Check:
    problems = [f"Rows that violate this: {len(keys)}, such as {min(keys)}."] if keys else []
    return Check(name, problems)


def _list_receipts(client: Client, correlation_id: str) -> tuple[Receipt, ...]:
    request = build_get(EVENTS_PATH, correlation_id=correlation_id)
    return client.perform(list_all(request, "events", Receipt))


def _cancel_events(client: Client, correlation_id: str) -> None:
    for receipt in reversed(_list_receipts(client, correlation_id)):
        with suppress(EventFinal):
            reason = "The outbox's leak test has ended."
            client.events.cancel(receipt.event_id, reason=reason, project=receipt.raw["project"])


class Fault(Enum):
    """An interruption of one request."""

    CRASH_BEFORE_REQUEST = auto()
    CRASH_BEFORE_RESPONSE = auto()
    LOST_RESPONSE = auto()


class Crash(BaseException):
    """The simulated death of a relay's process."""


class CrashableDatabase(Database):
    """A database that runs no statement after a crash, so that the relay cannot clean up."""

    has_crashed = False

    def _connect(self) -> AbstractContextManager[Any]:  # type: ignore[override]  # It is not a generator.
        if self.has_crashed:
            raise Crash
        return super()._connect()


@dataclass(frozen=True)
class FaultyPublisher:
    """A client whose requests fail on purpose.

    Attributes:
        faults: The fault for each of the next requests, or None to let one succeed.
        blocked: A simulated proxy answers 403 to each request that contains these bytes.

    """

    client: Publisher
    database: CrashableDatabase
    faults: Iterator[Fault | None]
    blocked: bytes | None

    def with_options(self, *, max_retries: int, timeout: float) -> Self:
        client = self.client.with_options(max_retries=max_retries, timeout=timeout)
        return replace(self, client=client)

    def forget_tokens(self) -> None:
        self.client.forget_tokens()

    def perform(self, call: Call[None]) -> None:
        if self.blocked is not None and self.blocked in (call.request.content or b""):
            raise IntermediaryError("The leak test has refused this request.", status=403)
        fault = next(self.faults, None)
        if fault is not Fault.CRASH_BEFORE_REQUEST:
            self.client.perform(call)
        if fault is Fault.LOST_RESPONSE:
            raise Unreachable("The leak test has dropped this response.")
        if fault is not None:
            self.database.has_crashed = True
            raise Crash
