from __future__ import annotations

from typing import Any

from restante.inbox.leasing.cursor_commit import commit_through
from restante.inbox.reading import event_counts as stats_module
from restante.inbox.reading.event_counts import load_stats
from tests.support.factories import AgentInbox, pass_time


def get_stats(inbox: AgentInbox) -> dict[str, Any]:
    return inbox.run(lambda session: load_stats(session, inbox.agent))


def test_empty_inbox_has_zero_counts(inbox: AgentInbox) -> None:
    row = inbox.inbox_row()
    assert get_stats(inbox) == {
        "pending": 0,
        "claimable": 0,
        "scheduled": 0,
        "claimed": 0,
        "quarantined": 0,
        "oldest_pending_age_seconds": None,
        "head": 0,
        "oldest_cursor": 0,
        "epoch": row.epoch.hex(),
        "streams": 0,
        "last_seen_at": None,
    }


def test_stats_count_every_state_in_the_token_projects(
    inbox: AgentInbox, events_by_state: dict[str, bytes]
) -> None:
    stats = get_stats(inbox)
    assert {name: stats[name] for name in list(stats)[:5]} == {
        "pending": 3,
        "claimable": 1,
        "scheduled": 1,
        "claimed": 2,
        "quarantined": 1,
    }
    assert (stats["head"], stats["oldest_cursor"]) == (10, 1)
    narrow = get_stats(inbox.only("p"))
    assert [narrow[name] for name in list(narrow)[:5]] == [0] * 5
    assert narrow["head"] == 10


def test_stats_report_the_oldest_pending_age(inbox: AgentInbox) -> None:
    inbox.publish(priority=3)
    inbox.publish(priority=-3)
    pass_time(inbox.database, 100)
    inbox.publish(priority=5)
    assert 100 <= get_stats(inbox)["oldest_pending_age_seconds"] < 130
    inbox.ack(inbox.take(limit=2)[1])
    assert 100 <= get_stats(inbox)["oldest_pending_age_seconds"] < 130
    inbox.ack(inbox.take_one())
    assert get_stats(inbox)["oldest_pending_age_seconds"] is None


def test_last_claim_changes_only_when_the_agent_takes_an_event(inbox: AgentInbox) -> None:
    def get_last_claim(box: AgentInbox = inbox) -> str | None:
        return box.run(lambda s: load_stats(s, box.agent, last_claim=True))["last_claimed_at"]

    inbox.publish()
    assert get_last_claim() is None
    event = inbox.take_one()
    claimed_at = get_last_claim()
    inbox.ack(event)
    inbox.publish()
    assert get_last_claim() == claimed_at is not None
    assert get_last_claim(inbox.only("q")) is None
    pass_time(inbox.database, 1)
    inbox.run(lambda s: commit_through(s, inbox.agent, 2, None))
    assert get_last_claim() not in (None, claimed_at)


def test_counts_are_capped_and_flagged(inbox: AgentInbox, monkeypatch) -> None:
    monkeypatch.setattr(stats_module, "COUNT_CAP", 10)
    inbox.publish_many(inbox.publication() for _ in range(10))
    assert (get_stats(inbox)["pending"], get_stats(inbox).get("capped")) == (10, None)
    inbox.publish()
    assert (get_stats(inbox)["pending"], get_stats(inbox)["capped"]) == (10, True)
