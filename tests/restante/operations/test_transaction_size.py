"""Work on many large rows must pass a replication group, which limits the bytes of a transaction.

The group has one member and a lower limit. Each test has more data than one transaction may have.
"""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
from sqlalchemy import delete, func, insert, select

from restante.bulk import jobs
from restante.bulk.waiting_events import select_waiting
from restante.erasure.agents import start_agent_erasure
from restante.ids import new_id
from restante.inbox.events.steps import Step
from restante.inbox.reading.event_filter import EventFilter
from restante.lifecycle import State
from restante.models.a2a import A2ATask
from restante.models.bulk import BulkAction
from restante.models.coordination import Assignment, MemoryEntry, RoomPost
from restante.models.inbox import (
    ArchivedEvent,
    EventContent,
    EventStep,
    KeptPayload,
    ScheduledEvent,
)
from restante.models.members import FormDraft
from restante.models.schedules import Schedule
from restante.models.types import as_stored, without_conversion
from restante.operations import epochs
from restante.storage.engine import make_engine
from restante_agent.outbox.queues import Queues
from restante_server import migrate
from restante_server.app_root import MIGRATIONS
from tests.restante.coordination.memory_helpers import make_memory_agent, put
from tests.restante.operations.full_tenant import FullTenant, start_full_tenant
from tests.restante.quarantine.factories import EVERYTHING, order, poison, start, work_off
from tests.sdk.python.outbox.relaying import Outbox
from tests.support import forked
from tests.support.databases.group import start_group
from tests.support.databases.per_worker import TestDatabase, empty_tables
from tests.support.databases.servers import DatabaseServer
from tests.support.factories import AgentInbox, make_tenant, pass_time, set_rules
from tests.support.jobs import make_job
from tests.support.serving import copy_sqlite_template, environment, scratch

pytestmark = pytest.mark.slow

LIMIT_BYTES = 10_000_000
COUNT = 12
LARGE = b'{"text":"%b"}' % (b"x" * 1_000_000)


def set_limit(server: DatabaseServer, size: int) -> None:
    server.execute(f"SET GLOBAL group_replication_transaction_size_limit = {size}")


@pytest.fixture(scope="module")
def primary(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DatabaseServer]:
    folder = tmp_path_factory.mktemp("group")
    group = start_group(folder, size=1, durable=False)
    try:
        server = group.primary()
        server.execute("CREATE DATABASE restante CHARACTER SET utf8mb4")
        engine = make_engine(f"{server.url}restante")
        migrate.upgrade(engine, MIGRATIONS)
        engine.dispose()
        yield server
    finally:
        group.kill()
        shutil.rmtree(folder)


@pytest.fixture
def database(primary: DatabaseServer) -> Iterator[TestDatabase]:
    url = f"{primary.url}restante"
    database = TestDatabase("mysql", url, make_engine(url))
    set_limit(primary, 0)
    empty_tables(database.engine)
    set_limit(primary, LIMIT_BYTES)
    database.run(epochs.advance)
    set_rules(database, max_payload_bytes=len(LARGE))
    yield database
    database.engine.dispose()


def run_command(url: str, words: str) -> subprocess.CompletedProcess[str]:
    env = environment(url, {})
    return forked.run(words.split(), env=env, cwd=scratch(), timeout_seconds=120)


def succeed(url: str, words: str) -> None:
    result = run_command(url, words)
    assert result.returncode == 0, result.stderr


def count_large(database: TestDatabase, column: Any) -> int:
    query = select(func.count()).where(func.length(column) >= len(LARGE))
    return database.run(lambda session: session.execute(query).scalar_one())


def run_until_idle(name: str, database: TestDatabase) -> None:
    job = make_job(name, database)
    while job.run_once()["more"]:
        pass


def publish_large(inbox: AgentInbox, **fields: Any) -> list[bytes]:
    return [inbox.publish(payload=LARGE, **fields).event_id for _ in range(COUNT)]


def save_large_steps(inbox: AgentInbox) -> None:
    for _ in range(COUNT):
        inbox.publish()
        inbox.renew(inbox.take_one(lease_seconds=3_600), step=Step("fetch", LARGE))


def add_large_rows(full: FullTenant, column: Any, **values: Any) -> None:
    """Add rows like a generated one, with new IDs and numbers, and a large value in `column`."""
    table = column.table
    full.fill(table)
    is_old = table.c.get("ended_at", column).is_not(None)  # An open assignment would stay.
    first = select(*map(as_stored, table.c)).where(is_old).limit(1)
    sample = dict(full.database.run(lambda session: session.execute(first).mappings().one()))
    *_, key = table.primary_key
    for number in range(1, COUNT + 1):
        row = sample | values | {column.name: LARGE}
        if "name" in row:
            row["name"] = f"row-{number}"
        for own in (key, *(each for each in table.c if each.unique)):
            row[own.name] = number if own.name == "number" else new_id().ljust(own.type.length)
        statement = insert(without_conversion(table)).values(row)
        full.database.run(lambda session, statement=statement: session.execute(statement))


def erase(inbox: AgentInbox) -> None:
    inbox.run(inbox.removing())
    inbox.run(lambda s: start_agent_erasure(s, inbox.tenant.admin, inbox.agent.public_id, "Asked."))
    work_off(inbox)


def test_tenant_is_deleted(inbox: AgentInbox, database: TestDatabase) -> None:
    save_large_steps(inbox)
    publish_large(inbox)

    succeed(database.url, f"tenant suspend {inbox.tenant.id.hex()}")
    succeed(database.url, f"tenant delete {inbox.tenant.id.hex()} --yes")

    assert count_large(database, EventStep.result) == 0
    assert count_large(database, EventContent.payload) == 0


def test_refused_deletion_does_not_say_that_nothing_was_changed(
    inbox: AgentInbox, database: TestDatabase, primary: DatabaseServer
) -> None:
    inbox.publish(payload=LARGE)
    succeed(database.url, f"tenant suspend {inbox.tenant.id.hex()}")
    set_limit(primary, len(LARGE) // 2)

    refused = run_command(database.url, f"tenant delete {inbox.tenant.id.hex()} --yes")

    assert refused.returncode == 1
    assert "Nothing was changed" not in refused.stderr
    assert "group_replication_transaction_size_limit" in refused.stderr
    set_limit(primary, LIMIT_BYTES)
    succeed(database.url, f"tenant delete {inbox.tenant.id.hex()} --yes")


def test_database_is_copied(database: TestDatabase, tmp_path: Path) -> None:
    url = f"sqlite:///{tmp_path}/source.db"
    copy_sqlite_template(url)
    succeed(url, "tenant create acme")
    source = TestDatabase("sqlite", url, make_engine(url))
    save_large_steps(start_full_tenant(source, "owner").inbox.tenant.agent())
    source.engine.dispose()

    succeed(url, f"db copy --to {database.url}")

    assert count_large(database, EventStep.result) == COUNT


def test_restored_database_is_recovered(database: TestDatabase) -> None:
    inbox = make_memory_agent(make_tenant(database))
    publish_large(inbox, delay_seconds=3_600)
    versions = [put(inbox, f"key-{n}", "x" * 250_000).version for n in range(2 * COUNT)]

    succeed(database.url, "db restored")

    assert inbox.run(lambda s: s.scalar(select(func.min(ScheduledEvent.first_generation)))) > 0
    assert inbox.run(lambda s: s.scalar(select(func.min(MemoryEntry.revision)))) > max(versions)


def test_agents_events_are_erased(inbox: AgentInbox, database: TestDatabase) -> None:
    save_large_steps(inbox)
    publish_large(inbox, delay_seconds=3_600)
    publish_large(inbox.tenant.agent(), producer=inbox.agent)

    erase(inbox)

    for column in EventStep.result, ScheduledEvent.payload, EventContent.payload:
        assert count_large(database, column) == 0


def test_copies_count_for_the_size_of_an_erasure(inbox: AgentInbox, database: TestDatabase) -> None:
    other = inbox.tenant.agent()
    for _ in range(COUNT):
        poison(other, 1, producer=inbox.agent)
        start(other, order(EVERYTHING, BulkAction.AMEND, amended_payload=LARGE))
        work_off(other)
        other.ack(other.take_one(), result=LARGE)

    erase(inbox)

    assert count_large(database, EventContent.result) == 0


def test_agents_other_data_is_erased(database: TestDatabase) -> None:
    full = start_full_tenant(database, "owner")
    database.run(full.inbox.removing())
    name = full.inbox.agent.public_id
    envelope = b'{"causation_id":null}'
    add_large_rows(full, Assignment.result, envelope=envelope)
    add_large_rows(full, MemoryEntry.value)
    add_large_rows(full, RoomPost.content, author=name)
    add_large_rows(full, Schedule.payload, created_by=name)
    database.run(lambda s: s.execute(delete(Assignment).where(Assignment.envelope != envelope)))
    database.run(lambda s: s.execute(delete(Schedule).where(Schedule.created_by != name)))

    erase(full.inbox)

    for column in Assignment.result, MemoryEntry.value, RoomPost.content, Schedule.payload:
        assert count_large(database, column) == 0


def test_scheduled_events_are_cancelled_in_bulk(inbox: AgentInbox, database: TestDatabase) -> None:
    ids = publish_large(inbox, delay_seconds=3_600)
    admin = inbox.tenant.admin
    chosen = select_waiting(database, admin, EventFilter(recipient_id=inbox.id))

    inbox.run(lambda s: jobs.start_job(s, admin, order(chosen, BulkAction.CANCEL)))
    work_off(inbox)

    assert {inbox.state(event_id) for event_id in ids} == {State.CANCELLED}


def test_old_events_are_archived_and_deleted(inbox: AgentInbox, database: TestDatabase) -> None:
    publish_large(inbox)
    for event_id in publish_large(inbox, delay_seconds=3_600):
        inbox.cancel(event_id)

    pass_time(database, days=31)
    run_until_idle("retention", database)
    assert count_large(database, ArchivedEvent.payload) == COUNT
    assert count_large(database, ScheduledEvent.payload) == 0

    pass_time(database, days=366)
    run_until_idle("retention", database)
    assert count_large(database, ArchivedEvent.payload) == 0


@pytest.mark.parametrize(
    "column",
    [
        A2ATask.context_id,
        Assignment.result,
        FormDraft.fields,
        KeptPayload.payload,
        RoomPost.content,
    ],
    ids=str,
)
def test_old_rows_are_deleted_without_a_pause(database: TestDatabase, column: Any) -> None:
    add_large_rows(start_full_tenant(database, "owner"), column)
    pass_time(database, days=32)

    run_until_idle("cleanup", database)

    assert count_large(database, column) == 0


@pytest.mark.usefixtures("database")
def test_outbox_rows_are_queued_again_and_deleted(primary: DatabaseServer) -> None:
    primary.execute("CREATE DATABASE shop")
    with ExitStack() as stack:
        outbox = Outbox(f"{primary.url}shop", stack)
        queues = Queues(outbox.database)
        for number in range(1, COUNT + 1):
            outbox.add(**{f"key-{number}": LARGE})
            queues.mark_sent([number])

        assert queues.requeue_sent(3_600) == COUNT
        for number in range(1, COUNT + 1):
            queues.mark_sent([number])
        assert queues.prune(0) == COUNT
        assert outbox.list_keys() == []
