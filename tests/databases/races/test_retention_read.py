"""Retention races with readers. A reader gets the events or an error, never a gap."""

from __future__ import annotations

import orjson
import pytest

from restante.errors import CursorGone
from restante.inbox.reading import read
from restante.lifecycle import State
from tests.databases.races.players import Player, stop_after, stop_before
from tests.databases.races.verbs import archiving, claiming, raising_the_floor, reading
from tests.support.factories import AgentInbox, Event, pass_time

pytestmark = pytest.mark.servers_only


@pytest.fixture
def old_inbox(inbox: AgentInbox) -> AgentInbox:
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
    old_inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch, place: str, when
) -> None:
    with when(monkeypatch, read, place) as stop:
        reader = Player(old_inbox.database, reading(old_inbox, after_cursor=0))
        stop.wait_until_reached()
        assert old_inbox.retain() == 3
        stop.let_go()
        with pytest.raises(CursorGone) as gone:
            reader.answer()
    assert gone.value.members["lost"] == {"from": 1, "to": 3, "count": 3, "unsettled": 3}


def test_a_reader_without_a_cursor_begins_at_the_new_floor(
    old_inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    with stop_before(monkeypatch, read, "_scan_page") as stop:
        reader = Player(old_inbox.database, reading(old_inbox))
        stop.wait_until_reached()
        old_inbox.retain()
        stop.let_go()
        page = reader.answer()
    assert (sequences(page), page.next_cursor) == ([4], 4)


def test_cursor_below_floor_is_rejected_before_rows_are_deleted(old_inbox: AgentInbox) -> None:
    assert sequences(old_inbox.page(after_cursor=0)) == [1, 2, 3, 4]
    old_inbox.run(raising_the_floor(old_inbox))
    with pytest.raises(CursorGone):
        old_inbox.page(after_cursor=2)
    assert sequences(old_inbox.page(after_cursor=3)) == sequences(old_inbox.page()) == [4]
    retention = Player(old_inbox.database, archiving(old_inbox), holding=True)
    assert sequences(old_inbox.page(after_cursor=3)) == [4]
    assert retention.commit() == 3


def test_an_uncommitted_floor_hides_nothing(old_inbox: AgentInbox) -> None:
    retention = Player(old_inbox.database, raising_the_floor(old_inbox), holding=True)
    assert sequences(old_inbox.page(after_cursor=0)) == [1, 2, 3, 4]
    retention.roll_back()
    assert sequences(old_inbox.page(after_cursor=0)) == [1, 2, 3, 4]


def test_claimed_event_is_archived_only_after_it_is_settled(old_inbox: AgentInbox) -> None:
    old_inbox.run(raising_the_floor(old_inbox))
    claimer = Player(old_inbox.database, claiming(old_inbox, limit=1), holding=True)
    retention = Player(old_inbox.database, archiving(old_inbox))
    assert (retention.answer(), retention.tries) == (2, 1)
    (event,) = map(Event.of, claimer.commit().events)
    assert old_inbox.run(archiving(old_inbox)) == 0
    assert old_inbox.state(event.id) is State.CLAIMED
    old_inbox.ack(event)
    assert old_inbox.run(archiving(old_inbox)) == 1


def test_claim_skips_events_that_are_being_archived(old_inbox: AgentInbox) -> None:
    old_inbox.run(raising_the_floor(old_inbox))
    retention = Player(old_inbox.database, archiving(old_inbox), holding=True)
    claimer = Player(old_inbox.database, claiming(old_inbox))
    claimed = claimer.answer()
    assert [orjson.loads(e)["sequence_number"] for e in claimed.events] == [4]
    assert retention.commit() == 3


def test_a_live_lease_stops_the_floor(old_inbox: AgentInbox) -> None:
    event = old_inbox.take_one(lease_seconds=500)
    assert old_inbox.run(raising_the_floor(old_inbox)) is None
    old_inbox.ack(event)
    assert old_inbox.run(raising_the_floor(old_inbox)) == 3
