"""Test which quarantined events a triage job selects."""

from __future__ import annotations

import pytest
from sqlalchemy import update

from restante.errors import ValidationFailed
from restante.inbox import failures
from restante.lifecycle import State
from restante.quarantine import jobs, selection
from restante.quarantine.causes import list_groups
from restante.quarantine.jobs import JobState, TriageAction
from restante.quarantine.redrive import DEDUP_HORIZON
from restante.quarantine.selection import FailureFilter
from restante.storage.ids import new_id
from restante.storage.tables.accounts import principal
from restante.storage.tables.inbox import inbox
from testkit.factories import Mailbox, pass_time
from tests.restante.quarantine.factories import (
    EVERYTHING,
    admin_of,
    order,
    poison,
    read,
    start,
    work_off,
)


def test_out_of_order_events_need_force(mail: Mailbox) -> None:
    ids = [mail.publish(ordering_key="k").event_id for _ in range(3)]
    mail.reject(mail.take_one())
    mail.ack(mail.take_one())
    mail.reject(mail.take_one())
    result = mail.run(lambda s: jobs.preview_job(s, admin_of(mail.tenant), order(EVERYTHING)))
    assert (result.matched, result.later_settled, result.total) == (2, 1, 1)
    start(mail, order(EVERYTHING))
    work_off(mail)
    assert [mail.state(e) for e in ids] == [
        State.QUARANTINED,
        State.COMPLETED,
        State.CLAIMABLE,
    ]
    start(mail, order(EVERYTHING, force=True))
    work_off(mail)
    assert mail.state(ids[0]) is State.WAITING


def test_events_beyond_dedup_horizon_need_force(mail: Mailbox) -> None:
    ids = poison(mail, 1)
    head = DEDUP_HORIZON + 1
    for more, forgotten in ((0, 0), (1, 1)):
        moved = inbox.update().where(inbox.c.recipient_id == mail.id).values(head=head + more)
        mail.run(lambda s, moved=moved: s.execute(moved))
        result = mail.run(lambda s: jobs.preview_job(s, admin_of(mail.tenant), order(EVERYTHING)))
        assert (result.beyond_dedup_horizon, result.total) == (forgotten, 1 - forgotten)
    job_id = start(mail, order(EVERYTHING))
    assert read(mail, job_id).state is JobState.COMPLETED
    assert mail.state(ids[0]) is State.QUARANTINED
    start(mail, order(EVERYTHING, force=True))
    work_off(mail)
    assert mail.state(ids[0]) is State.CLAIMABLE


def test_a_discard_job_needs_no_force(mail: Mailbox) -> None:
    ids = [mail.publish(ordering_key="k").event_id for _ in range(2)]
    mail.reject(mail.take_one())
    mail.ack(mail.take_one())
    start(mail, order(EVERYTHING, TriageAction.DISCARD))
    work_off(mail)
    assert [mail.state(e) for e in ids] == [State.CANCELLED, State.COMPLETED]


def test_superseded_events_are_excluded_from_redrive(mail: Mailbox) -> None:
    gone, other = poison(mail, 2)
    mail.run(lambda s: failures.mark_superseded(s, gone, new_id()))
    for action, meant in ((TriageAction.REDRIVE, 1), (TriageAction.DISCARD, 2)):
        asked = order(EVERYTHING, action, force=True)
        result = mail.run(lambda s, asked=asked: jobs.preview_job(s, admin_of(mail.tenant), asked))
        assert (result.matched, result.total) == (meant, meant)
    with pytest.raises(ValidationFailed) as refused:
        start(mail, order([other, gone]))
    (fault,) = refused.value.members["errors"]
    assert fault["pointer"] == "/event_ids/1"
    assert "superseded_by" in fault["detail"]
    start(mail, order([gone], TriageAction.DISCARD))
    work_off(mail)
    assert mail.state(gone) is State.CANCELLED


def remove(mail: Mailbox) -> None:
    gone = update(principal).where(principal.c.principal_id == mail.id).values(status="removed")
    mail.run(lambda s: s.execute(gone))


def test_events_of_removed_agent_are_not_redriven(mail: Mailbox) -> None:
    """They are counted separately and can still be discarded."""
    gone = mail.tenant.agent()
    (left,) = poison(gone, 1)
    late = [gone.publish(ordering_key="k").event_id for _ in range(2)]
    gone.reject(gone.take_one())
    gone.ack(gone.take_one())
    poison(mail, 2)
    remove(gone)
    for more in ({}, {"force": True}, {"merge_patch": b'{"n":1}'}):
        action = TriageAction.PATCH if "merge_patch" in more else TriageAction.REDRIVE
        asked = order(EVERYTHING, action, **more)
        result = mail.run(lambda s, asked=asked: jobs.preview_job(s, admin_of(mail.tenant), asked))
        assert (result.matched, result.removed, result.total, result.later_settled) == (4, 2, 2, 0)
        assert [many for _, many in result.inboxes] == [2]
    start(mail, order(EVERYTHING, force=True))
    work_off(mail)
    assert [mail.state(event_id) for event_id in (left, late[0])] == [State.QUARANTINED] * 2
    with pytest.raises(ValidationFailed) as refused:
        start(mail, order([left], TriageAction.AMEND, amended_payload=b"{}"))
    assert "Discard the event" in refused.value.members["errors"][0]["detail"]
    discard = order(EVERYTHING, TriageAction.DISCARD)
    result = mail.run(lambda s: jobs.preview_job(s, admin_of(mail.tenant), discard))
    assert (result.matched, result.removed, result.total) == (2, None, 2)
    start(mail, discard)
    work_off(mail)
    assert mail.state(left) is State.CANCELLED


@pytest.mark.parametrize("action", [TriageAction.REDRIVE, TriageAction.PATCH])
def test_event_is_skipped_if_agent_is_removed_during_job(
    mail: Mailbox, action: TriageAction
) -> None:
    (event_id,) = poison(mail, 1)
    patch = b'{"n":1}' if action is TriageAction.PATCH else None
    job_id = start(mail, order(EVERYTHING, action, force=True, merge_patch=patch))
    remove(mail)
    work_off(mail)
    result = read(mail, job_id)
    assert (result.done, result.skipped, mail.state(event_id)) == (0, 1, State.QUARANTINED)


def test_each_filter_field_narrows_the_selection(mail: Mailbox) -> None:
    first = poison(mail, 1, message="one")
    pass_time(mail.database, 60)
    poison(mail, 1, message="two", project="q")
    other = mail.tenant.agent()
    poison(other, 1, message="three")
    admin = admin_of(mail.tenant)

    def found(**members) -> int:
        wanted = order(FailureFilter(**members))
        return mail.run(lambda s: jobs.preview_job(s, admin, wanted)).matched

    groups = {g.message: g for g in mail.run(lambda s: list_groups(s, admin, EVERYTHING))}
    assert found() == 3
    assert found(failure_signature=groups["one"].failure_signature) == 1
    assert found(recipient_id=other.id) == 1
    assert found(project_id=mail.tenant.projects["q"].id) == 1
    assert found(code="nobody's") == 0
    assert found(quarantine_reason="attempts_exhausted") == 3
    assert found(quarantine_reason="rejected") == 0
    assert found(until=groups["two"].first_at) == 1
    assert found(since=groups["two"].first_at) == 2
    assert groups["one"].sample_id == first[0]


def test_selection_is_capped_and_reports_it(mail: Mailbox, monkeypatch) -> None:
    ids = poison(mail, 3)
    monkeypatch.setattr(selection, "MAX_JOB_EVENTS", 2)
    result = mail.run(lambda s: jobs.preview_job(s, admin_of(mail.tenant), order(EVERYTHING)))
    assert (result.matched, result.capped) == (2, True)
    start(mail, order(EVERYTHING))
    work_off(mail)
    assert [mail.state(e) for e in ids] == [
        State.CLAIMABLE,
        State.CLAIMABLE,
        State.QUARANTINED,
    ]


@pytest.mark.parametrize("name", ["quarantine_reason", "failure_signature"])
def test_non_ascii_filter_matches_nothing(mail: Mailbox, name: str) -> None:
    """MariaDB and MySQL refuse to compare ASCII columns with non-ASCII text."""
    poison(mail, 1)
    request = order(FailureFilter(**{name: "\xa0"}))
    assert mail.run(lambda s: jobs.preview_job(s, admin_of(mail.tenant), request)).total == 0
