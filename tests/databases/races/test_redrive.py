"""Redrive races with claims on the same ordering key, and with retention."""

from __future__ import annotations

import pytest

from restante.lifecycle import State
from restante.quarantine.redrive import NotQuarantined
from tests.databases.races.players import Player
from tests.databases.races.verbs import (
    acking,
    archiving,
    claiming,
    ids,
    raising_the_floor,
    redriving,
)
from tests.support.factories import AgentInbox, pass_time

pytestmark = pytest.mark.servers_only


def keyed(inbox: AgentInbox) -> tuple[bytes, bytes, bytes]:
    """Create three events with one ordering key: quarantined, head and waiting."""
    event_ids = [inbox.publish(ordering_key="k").event_id for _ in range(3)]
    inbox.reject(inbox.take_one())
    return event_ids[0], event_ids[1], event_ids[2]


def test_open_redrive_does_not_block_claiming_the_head(inbox: AgentInbox) -> None:
    old, head, third = keyed(inbox)
    redriver = Player(inbox.database, redriving(inbox, old), holding=True)
    claimer = Player(inbox.database, claiming(inbox))
    assert (ids(claimer.answer()), claimer.tries) == ([head], 1)
    redriver.commit()
    assert (inbox.state(old), inbox.take()) == (State.WAITING, [])
    assert inbox.state(third) is State.WAITING


def test_redriven_event_waits_behind_the_claimed_head(inbox: AgentInbox) -> None:
    old, head, _ = keyed(inbox)
    claimer = Player(inbox.database, claiming(inbox), holding=True)
    redriver = Player(inbox.database, redriving(inbox, old))
    redriver.answer()
    assert ids(claimer.commit()) == [head]
    assert (inbox.state(old), inbox.take()) == (State.WAITING, [])


@pytest.mark.parametrize("first", ["redrive", "ack"])
def test_redriven_event_becomes_head_when_last_head_is_acked(inbox: AgentInbox, first: str) -> None:
    for _ in range(2):
        inbox.publish(ordering_key="k")
    old = inbox.take_one()
    inbox.reject(old)
    head = inbox.take_one()
    works = [redriving(inbox, old.id), acking(inbox, head)]
    if first == "ack":
        works.reverse()
    one = Player(inbox.database, works[0], holding=True)
    two = Player(inbox.database, works[1])
    if first == "ack":
        two.wait_until_blocked()
        one.commit()
        with pytest.raises(Exception, match="Use force"):
            two.answer()
        inbox.redrive(old.id, force=True)
    else:
        two.answer()
        one.commit()
    (again,) = inbox.take()
    assert (again.id, again.json["fence"]) == (old.id, 3)


def test_second_concurrent_redrive_is_rejected(inbox: AgentInbox) -> None:
    old, _, _ = keyed(inbox)
    one = Player(inbox.database, redriving(inbox, old), holding=True)
    two = Player(inbox.database, redriving(inbox, old))
    two.wait_until_blocked()
    one.commit()
    with pytest.raises(NotQuarantined):
        two.answer()
    assert [e["kind"] for e in inbox.read(old)["timeline"]].count("redriven") == 1


def aged(inbox: AgentInbox) -> tuple[bytes, list[bytes]]:
    """Create an old quarantined event between two old pending ones, and a recent event."""
    first = inbox.publish(priority=-1).event_id
    poison = inbox.publish(priority=9).event_id
    inbox.reject(inbox.take_one())
    last = inbox.publish(priority=-1).event_id
    pass_time(inbox.database, days=31)
    young = inbox.publish().event_id
    return poison, [first, last, young]


@pytest.mark.parametrize("step", [raising_the_floor, archiving], ids=["floor", "archive"])
def test_redrive_after_retention_keeps_the_event(inbox: AgentInbox, step) -> None:
    poison, (first, last, young) = aged(inbox)
    if step is archiving:
        inbox.run(raising_the_floor(inbox))
    retention = Player(inbox.database, step(inbox), holding=True)
    redriver = Player(inbox.database, redriving(inbox, poison))
    if step is raising_the_floor:
        redriver.wait_until_blocked()
    retention.commit()
    redriver.answer()
    inbox.retain()
    assert [inbox.row(e) is None for e in (first, last, poison, young)] == [
        True,
        True,
        False,
        False,
    ]
    assert inbox.inbox_row().oldest_cursor == 3
    assert [e.id for e in inbox.take()] == [poison, young]


@pytest.mark.parametrize("step", [raising_the_floor, archiving], ids=["floor", "archive"])
def test_redrive_before_retention_keeps_the_event(inbox: AgentInbox, step) -> None:
    poison, (first, last, young) = aged(inbox)
    if step is archiving:
        inbox.run(raising_the_floor(inbox))
    redriver = Player(inbox.database, redriving(inbox, poison), holding=True)
    retention = Player(inbox.database, step(inbox))
    if step is raising_the_floor:
        retention.wait_until_blocked()
    redriver.commit()
    retention.answer()
    inbox.retain()
    assert [inbox.row(e) is None for e in (first, last, young)] == [True, True, False]
    head = inbox.take(limit=1)[0]
    assert (head.id, head.json["redriven"]) == (poison, True)
    assert inbox.ack(head)["status"] == "completed"
