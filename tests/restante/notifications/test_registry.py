"""Test the table of open streams that all processes share."""

from __future__ import annotations

import pytest
from sqlalchemy import select

from restante.ids import new_id
from restante.models.notifications import Node, OpenStream
from restante.notifications import registry
from restante.notifications.registry import StreamRegistration
from tests.support.databases.per_worker import TestDatabase
from tests.support.factories import pass_time

HERE, THERE = b"h" * 16, b"t" * 16
ME, OTHER = b"m" * 16, b"o" * 16


def write(
    database: TestDatabase, node_id: bytes, opened: list[StreamRegistration], closed: list[bytes]
) -> None:
    database.run(lambda session: registry.write_changes(session, node_id, opened, closed))


def rows(database: TestDatabase) -> dict[bytes, bytes]:
    """Stream id → node id."""
    found = select(OpenStream.stream_id, OpenStream.node_id)
    return {row.stream_id: row.node_id for row in database.run(lambda s: s.execute(found).all())}


def streams(count: int, recipient_id: bytes = ME, *, age: float = 0) -> list[StreamRegistration]:
    return [StreamRegistration(new_id(), recipient_id, age - number) for number in range(count)]


def test_openings_and_closings_are_written_together(database: TestDatabase) -> None:
    first, second, third = streams(3)
    write(database, HERE, [first, second], [])
    assert rows(database) == {first.stream_id: HERE, second.stream_id: HERE}
    write(database, HERE, [third], [first.stream_id])
    assert rows(database) == {second.stream_id: HERE, third.stream_id: HERE}


def test_oldest_streams_beyond_the_limit_are_evicted_across_nodes(
    database: TestDatabase, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(registry, "MAX_STREAMS_PER_AGENT", 8)
    old, young, foreign = streams(3, age=100), streams(7, age=50), streams(9, OTHER)
    write(database, THERE, old, [])
    write(database, HERE, young + foreign[:8], [])
    gone = database.run(lambda session: registry.delete_excess_streams(session, {ME}))
    assert set(gone) == {old[0].stream_id, old[1].stream_id}
    assert len(rows(database)) == 16
    assert database.run(lambda session: registry.delete_excess_streams(session, {ME, OTHER})) == []


def test_heartbeat_returns_the_nodes_stream_count(database: TestDatabase) -> None:
    def seen() -> int | None:
        return database.run(lambda session: registry.record_heartbeat(session, HERE))

    assert seen() is None
    some = streams(3)
    write(database, HERE, some, [])
    assert seen() == 3
    database.run(lambda session: registry.remove_node(session, HERE))
    assert seen() is None
    assert rows(database) == {}


def test_node_is_pruned_after_a_silent_minute(database: TestDatabase) -> None:
    database.run(lambda session: registry.record_heartbeat(session, HERE))
    write(database, HERE, streams(2), [])
    pass_time(database, 40)
    database.run(lambda session: registry.record_heartbeat(session, THERE))
    write(database, THERE, streams(1), [])
    assert database.run(registry.prune_nodes) == 0
    pass_time(database, 30)
    assert database.run(registry.prune_nodes) == 1
    assert set(rows(database).values()) == {THERE}
    left = database.run(lambda s: s.execute(select(Node.node_id)).scalars().all())
    assert left == [THERE]


def test_rewrite_replaces_the_nodes_streams(database: TestDatabase) -> None:
    before, after = streams(3), streams(2)
    write(database, HERE, before, [])
    write(database, THERE, other := streams(1), [])
    database.run(lambda session: registry.replace_streams(session, HERE, [before[0], *after]))
    remaining = {before[0].stream_id, *(s.stream_id for s in after)}
    assert database.run(lambda session: registry.list_stream_ids(session, HERE)) == remaining
    assert database.run(lambda session: registry.list_stream_ids(session, THERE)) == {
        other[0].stream_id
    }


@pytest.mark.parametrize("count", [0, 1, 250])
def test_many_closed_streams_are_removed_in_one_write(database: TestDatabase, count: int) -> None:
    some = streams(count)
    write(database, HERE, some, [])
    write(database, HERE, [], [s.stream_id for s in some])
    assert rows(database) == {}
