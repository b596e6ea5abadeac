from __future__ import annotations

from datetime import timedelta

import pytest
from sqlalchemy import select

from restante.errors import StaleClaim
from restante.lifecycle import State
from restante.models.inbox import EventContent
from tests.restante.snapshot import only_changing, unchanged
from tests.support.factories import AgentInbox, pass_time, set_rules

pytestmark = [pytest.mark.quick, pytest.mark.usefixtures("stopped_clock")]


def test_renew_changes_only_the_lease_expiry(
    inbox: AgentInbox, events_by_state: dict[str, bytes]
) -> None:
    inbox.publish()
    event = inbox.take_one("p", lease_seconds=10)
    before = inbox.row(event.id)
    pass_time(inbox.database, 5)
    with only_changing(inbox.database, event.id):
        result = inbox.renew(event, lease_seconds=100)
    assert 99_000 <= result["lease_remaining_ms"] <= 100_000
    assert (result["cancel_requested"], result["deadline_passed"]) == (False, False)
    row = inbox.row(event.id)
    assert row.claim_expires_at == row.due_at > before.claim_expires_at
    assert result["claim_expires_at"] == row.claim_expires_at.isoformat("T", "microseconds") + "Z"
    moved = {"claim_expires_at", "due_at"}
    same = set(row._mapping) - moved
    assert [row._mapping[c] for c in same] == [before._mapping[c] for c in same]
    pass_time(inbox.database, 50)
    assert inbox.take("p") == []
    assert inbox.ack(event)["status"] == "completed"


def test_renew_can_shorten_a_lease(inbox: AgentInbox) -> None:
    inbox.publish(backoff=(0.0, 0.0))
    event = inbox.take_one(lease_seconds=1000)
    inbox.renew(event, lease_seconds=1)
    pass_time(inbox.database, 1)
    assert inbox.take_one().id == event.id


def test_renew_defaults_to_the_configured_lease(inbox: AgentInbox) -> None:
    set_rules(inbox.database, lease_seconds=77)
    inbox.publish()
    event = inbox.take_one(lease_seconds=1000)
    assert 76_000 <= inbox.renew(event)["lease_remaining_ms"] <= 77_000


def test_renewals_cannot_extend_a_claim_beyond_one_day(inbox: AgentInbox) -> None:
    inbox.publish()
    event = inbox.take_one(lease_seconds=43_200)
    claimed_at = inbox.row(event.id).claimed_at
    pass_time(inbox.database, 43_000)
    inbox.renew(event, lease_seconds=43_200)
    pass_time(inbox.database, 43_000)
    result = inbox.renew(event, lease_seconds=43_200)
    assert inbox.row(event.id).claim_expires_at == claimed_at + timedelta(days=1)
    assert 390_000 <= result["lease_remaining_ms"] <= 400_000
    pass_time(inbox.database, 401)
    with unchanged(inbox.database), pytest.raises(StaleClaim):
        inbox.renew(event, lease_seconds=60)


def test_renew_keeps_the_latest_progress(inbox: AgentInbox) -> None:
    inbox.publish()
    event = inbox.take_one()
    inbox.renew(event, progress=b'{"done":1}')
    inbox.renew(event, progress=b'{"done":2}')
    inbox.renew(event)
    query = select(EventContent.progress)
    assert inbox.run(lambda s: s.execute(query).scalar()) == b'{"done":2}'


def test_renew_reports_cancel_request_and_passed_deadline(inbox: AgentInbox) -> None:
    inbox.publish(expires_in_seconds=30)
    event = inbox.take_one()
    inbox.cancel(event.id)
    assert inbox.renew(event)["cancel_requested"] is True
    pass_time(inbox.database, 31)
    result = inbox.renew(event)
    assert (result["deadline_passed"], result["cancel_requested"]) == (True, True)
    assert inbox.state(event.id) is State.CLAIMED


def test_renew_after_lease_expiry_is_stale(inbox: AgentInbox) -> None:
    inbox.publish(backoff=(0.0, 0.0))
    late = inbox.take_one(lease_seconds=5)
    pass_time(inbox.database, 5)
    with unchanged(inbox.database), pytest.raises(StaleClaim) as stale:
        inbox.renew(late)
    assert stale.value.members == {"reason": "lease_expired", "current_generation": 1}
    inbox.take_one()
    with unchanged(inbox.database), pytest.raises(StaleClaim) as stale:
        inbox.renew(late, progress=b"{}")
    assert stale.value.members == {"reason": "reclaimed", "current_generation": 2}


def test_progress_survives_redrive_completion_and_archiving(inbox: AgentInbox) -> None:
    inbox.publish()
    event = inbox.take_one()
    inbox.renew(event, progress=b'{"done":2}')
    inbox.reject(event)
    inbox.redrive(event.id)
    again = inbox.take_one()
    assert again.json["progress"] == {"done": 2}
    inbox.ack(again)
    assert inbox.read(event.id)["progress"] == {"done": 2}
    pass_time(inbox.database, days=31)
    assert inbox.retain() == 1
    assert inbox.read(event.id)["progress"] == {"done": 2}
