"""Retention races with readers. A reader gets the events or an error, never a gap."""

from __future__ import annotations

import orjson
import pytest

from restante.errors import CursorGone
from restante.inbox import read
from restante.lifecycle import State
from testkit.factories import AgentInbox, Event, pass_time
from tests.races.players import Player, stop_after, stop_before
from tests.races.verbs import archiving, claiming, raising_the_floor, reading

pytestmark = pytest.mark.servers_only


@pytest.fixture
def old(inbox: AgentInbox) -> AgentInbox:
    """Return an inbox with three old events and a recent one."""
    inbox.publish_many(inbox.publication() for _ in range(3))
    pass_time(inbox.database, days=31)
    inbox.publish()
    return inbox


def sequences(page: read.ReadResult) -> list[int]:
    return [orjson.loads(e)["sequence_number"] for e in page.events]


@pytest.mark.parametrize("place", ["_scan_page", "_serialize_page"])
@pytest.mark.parametrize("when", [stop_before, stop_after], ids=["before", "after"])
def test_purge_during_read_raises_cursor_gone(
    old: AgentInbox, monkeypatch: pytest.MonkeyPatch, place: str, when
) -> None:
    with when(monkeypatch, read, place) as stop:
        reader = Player(old.database, reading(old, after_cursor=0))
        stop.wait_until_reached()
        assert old.retain() == 3
        stop.let_go()
        with pytest.raises(CursorGone) as gone:
            reader.answer()
    assert gone.value.members["lost"] == {"from": 1, "to": 3, "count": 3, "unsettled": 3}


def test_a_reader_without_a_cursor_begins_at_the_new_floor(
    old: AgentInbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    with stop_before(monkeypatch, read, "_scan_page") as stop:
        reader = Player(old.database, reading(old))
        stop.wait_until_reached()
        old.retain()
        stop.let_go()
        page = reader.answer()
    assert (sequences(page), page.next_cursor) == ([4], 4)


def test_cursor_below_floor_is_rejected_before_rows_are_deleted(old: AgentInbox) -> None:
    assert sequences(old.page(after_cursor=0)) == [1, 2, 3, 4]
    old.run(raising_the_floor(old))
    with pytest.raises(CursorGone):
        old.page(after_cursor=2)
    assert sequences(old.page(after_cursor=3)) == sequences(old.page()) == [4]
    retention = Player(old.database, archiving(old), holding=True)
    assert sequences(old.page(after_cursor=3)) == [4]
    assert retention.commit() == 3


def test_an_uncommitted_floor_hides_nothing(old: AgentInbox) -> None:
    retention = Player(old.database, raising_the_floor(old), holding=True)
    assert sequences(old.page(after_cursor=0)) == [1, 2, 3, 4]
    retention.roll_back()
    assert sequences(old.page(after_cursor=0)) == [1, 2, 3, 4]


def test_claimed_event_is_archived_only_after_it_is_settled(old: AgentInbox) -> None:
    old.run(raising_the_floor(old))
    claimer = Player(old.database, claiming(old, limit=1), holding=True)
    retention = Player(old.database, archiving(old))
    assert (retention.answer(), retention.tries) == (2, 1)
    (event,) = map(Event.of, claimer.commit().events)
    assert old.run(archiving(old)) == 0
    assert old.state(event.id) is State.CLAIMED
    old.ack(event)
    assert old.run(archiving(old)) == 1


def test_claim_skips_events_that_are_being_archived(old: AgentInbox) -> None:
    old.run(raising_the_floor(old))
    retention = Player(old.database, archiving(old), holding=True)
    claimer = Player(old.database, claiming(old))
    claimed = claimer.answer()
    assert [orjson.loads(e)["sequence_number"] for e in claimed.events] == [4]
    assert retention.commit() == 3


def test_a_live_lease_stops_the_floor(old: AgentInbox) -> None:
    event = old.take_one(lease_seconds=500)
    assert old.run(raising_the_floor(old)) is None
    old.ack(event)
    assert old.run(raising_the_floor(old)) == 3
