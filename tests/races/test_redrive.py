"""Redrive races with claims on the same ordering key, and with retention."""

from __future__ import annotations

import pytest

from restante.lifecycle import State
from restante.quarantine.redrive import NotQuarantined
from testkit.factories import Mailbox, pass_time
from tests.races.players import Player
from tests.races.verbs import acking, archiving, claiming, ids, raising_the_floor, redriving

pytestmark = pytest.mark.servers_only


def keyed(mail: Mailbox) -> tuple[bytes, bytes, bytes]:
    """Create three events with one ordering key: quarantined, head and waiting."""
    event_ids = [mail.publish(ordering_key="k").event_id for _ in range(3)]
    mail.reject(mail.take_one())
    return event_ids[0], event_ids[1], event_ids[2]


def test_open_redrive_does_not_block_claiming_the_head(mail: Mailbox) -> None:
    old, head, third = keyed(mail)
    redriver = Player(mail.database, redriving(mail, old), holding=True)
    claimer = Player(mail.database, claiming(mail))
    assert (ids(claimer.answer()), claimer.tries) == ([head], 1)
    redriver.commit()
    assert (mail.state(old), mail.take()) == (State.WAITING, [])
    assert mail.state(third) is State.WAITING


def test_redriven_event_waits_behind_the_claimed_head(mail: Mailbox) -> None:
    old, head, _ = keyed(mail)
    claimer = Player(mail.database, claiming(mail), holding=True)
    redriver = Player(mail.database, redriving(mail, old))
    redriver.answer()
    assert ids(claimer.commit()) == [head]
    assert (mail.state(old), mail.take()) == (State.WAITING, [])


@pytest.mark.parametrize("first", ["redrive", "ack"])
def test_redriven_event_becomes_head_when_last_head_is_acked(mail: Mailbox, first: str) -> None:
    for _ in range(2):
        mail.publish(ordering_key="k")
    old = mail.take_one()
    mail.reject(old)
    head = mail.take_one()
    works = [redriving(mail, old.id), acking(mail, head)]
    if first == "ack":
        works.reverse()
    one = Player(mail.database, works[0], holding=True)
    two = Player(mail.database, works[1])
    two.wait_until_blocked()
    one.commit()
    if first == "ack":
        with pytest.raises(Exception, match="Use force"):
            two.answer()
        mail.redrive(old.id, force=True)
    else:
        two.answer()
    (again,) = mail.take()
    assert (again.id, again.told["fence"]) == (old.id, 3)


def test_second_concurrent_redrive_is_rejected(mail: Mailbox) -> None:
    old, _, _ = keyed(mail)
    one = Player(mail.database, redriving(mail, old), holding=True)
    two = Player(mail.database, redriving(mail, old))
    two.wait_until_blocked()
    one.commit()
    with pytest.raises(NotQuarantined):
        two.answer()
    assert [e["kind"] for e in mail.read(old)["timeline"]].count("redriven") == 1


def aged(mail: Mailbox) -> tuple[bytes, list[bytes]]:
    """Create an old quarantined event between two old pending ones, and a recent event."""
    first = mail.publish(priority=-1).event_id
    poison = mail.publish(priority=9).event_id
    mail.reject(mail.take_one())
    last = mail.publish(priority=-1).event_id
    pass_time(mail.database, days=31)
    young = mail.publish().event_id
    return poison, [first, last, young]


@pytest.mark.parametrize("step", [raising_the_floor, archiving], ids=["floor", "archive"])
def test_redrive_after_retention_keeps_the_event(mail: Mailbox, step) -> None:
    poison, (first, last, young) = aged(mail)
    if step is archiving:
        mail.run(raising_the_floor(mail))
    retention = Player(mail.database, step(mail), holding=True)
    redriver = Player(mail.database, redriving(mail, poison))
    if step is raising_the_floor:
        redriver.wait_until_blocked()
    retention.commit()
    redriver.answer()
    mail.retain()
    assert [mail.row(e) is None for e in (first, last, poison, young)] == [True, True, False, False]
    assert mail.inbox_row().oldest_cursor == 3
    assert [e.id for e in mail.take()] == [poison, young]


@pytest.mark.parametrize("step", [raising_the_floor, archiving], ids=["floor", "archive"])
def test_redrive_before_retention_keeps_the_event(mail: Mailbox, step) -> None:
    poison, (first, last, young) = aged(mail)
    if step is archiving:
        mail.run(raising_the_floor(mail))
    redriver = Player(mail.database, redriving(mail, poison), holding=True)
    retention = Player(mail.database, step(mail))
    if step is raising_the_floor:
        retention.wait_until_blocked()
    redriver.commit()
    retention.answer()
    mail.retain()
    assert [mail.row(e) is None for e in (first, last, young)] == [True, True, False]
    head = mail.take(limit=1)[0]
    assert (head.id, head.told["redriven"]) == (poison, True)
    assert mail.ack(head)["status"] == "completed"
