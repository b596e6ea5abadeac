"""Test stream heartbeats, and the authorization check before each one."""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC, datetime

import pytest
from sqlalchemy import Executable, delete, event, insert, update

from restante.errors import Overloaded
from restante.models.accounts import Client, GrantedScope
from restante.models.auth import Credential, RevokedToken, ServerKey
from restante.notifications.presence import PresenceBuffer
from restante_server.jobs.streams import (
    MAX_UNCHECKED_HEARTBEATS,
    AgentHeartbeatJob,
)
from restante_server.streams import EndReason, OpenStreams, Stream
from tests.support.clock import FakeClock
from tests.support.databases.per_worker import TestDatabase
from tests.support.factories import AgentInbox, Tenant

pytestmark = pytest.mark.quick

Subscribe = Callable[[AgentInbox], Stream]


class FakeConnection:
    def __init__(self) -> None:
        self.hung_up = False

    def hang_up(self) -> None:
        self.hung_up = True


@pytest.fixture
def notes() -> PresenceBuffer:
    return PresenceBuffer()


@pytest.fixture
def heartbeat(
    database: TestDatabase, streams: OpenStreams, notes: PresenceBuffer
) -> AgentHeartbeatJob:
    return AgentHeartbeatJob(database, streams, notes)


def reason(stream: Stream) -> EndReason | None:
    return None if stream.ending is None else stream.ending.reason


def change(database: TestDatabase, statement: Executable) -> None:
    database.run(lambda session: session.execute(statement))


def test_a_stream_that_is_due_gets_its_heartbeat(
    heartbeat: AgentHeartbeatJob,
    subscribe: Subscribe,
    inbox: AgentInbox,
    streams: OpenStreams,
    clock: FakeClock,
    notes: PresenceBuffer,
) -> None:
    stream = subscribe(inbox)
    assert heartbeat.run_once()["beats"] == 0
    clock.now += streams.heartbeat_seconds
    assert heartbeat.run_once() == {"beats": 1, "revoked": 0}
    assert stream.heartbeat_pending
    assert clock.now < stream.heartbeat_at <= clock.now + streams.heartbeat_seconds
    assert notes.take() == {inbox.id: False}


@pytest.mark.parametrize("what", ["disabled", "credential", "grants", "token", "key"])
def test_revoked_stream_ends_within_one_heartbeat(
    heartbeat: AgentHeartbeatJob,
    database: TestDatabase,
    subscribe: Subscribe,
    tenant: Tenant,
    streams: OpenStreams,
    clock: FakeClock,
    what: str,
) -> None:
    inbox, other = tenant.agent(), tenant.agent()
    stream, theirs = subscribe(inbox), subscribe(other)
    mine = {
        "disabled": update(Client).where(Client.principal_id == inbox.id).values(status="disabled"),
        "credential": update(Credential)
        .where(Credential.principal_id == inbox.id)
        .values(revoked_at=Credential.created_at),
        "grants": delete(GrantedScope).where(GrantedScope.principal_id == inbox.id),
        "token": insert(RevokedToken).values(
            principal_id=inbox.id,
            token_id=stream.subscriber.token_id,
            expires_at=datetime.fromtimestamp(stream.subscriber.expires_at, UTC).replace(
                tzinfo=None
            ),
        ),
        "key": delete(ServerKey),
    }
    change(database, mine[what])
    clock.now += streams.heartbeat_seconds
    heartbeat.run_once()
    assert reason(stream) is EndReason.REVOKED
    assert not stream.heartbeat_pending
    assert reason(theirs) is (EndReason.REVOKED if what == "key" else None)


def test_stream_drops_projects_that_are_no_longer_granted(
    heartbeat: AgentHeartbeatJob,
    database: TestDatabase,
    subscribe: Subscribe,
    inbox: AgentInbox,
    streams: OpenStreams,
    clock: FakeClock,
) -> None:
    stream = subscribe(inbox)
    gone = delete(GrantedScope).where(GrantedScope.scope == "agent:p:read")
    change(database, gone)
    clock.now += streams.heartbeat_seconds
    heartbeat.run_once()
    assert reason(stream) is None
    assert stream.project_ids == {inbox.tenant.projects["q"].id}


def test_statement_count_does_not_grow_with_streams(
    heartbeat: AgentHeartbeatJob,
    database: TestDatabase,
    subscribe: Subscribe,
    tenant: Tenant,
    streams: OpenStreams,
    clock: FakeClock,
) -> None:
    statements = []

    def note(_c: object, _cursor: object, statement: str, *_rest: object) -> None:
        statements.append(statement)

    def counted() -> int:
        clock.now += streams.heartbeat_seconds
        statements.clear()
        event.listen(database.engine, "before_cursor_execute", note)
        heartbeat.run_once()
        event.remove(database.engine, "before_cursor_execute", note)
        for stream in heartbeat._streams.all():
            stream.heartbeat_pending = False
        return len(statements)

    subscribe(tenant.agent())
    one = counted()
    for _ in range(20):
        subscribe(tenant.agent())
    assert counted() == one


def test_a_stream_ends_with_its_token(
    heartbeat: AgentHeartbeatJob,
    subscribe: Subscribe,
    streams: OpenStreams,
    inbox: AgentInbox,
    clock: FakeClock,
) -> None:
    stream = subscribe(inbox)
    streams.limit_to_token(stream, 100)
    clock.now += 99.9
    heartbeat.run_once()
    assert reason(stream) is EndReason.TOKEN_EXPIRED


def test_streams_survive_a_short_database_outage(
    heartbeat: AgentHeartbeatJob,
    database: TestDatabase,
    subscribe: Subscribe,
    inbox: AgentInbox,
    streams: OpenStreams,
    clock: FakeClock,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    stream = subscribe(inbox)

    def away(work: object, **_options: bool) -> None:
        raise Overloaded

    with monkeypatch.context() as patch:
        patch.setattr(database, "run", away)
        for _ in range(MAX_UNCHECKED_HEARTBEATS - 1):
            clock.now += streams.heartbeat_seconds
            heartbeat.run_once()
            assert stream.heartbeat_pending
            stream.heartbeat_pending = False
    clock.now += streams.heartbeat_seconds
    heartbeat.run_once()
    assert stream.failed_checks == 0  # the database recovered in time
    with monkeypatch.context() as patch:
        patch.setattr(database, "run", away)
        for _ in range(MAX_UNCHECKED_HEARTBEATS):
            stream.heartbeat_pending = False
            clock.now += streams.heartbeat_seconds
            heartbeat.run_once()
    assert reason(stream) is EndReason.LIFETIME


def test_stuck_writer_is_disconnected(
    heartbeat: AgentHeartbeatJob,
    subscribe: Subscribe,
    inbox: AgentInbox,
    streams: OpenStreams,
    clock: FakeClock,
) -> None:
    stream, stream.connection = (created := subscribe(inbox)), FakeConnection()
    assert stream is created
    clock.now += streams.heartbeat_seconds
    heartbeat.run_once()
    assert stream.heartbeat_pending  # the writer never sends it
    clock.now += streams.heartbeat_seconds
    heartbeat.run_once()
    assert not stream.connection.hung_up
    clock.now += streams.heartbeat_seconds
    heartbeat.run_once()
    assert stream.connection.hung_up


def test_streams_share_their_checks_and_none_waits_a_whole_interval(
    streams: OpenStreams, clock: FakeClock
) -> None:
    stream = streams.open(b"agent", [], tenant_id=b"tenant", subscriber="token")
    assert stream is not None
    due_times = set()
    for _ in range(100):
        clock.now += 0.27
        streams.schedule_heartbeat(stream, clock.now)
        assert 24 < stream.heartbeat_at - clock.now <= 27
        due_times.add(round(stream.heartbeat_at, 3))
    assert len(due_times) <= 11


def test_many_streams_are_checked_in_batches_and_on_time(
    heartbeat: AgentHeartbeatJob,
    subscribe: Subscribe,
    streams: OpenStreams,
    inbox: AgentInbox,
    clock: FakeClock,
) -> None:
    count = 200
    streams.limit = 2 * count
    standing, projects = subscribe(inbox).subscriber, [p.id for p in inbox.tenant.projects.values()]
    for number in range(count):
        assert (
            streams.open(number.to_bytes(16), projects, tenant_id=b"tenant", subscriber=standing)
            is not None
        )
    for number, stream in enumerate(streams.all()):
        stream.heartbeat_at = clock.now + 0.9 * streams.heartbeat_seconds * number / count
    beats = []
    for _ in range(round(streams.heartbeat_seconds / heartbeat.pause_seconds)):
        clock.now += heartbeat.pause_seconds
        beats.append(heartbeat.run_once()["beats"])
    assert all(stream.heartbeat_pending for stream in streams.all())
    assert sum(beats) == count + 1
    assert 15 <= sum(map(bool, beats)) <= 30
