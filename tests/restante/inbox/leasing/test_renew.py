from __future__ import annotations

from datetime import timedelta

import pytest
from sqlalchemy import select

from restante.errors import StaleClaim
from restante.lifecycle import State
from restante.storage.tables.inbox import event_content
from testkit.factories import Mailbox, pass_time, set_rules
from tests.restante.snapshot import only_changing, unchanged


def test_renew_changes_only_the_lease_expiry(mail: Mailbox, gallery: dict[str, bytes]) -> None:
    mail.publish()
    event = mail.take_one("p", lease_seconds=10)
    before = mail.row(event.id)
    pass_time(mail.database, 5)
    with only_changing(mail.database, event.id):
        result = mail.renew(event, lease_seconds=100)
    assert 99_000 <= result["lease_remaining_ms"] <= 100_000
    assert (result["cancel_requested"], result["deadline_passed"]) == (False, False)
    row = mail.row(event.id)
    assert row.claim_expires_at == row.due_at > before.claim_expires_at
    assert result["claim_expires_at"] == row.claim_expires_at.isoformat("T", "microseconds") + "Z"
    moved = {"claim_expires_at", "due_at"}
    same = set(row._mapping) - moved
    assert [row._mapping[c] for c in same] == [before._mapping[c] for c in same]
    pass_time(mail.database, 50)
    assert mail.take("p") == []
    assert mail.ack(event)["status"] == "completed"


def test_renew_can_shorten_a_lease(mail: Mailbox) -> None:
    mail.publish(backoff=(0.0, 0.0))
    event = mail.take_one(lease_seconds=1000)
    mail.renew(event, lease_seconds=1)
    pass_time(mail.database, 1)
    assert mail.take_one().id == event.id


def test_renew_defaults_to_the_configured_lease(mail: Mailbox) -> None:
    set_rules(mail.database, lease_seconds=77)
    mail.publish()
    event = mail.take_one(lease_seconds=1000)
    assert 76_000 <= mail.renew(event)["lease_remaining_ms"] <= 77_000


def test_renewals_cannot_extend_a_claim_beyond_one_day(mail: Mailbox) -> None:
    mail.publish()
    event = mail.take_one(lease_seconds=43_200)
    claimed_at = mail.row(event.id).claimed_at
    pass_time(mail.database, 43_000)
    mail.renew(event, lease_seconds=43_200)
    pass_time(mail.database, 43_000)
    result = mail.renew(event, lease_seconds=43_200)
    assert mail.row(event.id).claim_expires_at == claimed_at + timedelta(days=1)
    assert 390_000 <= result["lease_remaining_ms"] <= 400_000
    pass_time(mail.database, 401)
    with unchanged(mail.database), pytest.raises(StaleClaim):
        mail.renew(event, lease_seconds=60)


def test_renew_keeps_the_latest_progress(mail: Mailbox) -> None:
    mail.publish()
    event = mail.take_one()
    mail.renew(event, progress=b'{"done":1}')
    mail.renew(event, progress=b'{"done":2}')
    mail.renew(event)
    query = select(event_content.c.progress)
    assert mail.run(lambda s: s.execute(query).scalar()) == b'{"done":2}'


def test_renew_reports_cancel_request_and_passed_deadline(mail: Mailbox) -> None:
    mail.publish(expires_in_seconds=30)
    event = mail.take_one()
    mail.cancel(event.id)
    assert mail.renew(event)["cancel_requested"] is True
    pass_time(mail.database, 31)
    result = mail.renew(event)
    assert (result["deadline_passed"], result["cancel_requested"]) == (True, True)
    assert mail.state(event.id) is State.CLAIMED


def test_renew_after_lease_expiry_is_stale(mail: Mailbox) -> None:
    mail.publish(backoff=(0.0, 0.0))
    late = mail.take_one(lease_seconds=5)
    pass_time(mail.database, 5)
    with unchanged(mail.database), pytest.raises(StaleClaim) as stale:
        mail.renew(late)
    assert stale.value.members == {"reason": "lease_expired", "current_generation": 1}
    mail.take_one()
    with unchanged(mail.database), pytest.raises(StaleClaim) as stale:
        mail.renew(late, progress=b"{}")
    assert stale.value.members == {"reason": "reclaimed", "current_generation": 2}


def test_progress_survives_redrive_completion_and_archiving(mail: Mailbox) -> None:
    mail.publish()
    event = mail.take_one()
    mail.renew(event, progress=b'{"done":2}')
    mail.reject(event)
    mail.redrive(event.id)
    again = mail.take_one()
    assert again.told["progress"] == {"done": 2}
    mail.ack(again)
    assert mail.read(event.id)["progress"] == {"done": 2}
    pass_time(mail.database, days=31)
    assert mail.retain() == 1
    assert mail.read(event.id)["progress"] == {"done": 2}
