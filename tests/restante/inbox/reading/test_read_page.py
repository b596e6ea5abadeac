from __future__ import annotations

import orjson
import pytest
from sqlalchemy import insert, update
from sqlalchemy.orm import Session

from restante.context import PAGE_BYTES
from restante.errors import CursorGone
from restante.ids import new_id
from restante.inbox.reading import read
from restante.inbox.state import timers
from restante.lifecycle import State
from restante.models.inbox import Inbox
from restante.models.notifications import Node, OpenStream
from restante.storage.clock import database_now
from tests.restante.snapshot import unchanged
from tests.support.factories import AgentInbox, pass_time

pytestmark = [pytest.mark.quick, pytest.mark.usefixtures("stopped_clock")]


def numbers(inbox: AgentInbox, *slugs: str, **members: object) -> list[int]:
    return [orjson.loads(e)["sequence_number"] for e in inbox.page(*slugs, **members).events]


def test_page_shows_every_state_and_changes_nothing(
    inbox: AgentInbox, events_by_state: dict[str, bytes]
) -> None:
    with unchanged(inbox.database):
        page = inbox.page(limit=50, after_cursor=1)
    actual = {bytes.fromhex(e["event_id"][4:]): e for e in map(orjson.loads, page.events)}
    here = {name: actual[event] for name, event in events_by_state.items() if event in actual}
    assert {name: e["status"] for name, e in here.items()} == {
        "expired": "expired",
        "completed": "completed",
        "quarantined": "quarantined",
        "delayed": "pending",
        "claimed": "claimed",
        "waiting": "pending",
        "asked": "claimed",
        "cancelled": "cancelled",
        "pending": "pending",
    }
    assert {name for name, e in here.items() if e["payload"] is None} == {
        "completed",
        "quarantined",
    }
    assert [e["sequence_number"] for e in actual.values()] == list(range(2, 11))
    assert (page.next_cursor, page.has_more, page.claimable) == (10, False, 1)
    assert page.epoch == inbox.inbox_row().epoch.hex()


def test_open_only_excludes_final_events(
    inbox: AgentInbox, events_by_state: dict[str, bytes]
) -> None:
    page = inbox.page(limit=50, open_only=True)
    statuses = [orjson.loads(e)["status"] for e in page.events]
    assert statuses == ["quarantined", "pending", "claimed", "pending", "claimed", "pending"]
    assert page.next_cursor == 10


def test_cursor_pagination_has_no_gaps(inbox: AgentInbox) -> None:
    inbox.publish_many(inbox.publication(project="pq"[i % 2]) for i in range(9))
    first = inbox.page(limit=4)
    assert (first.next_cursor, first.has_more) == (4, True)
    second = inbox.page(limit=4, after_cursor=4)
    assert (second.next_cursor, second.has_more) == (8, True)
    last = inbox.page(limit=4, after_cursor=8)
    assert (last.next_cursor, last.has_more) == (9, False)
    assert numbers(inbox, "q", limit=2, after_cursor=2) == [4, 6]
    page = inbox.page("q", limit=2, after_cursor=4)
    assert (page.next_cursor, page.has_more) == (9, False)
    page = inbox.page("p", limit=5)
    assert (page.next_cursor, page.has_more) == (9, False)


def test_page_includes_only_the_token_projects(inbox: AgentInbox) -> None:
    inbox.publish(project="q")
    page = inbox.only("p").page()
    assert (page.events, page.next_cursor, page.claimable) == ([], 1, 0)


def test_empty_page_advances_the_cursor(inbox: AgentInbox) -> None:
    inbox.publish_many(inbox.publication(project="q") for _ in range(1000))
    inbox.publish_many(inbox.publication(project="q") for _ in range(1000))
    inbox.publish()
    page = inbox.page("p")
    assert (page.events, page.next_cursor, page.has_more) == ([], 2000, True)
    page = inbox.page("p", after_cursor=2000)
    assert (len(page.events), page.next_cursor, page.has_more) == (1, 2001, False)


def test_page_stops_at_the_byte_limit(inbox: AgentInbox) -> None:
    big = b'{"x":"' + b"a" * (PAGE_BYTES // 3) + b'"}'
    for _ in range(3):
        inbox.publish(payload=big)
    first = inbox.page()
    assert (len(first.events), first.next_cursor, first.has_more) == (2, 2, True)
    assert numbers(inbox, after_cursor=2) == [3]


def test_page_shows_effective_state_before_timers_run(
    inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Timers may skip rows that another transaction has locked."""
    inbox.publish(expires_in_seconds=5)
    inbox.publish()
    inbox.release(inbox.take(limit=2)[1], delay=8)
    inbox.publish()
    inbox.take_one(lease_seconds=9)
    monkeypatch.setattr(timers, "run_due", lambda *_, **__: 0)
    pass_time(inbox.database, 7)
    actual = [orjson.loads(e) for e in inbox.page().events]
    assert [e["status"] for e in actual] == ["claimed", "pending", "claimed"]
    assert actual[1]["not_before"] is not None
    pass_time(inbox.database, 3)
    actual = [orjson.loads(e) for e in inbox.page().events]
    assert [e["status"] for e in actual] == ["claimed", "pending", "pending"]
    assert actual[1]["not_before"] is None
    assert inbox.row(bytes.fromhex(actual[2]["event_id"][4:])).state == State.CLAIMED


def test_overdue_scheduled_event_is_shown_as_expired(
    inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    event = inbox.publish(delay_seconds=5, expires_in_seconds=5).event_id
    due = inbox.publish(delay_seconds=5).event_id
    monkeypatch.setattr(timers, "run_due", lambda *_, **__: 0)
    pass_time(inbox.database, 30)
    assert [inbox.read(e)["status"] for e in (event, due)] == ["expired", "pending"]


def test_invalid_or_pruned_cursor_raises_cursor_gone(inbox: AgentInbox) -> None:
    inbox.publish_many(inbox.publication() for _ in range(3))
    inbox.ack(inbox.take_one())
    pass_time(inbox.database, days=31)
    inbox.publish()
    inbox.retain()
    epoch = inbox.inbox_row().epoch.hex()
    for members, reason in (
        ({"after_cursor": 5}, "epoch"),
        ({"epoch": "0" * 32, "after_cursor": 4}, "epoch"),
        ({"epoch": "0" * 32}, "epoch"),
        ({"epoch": "0" * 32, "after_cursor": 0}, "epoch"),
        ({"after_cursor": 1}, "retention"),
        ({"epoch": epoch, "after_cursor": 2}, "retention"),
    ):
        with pytest.raises(CursorGone) as gone:
            inbox.page(**members)
        actual = gone.value.members
        assert (actual["reason"], actual["oldest_cursor"], actual["head"]) == (reason, 3, 4)
        assert actual["state_url"] == f"/api/v1/agents/{inbox.agent.public_id}/state"
        after = members.get("after_cursor", 0)
        lost = {"from": after + 1, "to": 3, "count": 3 - after, "unsettled": 3 - after}
        assert actual["lost"] == (lost if reason == "retention" else None)
    with pytest.raises(CursorGone) as gone:
        inbox.page(after_cursor=0)
    assert gone.value.members["lost"] == {"from": 1, "to": 3, "count": 3, "unsettled": 2}
    assert numbers(inbox, after_cursor=3, epoch=epoch) == numbers(inbox) == [4]


def test_retention_during_a_read_is_detected(
    inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The oldest cursor is read after the rows, so a concurrent advance is detected."""
    inbox.publish_many(inbox.publication() for _ in range(3))
    choose, raised = read._scan_page, []

    def and_then(session: Session, *rest: object) -> object:
        chosen = choose(session, *rest)
        if not raised:
            raised.append(True)
            session.execute(update(Inbox).values(oldest_cursor=2))
        return chosen

    monkeypatch.setattr(read, "_scan_page", and_then)
    with pytest.raises(CursorGone) as gone:
        inbox.page(after_cursor=0)
    assert gone.value.members["lost"]["to"] == 2
    raised.clear()
    assert numbers(inbox) == [1, 2, 3]  # The first attempt was rolled back and retried.
    assert raised


def test_poll_interval_grows_when_idle_and_ignores_streams(inbox: AgentInbox) -> None:
    def within(low: int, high: int) -> bool:
        return low * 0.8 <= inbox.page(after_cursor=1).next_poll_ms <= high * 1.2

    inbox.publish()
    assert within(1000, 1000)
    inbox.ack(inbox.take_one())
    assert within(1000, 1000)
    pass_time(inbox.database, 15)
    assert within(10_000, 10_000)
    pass_time(inbox.database, 85)
    assert within(50_000, 51_000)
    pass_time(inbox.database, 10_000)
    assert within(300_000, 300_000)

    def stream(session: Session) -> None:
        here, now = new_id(), database_now(session)
        session.execute(insert(Node), {"node_id": here, "seen_at": now})
        row = {"stream_id": new_id(), "recipient_id": inbox.id, "node_id": here, "opened_at": now}
        session.execute(insert(OpenStream), row)

    inbox.publish()
    assert within(1000, 1000)
    inbox.run(stream)
    assert within(1000, 1000)  # The stream may be another worker's, or end at a proxy.


def test_poll_interval_is_one_second_after_delivering_an_old_event(inbox: AgentInbox) -> None:
    inbox.publish()
    pass_time(inbox.database, 83)
    assert 800 <= inbox.claim().next_poll_ms <= 1200
    assert 800 <= inbox.page().next_poll_ms <= 1200


def test_poll_interval_grows_from_the_last_delivery_and_not_from_its_publication(
    inbox: AgentInbox,
) -> None:
    inbox.publish()
    pass_time(inbox.database, 10_000)
    event = inbox.take_one(lease_seconds=1000)
    assert inbox.claim().next_poll_ms < 100_000
    pass_time(inbox.database, 700)
    inbox.ack(event)
    assert inbox.claim().next_poll_ms < 100_000
    pass_time(inbox.database, 700)
    assert inbox.claim().next_poll_ms >= 240_000


@pytest.mark.parametrize("timer", ["retry", "lease", "scheduled"])
def test_poll_interval_ends_at_the_next_timer(inbox: AgentInbox, timer: str) -> None:
    inbox.publish()
    pass_time(inbox.database, 10_000)
    event = inbox.take_one(lease_seconds=1000 if timer == "lease" else 5000)
    if timer == "retry":
        inbox.fail(event, delay=1000)
    elif timer == "scheduled":
        inbox.publish(delay_seconds=1000)
    pass_time(inbox.database, 800)
    assert 1200 < inbox.claim().next_poll_ms <= 200_000
    assert 1200 < inbox.page(after_cursor=1).next_poll_ms <= 200_000
