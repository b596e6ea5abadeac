"""A receipt says `read` only for an event that its agent was shown."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from restante.inbox.read_marks import FLUSH_INTERVAL_SECONDS
from restante.operations.restore import restore_inboxes
from tests.blueprints.console.support.browser import signed_in
from tests.blueprints.support.world import Caller, World, verbs
from tests.support.jobs import make_job


class Receipts:
    """Flushes the application's read marks and reports the receipts of a producer."""

    def __init__(self, world: World, producer: Caller) -> None:
        self.now = 0.0
        self._producer = producer
        world.state.read_marks._clock = lambda: self.now
        self.worker = make_job(
            "read_marks", world.state.database, read_marks=world.state.read_marks
        )

    def read_at(self, events: list[str]) -> list[str | None]:
        self.now += FLUSH_INTERVAL_SECONDS
        self.worker.run_once()
        return [self._producer.get(f"events/{event}").json["read_at"] for event in events]

    def read(self, events: list[str]) -> list[bool]:
        return [at is not None for at in self.read_at(events)]


@pytest.fixture
def reader(world: World) -> Caller:
    return world.agent("acme", "reader", [*verbs("main"), *verbs("other")])


@pytest.fixture
def receipts(world: World, ci: Caller) -> Receipts:
    return Receipts(world, ci)


@pytest.fixture
def events(ci: Caller, reader: Caller) -> list[str]:
    """Four events, alternating between the projects `other` and `main`."""
    return [ci.publish(reader, project=p)[0]["event_id"] for p in ("other", "main") * 2]


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("", [True, True, True, True]),
        ("limit=1", [True, False, False, False]),
        ("projects=main", [False, True, False, True]),
        ("projects=main&limit=1", [False, True, False, False]),
        ("projects=other&after_cursor=4", [True, False, True, False]),
        ("after_cursor=2&limit=1", [True, True, True, False]),
        ("after_cursor=5", [False, False, False, False]),
    ],
)
def test_page_marks_only_what_it_covers(
    reader: Caller, receipts: Receipts, events: list[str], query: str, expected: list[bool]
) -> None:
    reader.get(f"A/inbox?{query}")
    assert receipts.read(events) == expected


def test_token_for_one_project_marks_only_that_project(
    world: World, ci: Caller, reader: Caller, receipts: Receipts, events: list[str]
) -> None:
    world.narrowed(reader, verbs("main")).get("A/inbox")
    assert receipts.read(events) == [False, True, False, True]
    assert [ci.get(f"events/{e}").json["stage"] for e in events[:2]] == ["available", "read"]
    browser = signed_in(world)
    browser.get(f"/inboxes/{reader.id}")
    panel = browser.page.one("section", id="read").text
    assert "main: Read up to #4." in panel
    assert "other" not in panel


def test_open_filter_does_not_mark_the_final_events_that_it_omits(
    ci: Caller, reader: Caller, receipts: Receipts, events: list[str]
) -> None:
    ci.post(f"events/{events[1]}/cancel", {"reason": "obsolete"})
    reader.get("A/inbox?status=open")
    first = receipts.read_at(events)
    assert [at is not None for at in first] == [True, False, True, True]
    ci.post(f"events/{events[3]}/cancel", {"reason": "obsolete"})
    assert receipts.read_at(events) == first
    reader.get("A/inbox")
    second = receipts.read_at(events)
    assert second[1] is not None
    assert [second[0], *second[2:]] == [first[0], *first[2:]]


def test_response_without_a_body_marks_only_the_cursor(
    reader: Caller, receipts: Receipts, events: list[str]
) -> None:
    tag = reader.call("HEAD", "A/inbox?after_cursor=1").headers["ETag"]
    for known in (tag, "*"):
        response = reader.get("A/inbox?after_cursor=1", headers={"If-None-Match": known})
        assert response.status_code == 304
    assert receipts.read(events) == [True, False, False, False]


def test_claims_state_and_commit_do_not_mark_other_events(
    ci: Caller, reader: Caller, receipts: Receipts, events: list[str]
) -> None:
    ci.publish(reader, priority=9)
    reader.get("A/state")
    reader.get("A/inbox/stats")
    reader.get("A/subscribe?after_cursor=5").close()
    assert reader.claim(limit=1, after_cursor=5)[0]["priority"] == 9
    reader.post("A/inbox/commit", {"through_cursor": 1})
    assert receipts.read(events) == [False] * 4


def test_page_without_a_cursor_does_not_mark_events_below_the_oldest_cursor(
    world: World, ci: Caller, reader: Caller, receipts: Receipts, events: list[str]
) -> None:
    world.state.database.run(lambda s: restore_inboxes(s, b""))
    newer = ci.publish(reader)[0]["event_id"]
    assert [e["event_id"] for e in reader.get("A/inbox").json["events"]] == [newer]
    assert receipts.read([*events, newer]) == [False] * 4 + [True]


def test_read_at_does_not_move(reader: Caller, receipts: Receipts, events: list[str]) -> None:
    reader.get("A/inbox?limit=1")
    first = receipts.read_at(events)[0]
    reader.get("A/inbox")
    later = receipts.read_at(events)
    assert first == later[0] != later[1]
    reader.get("A/inbox?after_cursor=4")
    assert receipts.read_at(events) == later


def test_throttled_reads_are_written_later_and_at_shutdown(
    ci: Caller, reader: Caller, receipts: Receipts, events: list[str]
) -> None:
    reader.get("A/inbox?limit=1")
    assert receipts.worker.run_once()["inboxes"] == 1
    reader.get("A/inbox?projects=main")
    assert receipts.worker.run_once()["inboxes"] == 0
    assert receipts.read(events) == [True, True, False, True]
    reader.get("A/inbox")
    receipts.worker.finish()
    assert ci.get(f"events/{events[2]}").json["stage"] == "read"


@pytest.mark.usefixtures("events")
def test_empty_poll_writes_nothing(
    reader: Caller, receipts: Receipts, record_statements: Callable[[], Any]
) -> None:
    reader.get("A/inbox")
    receipts.read([])
    with record_statements() as statements:
        reader.get("A/inbox?after_cursor=4")
        receipts.read([])
    assert [s for s in statements if not s.startswith("SELECT")] == []
