"""Memory writes race with each other, with publishing and with retention."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import orjson
import pytest
from sqlalchemy.orm import Session

from restante.coordination import memory, memory_changes
from restante.coordination.memory import Delete, KeyWrite, Precondition, Put, StoredEntry, write_one
from restante.coordination.memory_changes import (
    advance_oldest_revision,
    delete_tombstones,
    read_changes,
)
from restante.coordination.turn import Turn, take_turn
from restante.errors import CursorGone, VersionConflict
from restante.inbox.leasing.settle import Ack
from restante.inbox.publishing.publish import publish
from restante.lifecycle import State
from restante.permissions.principal import Principal
from restante.permissions.scopes import ScopeAction
from tests.databases.races.players import Player, at_once, stop_after, stop_before
from tests.databases.races.verbs import later, scavenging
from tests.restante.coordination.memory_helpers import (
    delete,
    get,
    make_memory_agent,
    make_memory_service,
    put,
    since,
    version,
)
from tests.support.factories import AgentInbox, Event, Tenant, pass_time, set_rules

pytestmark = pytest.mark.servers_only


@pytest.fixture
def inbox(tenant: Tenant) -> AgentInbox:
    return make_memory_agent(tenant)


def putting(
    inbox: AgentInbox, key: str, value: Any = 1, *, by: Principal | None = None, **options: Any
) -> Callable[[Session], StoredEntry]:
    write = KeyWrite(
        project=inbox.tenant.projects["p"], key=key, change=Put(orjson.dumps(value)), **options
    )
    return lambda session: write_one(session, by or inbox.agent, inbox.id, write)


def deleting(inbox: AgentInbox, key: str, **options: Any) -> Callable[[Session], StoredEntry]:
    write = KeyWrite(project=inbox.tenant.projects["p"], key=key, change=Delete(), **options)
    return lambda session: write_one(session, inbox.agent, inbox.id, write)


def turning(inbox: AgentInbox, **parts: Any) -> Callable[[Session], Any]:
    return lambda session: take_turn(session, inbox.agent, Turn(**parts))


def test_second_conditional_write_gets_a_version_conflict(inbox: AgentInbox) -> None:
    put(inbox, "k", 0)
    first = Player(inbox.database, putting(inbox, "k", 1, expect=version(1)), holding=True)
    second = Player(inbox.database, putting(inbox, "k", 2, expect=version(1)))
    second.wait_until_blocked()
    assert first.commit().version == 2
    with pytest.raises(VersionConflict) as refused:
        second.answer()
    assert refused.value.members == {"current_version": 2}
    assert get(inbox, "k").value == b"1"


def test_conditional_write_succeeds_after_first_rolls_back(inbox: AgentInbox) -> None:
    put(inbox, "k", 0)
    first = Player(inbox.database, putting(inbox, "k", 1, expect=version(1)), holding=True)
    second = Player(inbox.database, putting(inbox, "k", 2, expect=version(1)))
    second.wait_until_blocked()
    first.roll_back()
    assert second.answer().version == 2


def test_concurrent_first_writes_both_succeed(
    inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    """There is no row to lock yet. One writer inserts it and the other retries."""
    with stop_before(monkeypatch, memory, "retry_on_duplicate") as stop:
        late = Player(inbox.database, putting(inbox, "a"))
        stop.wait_until_reached()
        assert put(inbox, "b").version == 1
        stop.let_go()
        assert late.answer().version == 2
    assert late.tries == 2


def test_only_one_concurrent_create_succeeds(inbox: AgentInbox) -> None:
    absent = Precondition(present=False)
    outcomes = at_once(inbox.database, [putting(inbox, "k", n, expect=absent) for n in range(6)])
    created = [outcome for outcome in outcomes if isinstance(outcome, StoredEntry)]
    assert len(created) == 1
    assert all(isinstance(o, VersionConflict) for o in outcomes if not isinstance(o, StoredEntry))
    assert get(inbox, "k").value == created[0].value


@pytest.mark.parametrize("first", ["put", "delete"])
def test_concurrent_put_and_delete_apply_in_order(inbox: AgentInbox, first: str) -> None:
    put(inbox, "k", 0)
    works = [putting(inbox, "k", 1), deleting(inbox, "k")]
    if first == "delete":
        works.reverse()
    one = Player(inbox.database, works[0], holding=True)
    two = Player(inbox.database, works[1])
    two.wait_until_blocked()
    assert [one.commit().version, two.answer().version] == [2, 3]
    ((key, value, revision),) = [(e.key, e.value, e.version) for e in since(inbox).entries]
    assert (key, value, revision) == ("k", None if first == "put" else b"1", 3)


def test_revision_order_is_commit_order(inbox: AgentInbox) -> None:
    put(inbox, "a")
    holder = Player(inbox.database, putting(inbox, "b"), holding=True)
    other = Player(inbox.database, putting(inbox, "c"))
    other.wait_until_blocked()
    assert since(inbox).revision == 1
    holder.commit()
    other.answer()
    assert [e.key for e in since(inbox, 1).entries] == ["b", "c"]


def test_notifying_writes_and_fan_outs_stay_in_order(tenant: Tenant) -> None:
    agents = [make_memory_agent(tenant) for _ in range(4)]
    service, everybody = make_memory_service(tenant), [agent.id for agent in agents]
    for agent in agents:
        put(agent, "k")

    def fan_out(session: Session) -> Any:
        publication = agents[0].publication(recipients=tuple(everybody))
        return publish(session, tenant.service, [publication])

    for _ in range(3):
        works: list[Callable[[Session], Any]] = [fan_out, fan_out]
        works += [putting(agent, "k", 2, by=service) for agent in agents]
        works += [putting(agents[0], "k", 3), turning(agents[1], publish=[agents[0].publication()])]
        for outcome in at_once(agents[0].database, works):
            assert not isinstance(outcome, Exception), outcome
    for agent in agents:
        events = [orjson.loads(text) for text in agent.page(limit=100).events]
        numbers = [e["sequence_number"] for e in events]
        assert numbers == list(range(1, len(events) + 1))
        told = [e["payload"]["version"] for e in events if e["type"] == "memory_update"]
        assert told == sorted(told)
        assert len(told) == 3


def test_write_to_own_memory_does_not_wait_for_a_publisher(inbox: AgentInbox) -> None:
    put(inbox, "k")
    publisher = Player(
        inbox.database,
        lambda s: publish(s, inbox.tenant.service, [inbox.publication()]),
        holding=True,
    )
    assert Player(inbox.database, putting(inbox, "k", 2)).answer().version == 2
    publisher.commit()


def held(inbox: AgentInbox) -> Event:
    inbox.publish()
    return inbox.take_one(lease_seconds=60)


def test_turn_before_lease_expiry_completes(inbox: AgentInbox) -> None:
    event = held(inbox)
    put(inbox, "k")
    turn = turning(
        inbox,
        ack=[Ack(event.id, event.generation)],
        memory=[KeyWrite(project=inbox.tenant.projects["p"], key="k", change=Put(b"2"))],
        publish=[inbox.publication()],
    )
    player = Player(inbox.database, turn, holding=True)
    scavenger = Player(later(inbox, 61).database, scavenging(inbox, nowait=True))
    scavenger.answer()
    player.commit()
    assert inbox.state(event.id) is State.COMPLETED
    assert get(inbox, "k").value == b"2"


def test_turn_after_lease_expiry_writes_nothing(inbox: AgentInbox) -> None:
    event = held(inbox)
    late = later(inbox, 61)
    scavenger = Player(late.database, scavenging(inbox), holding=True)
    turn = turning(
        late,
        ack=[Ack(event.id, event.generation)],
        memory=[KeyWrite(project=inbox.tenant.projects["p"], key="k", change=Put(b"2"))],
    )
    player = Player(late.database, turn)
    scavenger.commit()
    with pytest.raises(Exception, match="Part of the turn failed"):
        player.answer()
    assert since(inbox).entries == []
    assert inbox.state(event.id) is not State.COMPLETED


def test_concurrent_turns_publish_follow_ups_once(inbox: AgentInbox) -> None:
    event = held(inbox)
    turn = turning(inbox, ack=[Ack(event.id, event.generation)], publish=[inbox.publication()])
    outcomes = at_once(inbox.database, [turn] * 4)
    assert sum(not isinstance(outcome, Exception) for outcome in outcomes) == 1
    assert inbox.inbox_row().head == 2


def test_turns_that_publish_to_each_other_both_succeed(tenant: Tenant) -> None:
    """Any deadlock is retried without an error for the caller."""
    one, two = make_memory_agent(tenant), make_memory_agent(tenant)
    for _ in range(4):
        works = []
        for agent, other in ((one, two), (two, one)):
            event = held(agent)
            works.append(
                turning(
                    agent,
                    ack=[Ack(event.id, event.generation)],
                    memory=[KeyWrite(project=tenant.projects["p"], key="k", change=Put(b"1"))],
                    publish=[
                        other.publication(ordering_key="o"),
                        agent.publication(ordering_key="o"),
                    ],
                )
            )
        for outcome in at_once(one.database, works):
            assert not isinstance(outcome, Exception), outcome
        for agent in (one, two):
            while events := agent.take(limit=50):
                for event in events:
                    agent.ack(event)


def test_tombstone_purge_during_read_raises_cursor_gone(
    inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    set_rules(inbox.database, retention_seconds=60)
    put(inbox, "k")
    delete(inbox, "k")
    pass_time(inbox.database, 61)
    with stop_after(monkeypatch, memory_changes, "get_revision_range") as stop:
        reader = Player(
            inbox.database,
            lambda s: read_changes(
                s,
                inbox.agent,
                inbox.agent.allowed_projects(ScopeAction.READ),
                after_revision=1,
                limit=10,
            ),
        )
        stop.wait_until_reached()
        inbox.run(lambda s: advance_oldest_revision(s, inbox.id))
        assert inbox.run(lambda s: delete_tombstones(s, inbox.id)) == 1
        stop.let_go()
        with pytest.raises(CursorGone):
            reader.answer()


def test_put_survives_concurrent_tombstone_purge(inbox: AgentInbox) -> None:
    set_rules(inbox.database, retention_seconds=60)
    put(inbox, "k")
    delete(inbox, "k")
    pass_time(inbox.database, 61)
    inbox.run(lambda s: advance_oldest_revision(s, inbox.id))
    forgetting = Player(inbox.database, lambda s: delete_tombstones(s, inbox.id), holding=True)
    putter = Player(inbox.database, putting(inbox, "k", 2))
    putter.wait_until_blocked()
    assert forgetting.commit() == 1
    assert putter.answer().version == 3
    assert get(inbox, "k").value == b"2"
