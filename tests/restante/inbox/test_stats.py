from __future__ import annotations

from typing import Any

from restante.inbox import stats as stats_module
from restante.inbox.leasing.commit import commit_through
from restante.inbox.stats import load_stats
from testkit.factories import Mailbox, pass_time


def get_stats(mail: Mailbox) -> dict[str, Any]:
    return mail.run(lambda session: load_stats(session, mail.agent))


def test_empty_inbox_has_zero_counts(mail: Mailbox) -> None:
    row = mail.inbox_row()
    assert get_stats(mail) == {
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
    mail: Mailbox, gallery: dict[str, bytes]
) -> None:
    stats = get_stats(mail)
    assert {name: stats[name] for name in list(stats)[:5]} == {
        "pending": 3,
        "claimable": 1,
        "scheduled": 1,
        "claimed": 2,
        "quarantined": 1,
    }
    assert (stats["head"], stats["oldest_cursor"]) == (10, 1)
    narrow = get_stats(mail.only("p"))
    assert [narrow[name] for name in list(narrow)[:5]] == [0] * 5
    assert narrow["head"] == 10


def test_stats_report_the_oldest_pending_age(mail: Mailbox) -> None:
    mail.publish(priority=3)
    mail.publish(priority=-3)
    pass_time(mail.database, 100)
    mail.publish(priority=5)
    assert 100 <= get_stats(mail)["oldest_pending_age_seconds"] < 130
    mail.ack(mail.take(limit=2)[1])
    assert 100 <= get_stats(mail)["oldest_pending_age_seconds"] < 130
    mail.ack(mail.take_one())
    assert get_stats(mail)["oldest_pending_age_seconds"] is None


def test_last_claim_changes_only_when_the_agent_takes_an_event(mail: Mailbox) -> None:
    def get_last_claim(box: Mailbox = mail) -> str | None:
        return box.run(lambda s: load_stats(s, box.agent, last_claim=True))["last_claimed_at"]

    mail.publish()
    assert get_last_claim() is None
    event = mail.take_one()
    claimed_at = get_last_claim()
    mail.ack(event)
    mail.publish()
    assert get_last_claim() == claimed_at is not None
    assert get_last_claim(mail.only("q")) is None
    pass_time(mail.database, 1)
    mail.run(lambda s: commit_through(s, mail.agent, 2, None))
    assert get_last_claim() not in (None, claimed_at)


def test_counts_are_capped_and_flagged(mail: Mailbox, monkeypatch) -> None:
    monkeypatch.setattr(stats_module, "COUNT_CAP", 10)
    mail.publish_many(mail.publication() for _ in range(10))
    assert (get_stats(mail)["pending"], get_stats(mail).get("capped")) == (10, None)
    mail.publish()
    assert (get_stats(mail)["pending"], get_stats(mail)["capped"]) == (10, True)
