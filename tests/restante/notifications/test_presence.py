"""Test recording when agents were last seen."""

from __future__ import annotations

from typing import Any

from sqlalchemy import select

from restante.models.inbox import Presence
from restante.notifications.presence import (
    MAX_ROWS,
    WRITE_INTERVAL_SECONDS,
    PresenceBuffer,
    write_presence,
)
from tests.support.clock import FakeClock
from tests.support.databases.per_worker import TestDatabase
from tests.support.databases.statements import collect_statements
from tests.support.factories import Tenant, pass_time

ME, OTHER = b"m" * 16, b"o" * 16


def row(database: TestDatabase, recipient_id: bytes) -> Any:
    statement = select(Presence.__table__).where(Presence.recipient_id == recipient_id)
    return database.run(lambda session: session.execute(statement).one())


def write(database: TestDatabase, seen: list[bytes]) -> None:
    database.run(lambda session: write_presence(session, seen))


def test_no_activity_writes_nothing(database: TestDatabase) -> None:
    with collect_statements(database.engine) as statements:
        write(database, [])
    assert statements == []


def test_agent_is_recorded_at_most_every_ten_seconds() -> None:
    clock = FakeClock()
    notes = PresenceBuffer(clock=clock)
    notes.record(ME)
    notes.record(ME)
    assert list(notes.take()) == [ME]
    notes.record(ME)
    notes.record(OTHER)
    assert list(notes.take()) == [OTHER]
    clock.now += WRITE_INTERVAL_SECONDS
    assert list(notes.take()) == [ME]
    assert list(notes.take()) == []


def test_agents_are_written_in_bounded_batches() -> None:
    notes = PresenceBuffer(clock=FakeClock())
    for number in range(MAX_ROWS + 5):
        notes.record(number.to_bytes(16))
    assert (len(notes.take()), len(notes.take()), len(notes.take())) == (MAX_ROWS, 5, 0)


def test_last_seen_only_moves_forward(database: TestDatabase, tenant: Tenant) -> None:
    listener, reader, newcomer = (tenant.agent().id for _ in range(3))
    write(database, [listener, reader])
    first = row(database, listener)
    pass_time(database, 3600)
    write(database, [listener, reader])
    second = row(database, listener)
    assert second.last_seen_at > first.last_seen_at
    pass_time(database, -3600)
    write(database, [listener, newcomer])
    assert row(database, listener) == second
    assert row(database, newcomer).tenant_id == second.tenant_id
