"""Test that the open stream table stays in sync with the open streams."""

from __future__ import annotations

from collections.abc import Callable
from unittest.mock import Mock

import pytest
from sqlalchemy import delete, select

from restante.errors import Overloaded
from restante.models.notifications import Node, OpenStream
from restante.notifications.hub import Hub
from restante.notifications.registry import MAX_STREAMS_PER_AGENT, count_live_nodes
from restante_server.jobs.streams import LIVENESS_UPDATE_PASSES, StreamRegistryJob
from restante_server.streams import EndReason, OpenStreams, Stream
from tests.support.clock import FakeClock
from tests.support.databases.per_worker import TestDatabase
from tests.support.factories import AgentInbox, pass_time

Subscribe = Callable[[AgentInbox], Stream]


@pytest.fixture
def registrar(database: TestDatabase, streams: OpenStreams) -> StreamRegistryJob:
    return StreamRegistryJob(database, streams)


def rows(database: TestDatabase) -> set[bytes]:
    found = select(OpenStream.stream_id)
    return set(database.run(lambda session: session.execute(found).scalars().all()))


def test_process_is_registered_before_the_first_pass(
    registrar: StreamRegistryJob, database: TestDatabase
) -> None:
    registrar.request_stop()  # The loop then ends without a pass.
    registrar.start()
    assert database.run(count_live_nodes) == 1
    registrar.stop()


def test_process_starts_while_the_database_is_unavailable(
    registrar: StreamRegistryJob, database: TestDatabase, monkeypatch: pytest.MonkeyPatch
) -> None:
    registrar.request_stop()
    with monkeypatch.context() as patch:
        patch.setattr(database, "run", Mock(side_effect=Overloaded))
        registrar.start()
    assert registrar.is_looping
    registrar.run_once()
    assert database.run(count_live_nodes) == 1
    registrar.stop()


def test_rows_follow_streams(
    registrar: StreamRegistryJob,
    database: TestDatabase,
    streams: OpenStreams,
    subscribe: Subscribe,
    inbox: AgentInbox,
) -> None:
    first, second = subscribe(inbox), subscribe(inbox)
    registrar.run_once()
    assert rows(database) == {first.stream_id, second.stream_id}
    streams.close(first)
    third = subscribe(inbox)
    registrar.run_once()
    assert rows(database) == {second.stream_id, third.stream_id}
    registrar.stop()
    assert rows(database) == set()


def test_stream_beyond_the_limit_closes_the_oldest_of_another_process(
    registrar: StreamRegistryJob,
    database: TestDatabase,
    subscribe: Subscribe,
    inbox: AgentInbox,
    clock: FakeClock,
) -> None:
    mine = []
    for _ in range(MAX_STREAMS_PER_AGENT):
        mine.append(subscribe(inbox))
        clock.now += 1
    registrar.run_once()
    elsewhere = OpenStreams(Hub(), limit=10, heartbeat_seconds=30, clock=clock)
    other = StreamRegistryJob(database, elsewhere)
    newest = elsewhere.open(
        inbox.id, mine[0].project_ids, tenant_id=mine[0].tenant_id, subscriber=mine[0].subscriber
    )
    other.run_once()
    assert mine[0].ending is None
    for _ in range(LIVENESS_UPDATE_PASSES):
        registrar.run_once()
    assert mine[0].ending is not None
    assert mine[0].ending.reason is EndReason.REPLACED
    assert all(stream.ending is None for stream in (*mine[1:], newest))
    assert len(rows(database)) == MAX_STREAMS_PER_AGENT


def test_process_presumed_dead_registers_its_streams_again(
    registrar: StreamRegistryJob, database: TestDatabase, subscribe: Subscribe, inbox: AgentInbox
) -> None:
    stream = subscribe(inbox)
    registrar.run_once()
    database.run(lambda session: session.execute(delete(OpenStream)))
    database.run(lambda session: session.execute(delete(Node)))
    pass_time(database, 100)
    for _ in range(LIVENESS_UPDATE_PASSES):
        registrar.run_once()
    assert stream.ending is None
    assert rows(database) == {stream.stream_id}


def test_all_rows_are_rewritten_after_a_failure(
    registrar: StreamRegistryJob,
    database: TestDatabase,
    streams: OpenStreams,
    subscribe: Subscribe,
    inbox: AgentInbox,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    first = subscribe(inbox)
    registrar.run_once()
    second, run = subscribe(inbox), database.run
    streams.close(first)

    def breaks(work: object, **_options: bool) -> None:
        run(work)  # type: ignore[arg-type] # it is what run takes
        raise Overloaded  # the write committed, but the job sees a failure

    monkeypatch.setattr(database, "run", breaks)
    with pytest.raises(Overloaded):
        registrar.run_once()
    monkeypatch.setattr(database, "run", run)
    third = subscribe(inbox)
    registrar.run_once()
    assert rows(database) == {second.stream_id, third.stream_id}
