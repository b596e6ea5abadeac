from __future__ import annotations

from dataclasses import replace

import pytest
from sqlalchemy import select

from restante.errors import NotFound, PayloadTooLarge, StaleClaim
from restante.inbox.kept_payloads import load_kept_payload
from restante.inbox.leasing.commit import commit_through
from restante.inbox.leasing.settle import Ack, Release, settle_many
from restante.lifecycle import State
from restante.storage.clock import database_now
from restante.storage.ids import Prefix, encode_id, new_id
from restante.storage.tables.inbox import event_content
from restante.storage.tables.quarantine import event_failure, event_history
from testkit.factories import PAYLOAD, Event, Mailbox, Tenant, pass_time, set_rules
from tests.restante.snapshot import only_changing, unchanged


def test_ack_completes_the_event(mail: Mailbox, gallery: dict[str, bytes]) -> None:
    mail.publish()
    event = mail.take_one("p")
    before = mail.run(database_now)
    with only_changing(mail.database, event.id):
        result = mail.ack(event, b'{"r": 1}')
    row = mail.row(event.id)
    assert (row.state, row.claim_expires_at, row.consumer, row.due_at) == (6, None, None, None)
    assert row.claim_generation == 1
    assert row.finished_at >= before
    assert result == {
        "event_id": encode_id(Prefix.EVENT, event.id),
        "status": "completed",
        "completed_at": row.finished_at.isoformat(timespec="microseconds") + "Z",
    }
    read = mail.read(event.id)
    assert (read["status"], read["payload"], read["result"]) == ("completed", None, {"r": 1})


def test_ack_drops_the_payload_and_writes_no_history(mail: Mailbox) -> None:
    mail.publish()
    mail.publish()
    one, two = mail.take()
    mail.ack(one)
    mail.ack(two, b"{}")
    query = select(event_content.c.payload, event_content.c.result)
    rows = mail.run(lambda s: s.execute(query).all())
    assert sorted(rows, key=lambda row: row.result or b"") == [(None, None), (None, b"{}")]
    for table in (event_history, event_failure):
        assert mail.run(lambda s, t=table: s.execute(select(t)).all()) == []


def test_repeated_ack_returns_the_first_result(mail: Mailbox) -> None:
    mail.publish()
    event = mail.take_one()
    first = mail.ack(event, b'{"r":1}')
    pass_time(mail.database, 100)
    with unchanged(mail.database):
        assert mail.ack(event, b'{"another":2}') == first
    pass_time(mail.database, days=31)
    assert mail.retain() == 1
    assert mail.row(event.id) is None
    with unchanged(mail.database):
        assert mail.ack(event) == first
    assert mail.read(event.id)["result"] == {"r": 1}


def stale_ack(mail: Mailbox, event: Event, generation: int | None = None) -> tuple[str, int]:
    """Assert that an ack is stale and changes nothing; return its reason and generation."""
    order = Ack(event.id, event.generation if generation is None else generation)
    with unchanged(mail.database), pytest.raises(StaleClaim) as stale:
        mail.order(order)
    return stale.value.members["reason"], stale.value.members["current_generation"]


def test_stale_ack_reports_reason_and_current_generation(mail: Mailbox) -> None:
    mail.publish(backoff=(0.0, 0.0), max_attempts=3)
    first = mail.take_one(lease_seconds=10)
    assert stale_ack(mail, first, 2) == ("never_claimed", 1)
    assert stale_ack(mail, first, 0) == ("never_claimed", 1)
    pass_time(mail.database, 10)
    assert stale_ack(mail, first) == ("lease_expired", 1)
    mail.run_due()
    assert mail.state(first.id) is State.CLAIMABLE
    assert stale_ack(mail, first) == ("lease_expired", 1)
    second = mail.take_one()
    assert stale_ack(mail, first) == ("reclaimed", 2)
    mail.release(second)
    assert stale_ack(mail, first) == ("reclaimed", 2)
    assert stale_ack(mail, second) == ("released", 2)
    third = mail.take_one()
    mail.fail(third)
    assert stale_ack(mail, third) == ("released", 3)
    fourth = mail.take_one()
    mail.reject(fourth)
    assert stale_ack(mail, fourth) == stale_ack(mail, first) == ("quarantined", 4)
    mail.redrive(fourth.id)
    assert stale_ack(mail, fourth) == ("released", 4)
    fifth = mail.take_one()
    mail.ack(fifth)
    assert stale_ack(mail, fourth) == ("completed", 5)


def test_redrive_keeps_lease_expired_as_the_stale_reason(mail: Mailbox) -> None:
    mail.publish(max_attempts=1)
    event = mail.take_one(lease_seconds=5)
    pass_time(mail.database, 6)
    mail.run_due()
    assert mail.state(event.id) is State.QUARANTINED
    mail.redrive(event.id)
    assert stale_ack(mail, event) == ("lease_expired", 1)


def test_ack_of_finished_or_scheduled_event_reports_its_state(mail: Mailbox) -> None:
    cancelled = mail.publish().event_id
    mail.cancel(cancelled)
    expired = mail.publish(expires_in_seconds=1).event_id
    pass_time(mail.database, 2)
    mail.run_due()
    scheduled = mail.publish(delay_seconds=90).event_id
    unscheduled = mail.publish(delay_seconds=90).event_id
    mail.cancel(unscheduled)
    reasons = [
        stale_ack(mail, Event(e, 1, {})) for e in (cancelled, expired, scheduled, unscheduled)
    ]
    assert [r for r, _ in reasons] == ["cancelled", "expired", "never_claimed", "cancelled"]
    pass_time(mail.database, days=31)
    mail.retain()
    assert stale_ack(mail, Event(cancelled, 1, {})) == ("cancelled", 0)
    assert stale_ack(mail, Event(expired, 1, {})) == ("expired", 0)


def test_holder_can_ack_after_the_event_expires(mail: Mailbox) -> None:
    mail.publish(expires_in_seconds=5)
    event = mail.take_one(lease_seconds=60)
    pass_time(mail.database, 30)
    assert mail.ack(event)["status"] == "completed"


def test_ack_wins_over_a_requested_cancel(mail: Mailbox) -> None:
    mail.publish()
    event = mail.take_one()
    assert mail.cancel(event.id) == "cancel_requested"
    result = mail.ack(event)
    assert (result["status"], result["cancel_requested"]) == ("completed", True)
    assert mail.ack(event) == result


def test_ack_after_cursor_commit_is_stale(mail: Mailbox) -> None:
    event = mail.publish().event_id
    mail.run(lambda s: commit_through(s, mail.agent, 1, None))
    for generation in (0, 1):
        assert stale_ack(mail, Event(event, generation, {})) == ("completed", 0)


def test_ack_of_an_inaccessible_event_raises_not_found(mail: Mailbox, tenant: Tenant) -> None:
    """Other agents' events, unknown IDs and projects outside the token look the same."""
    other = tenant.agent()
    other.publish()
    theirs = other.take_one()
    mail.publish(project="q")
    mine = mail.take_one()
    theirs_scheduled = other.publish(delay_seconds=6_000_000).event_id
    mine_scheduled = mail.publish(project="q", delay_seconds=6_000_000).event_id
    nowhere = Event(new_id(), 1, {})
    for holder, event in (
        (mail, theirs),
        (mail, nowhere),
        (mail, Event(theirs_scheduled, 1, {})),
        (mail.only("p"), mine),
        (mail.only("p"), Event(mine_scheduled, 1, {})),
    ):
        with unchanged(mail.database), pytest.raises(NotFound):
            holder.ack(event)
    mail.ack(mine)
    other.ack(theirs)
    pass_time(mail.database, days=31)
    assert mail.retain() == other.retain() == 1
    for holder, event in ((mail.only("p"), mine), (mail, theirs)):
        with pytest.raises(NotFound):
            holder.ack(event)
    assert mail.ack(mine)["status"] == "completed"


def test_only_an_ack_is_replayed_and_only_on_request(mail: Mailbox) -> None:
    mail.publish()
    mail.ack(event := mail.take_one())
    repeated = mail.run(lambda s: settle_many(s, mail.agent, [Ack(event.id, 1)], replay_acks=False))
    assert [type(o) for o in (*repeated, *mail.settle(Release(event.id, 1)))] == [StaleClaim] * 2


def test_batch_keeps_only_the_payloads_of_accepted_acks(mail: Mailbox) -> None:
    mail.tenant.projects["p"] = replace(mail.tenant.projects["p"], keep_payload_seconds=60)
    inbox = mail.tenant.agent()
    ids = [inbox.publish().event_id for _ in range(3)]
    inbox.take()
    set_rules(inbox.database, max_payload_bytes=3)
    outcomes = inbox.settle(Ack(ids[0], 1), Ack(ids[1], 1, b"1234"), Release(ids[2], 1))
    assert isinstance(outcomes[1], PayloadTooLarge)
    assert inbox.run(lambda s: [load_kept_payload(s, id_) for id_ in ids]) == [PAYLOAD, None, None]
