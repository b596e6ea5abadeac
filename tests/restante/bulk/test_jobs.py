"""Test bulk bulk jobs and quarantine listings."""

from __future__ import annotations

from dataclasses import replace

import orjson
import pytest

from restante.audit.listing import list_entries
from restante.bulk import jobs
from restante.bulk.runner import JOB_BATCH_SIZE, lease_job, run_batch
from restante.errors import InsufficientScope, NotFound, ValidationFailed
from restante.ids import Prefix, encode_id, new_id
from restante.lifecycle import State
from restante.models.bulk import BulkAction, JobState
from restante.permissions.scopes import TenantScope
from restante.quarantine.causes import list_groups
from restante.quarantine.listing import list_quarantined
from restante_server.jobs.base import Job
from restante_server.jobs.passes import BATCH_SIZE
from tests.restante.quarantine.factories import (
    EVERYTHING,
    admin_of,
    order,
    poison,
    read,
    start,
    work_off,
)
from tests.restante.snapshot import unchanged
from tests.support.factories import AgentInbox, make_tenant, pass_time
from tests.support.jobs import make_job

pytestmark = pytest.mark.usefixtures("stopped_clock")


def test_a_dry_run_counts_and_changes_nothing(inbox: AgentInbox) -> None:
    poison(inbox, 3)
    with unchanged(inbox.database):
        result = inbox.run(lambda s: jobs.preview_job(s, admin_of(inbox.tenant), order(EVERYTHING)))
    assert (result.matched, result.total, result.later_settled) == (3, 3, 0)


def test_job_redrives_in_order_and_records_actor_and_reason(inbox: AgentInbox) -> None:
    ids = poison(inbox, 3)
    job_id = start(inbox, order(EVERYTHING))
    assert (read(inbox, job_id).state, read(inbox, job_id).total) == (JobState.RUNNING, 3)
    assert work_off(inbox) == 3
    job = read(inbox, job_id)
    assert (job.state, job.done, job.skipped) == (JobState.COMPLETED, 3, 0)
    assert job.finished_at is not None
    assert [inbox.state(e) for e in ids] == [State.CLAIMABLE] * 3
    entry = inbox.read(ids[0])["timeline"][-1]
    assert (entry["kind"], entry["actor"], entry["reason"]) == (
        "redriven",
        inbox.tenant.service.public_id,
        "the disk is larger now",
    )
    page = inbox.run(lambda s: list_entries(s, inbox.tenant.id, limit=10))
    result = page.items[0]
    assert (result.action, result.target) == ("event.redrive", encode_id(Prefix.JOB, job_id))
    assert result.reason == "3 events: the disk is larger now"


def test_job_ignores_events_quarantined_later(inbox: AgentInbox) -> None:
    poison(inbox, 1)
    start(inbox, order(EVERYTHING))
    late = poison(inbox, 1)
    work_off(inbox)
    assert inbox.state(late[0]) is State.QUARANTINED


def test_a_cancelled_job_does_no_more(inbox: AgentInbox) -> None:
    ids = poison(inbox, 2)
    job_id = start(inbox, order(EVERYTHING))
    inbox.run(lambda s: run_batch(s, job_id, limit=1))
    ended = inbox.run(lambda s: jobs.cancel_job(s, admin_of(inbox.tenant), job_id))
    assert (ended.state, ended.done) == (JobState.CANCELLED, 1)
    pass_time(inbox.database, 3600)
    assert work_off(inbox) == 0
    assert inbox.state(ids[1]) is State.QUARANTINED
    again = inbox.run(lambda s: jobs.cancel_job(s, admin_of(inbox.tenant), job_id))
    assert (again.state, again.done, again.finished_at) == (ended.state, 1, ended.finished_at)


def test_another_worker_resumes_job_after_crash(inbox: AgentInbox) -> None:
    ids = poison(inbox, 2)
    start(inbox, order(EVERYTHING))
    job_id = inbox.run(lease_job)
    assert inbox.run(lambda s: run_batch(s, job_id, limit=1)) == 1
    assert inbox.run(lease_job) is None  # another worker holds the lease
    pass_time(inbox.database, 31)
    assert work_off(inbox) == 1
    assert [inbox.state(e) for e in ids] == [State.CLAIMABLE] * 2


def test_job_continues_across_bounded_passes(inbox: AgentInbox) -> None:
    poison(inbox, BATCH_SIZE + 5)
    job_id = start(inbox, order(EVERYTHING))
    assert make_job("bulk_jobs", inbox.database).run_once() == {"events": BATCH_SIZE, "more": 1}
    work_off(inbox)
    assert (read(inbox, job_id).done, read(inbox, job_id).state) == (
        BATCH_SIZE + 5,
        JobState.COMPLETED,
    )


def test_slow_job_lets_a_removal_start_after_one_batch(
    inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("restante_server.jobs.passes.TIME_SLICE_SECONDS", 0)
    monkeypatch.setattr(Job, "is_looping", True)
    poison(inbox, JOB_BATCH_SIZE + 1)
    job_id = start(inbox, order(EVERYTHING))
    removed = inbox.tenant.agent()
    event_id = removed.publish().event_id
    removed.run(removed.removing())
    worker = make_job("bulk_jobs", inbox.database)
    worker.run_once()
    worker.run_once()
    assert (read(inbox, job_id).done, removed.state(event_id)) == (JOB_BATCH_SIZE, State.CANCELLED)


def test_event_that_left_quarantine_is_skipped(inbox: AgentInbox) -> None:
    ids = poison(inbox, 3)
    job_id = start(inbox, order(EVERYTHING))
    inbox.discard(ids[1])
    work_off(inbox)
    job = read(inbox, job_id)
    assert (job.done, job.skipped, job.state) == (2, 1, JobState.COMPLETED)
    assert inbox.state(ids[1]) is State.CANCELLED


def test_archived_event_is_skipped(inbox: AgentInbox) -> None:
    ids = poison(inbox, 2)
    job_id = start(inbox, order(EVERYTHING))
    for event_id in ids:
        inbox.discard(event_id)
    pass_time(inbox.database, days=31)
    assert inbox.retain() == 2
    work_off(inbox)
    job = read(inbox, job_id)
    assert (job.done, job.skipped, job.state) == (0, 2, JobState.COMPLETED)


@pytest.mark.parametrize("action", [BulkAction.REDRIVE, BulkAction.DISCARD])
def test_event_quarantined_again_is_skipped(inbox: AgentInbox, action: BulkAction) -> None:
    first, other = poison(inbox, 2)
    job_id = start(inbox, order(EVERYTHING, action))
    inbox.redrive(first)
    inbox.fail(inbox.take_one())
    work_off(inbox)
    pass_time(inbox.database, 61)
    work_off(inbox)
    job = read(inbox, job_id)
    assert (job.done, job.skipped, job.state) == (1, 1, JobState.COMPLETED)
    assert inbox.state(first) is State.QUARANTINED
    assert inbox.state(other) is not State.QUARANTINED


def test_two_jobs_over_the_same_events_redrive_each_once(inbox: AgentInbox) -> None:
    ids = poison(inbox, 2)
    job_ids = [start(inbox, order(EVERYTHING)) for _ in range(2)]
    inbox.run(lambda s: run_batch(s, job_ids[0], limit=1))
    inbox.run(lambda s: run_batch(s, job_ids[1]))
    for event in inbox.take():
        inbox.fail(event)
    pass_time(inbox.database, 61)
    work_off(inbox)
    result = [read(inbox, job_id) for job_id in job_ids]
    assert {job.state for job in result} == {JobState.COMPLETED}
    assert [sum(job.done for job in result), sum(job.skipped for job in result)] == [2, 2]
    for event_id in ids:
        kinds = [entry["kind"] for entry in inbox.read(event_id)["timeline"]]
        assert kinds.count("redriven") == 1


def test_ids_not_in_quarantine_reject_the_request(inbox: AgentInbox) -> None:
    ids = poison(inbox, 1)
    foreign = poison(make_tenant(inbox.database).agent(), 1)
    plain = inbox.publish().event_id
    wanted = order([ids[0], foreign[0], plain, None, new_id()])
    with unchanged(inbox.database), pytest.raises(ValidationFailed) as refused:
        start(inbox, wanted)
    assert [e["pointer"] for e in refused.value.members["errors"]] == [
        f"/event_ids/{n}" for n in (1, 2, 3, 4)
    ]


def test_job_is_rejected_if_expected_count_differs(inbox: AgentInbox) -> None:
    poison(inbox, 2)
    with unchanged(inbox.database), pytest.raises(jobs.SelectionChanged):
        start(inbox, order(EVERYTHING, expected=3))
    assert read(inbox, start(inbox, order(EVERYTHING, expected=2))).total == 2


def test_other_tenants_jobs_and_events_are_hidden(inbox: AgentInbox) -> None:
    poison(inbox, 1)
    job_id = start(inbox, order(EVERYTHING))
    foreign = admin_of(make_tenant(inbox.database))
    for verb in (jobs.read_job, jobs.cancel_job):
        for named in (job_id, new_id(), None):
            with unchanged(inbox.database), pytest.raises(NotFound):
                inbox.run(lambda s, v=verb, n=named: v(s, foreign, n))
    assert inbox.run(lambda s: jobs.preview_job(s, foreign, order(EVERYTHING))).matched == 0
    assert inbox.run(lambda s: list_groups(s, foreign, EVERYTHING)) == []
    assert inbox.run(lambda s: list_quarantined(s, foreign, EVERYTHING, limit=10)) == ([], None)


def test_each_action_requires_its_permission(inbox: AgentInbox) -> None:
    poison(inbox, 1)
    job_id = start(inbox, order(EVERYTHING))
    reader = replace(admin_of(inbox.tenant), scopes=frozenset({TenantScope.QUARANTINE_READ}))
    nobody = replace(reader, scopes=frozenset({TenantScope.EVENTS_READ}))
    refused = [
        (reader, lambda s, a: jobs.start_job(s, a, order(EVERYTHING))),
        (reader, lambda s, a: jobs.preview_job(s, a, order(EVERYTHING, BulkAction.DISCARD))),
        (reader, lambda s, a: jobs.cancel_job(s, a, job_id)),
        (nobody, lambda s, a: jobs.read_job(s, a, job_id)),
        (nobody, lambda s, a: list_groups(s, a, EVERYTHING)),
        (nobody, lambda s, a: list_quarantined(s, a, EVERYTHING, limit=1)),
    ]
    for who, verb in refused:
        with unchanged(inbox.database), pytest.raises(InsufficientScope):
            inbox.run(lambda s, w=who, v=verb: v(s, w))
    assert inbox.run(lambda s: jobs.read_job(s, reader, job_id)).total == 1


def test_an_amended_event_takes_the_place_of_the_old_one(inbox: AgentInbox) -> None:
    ids = poison(
        inbox, 1, priority=7, correlation_id="c", ordering_key="k", report=frozenset({"cancelled"})
    )
    wanted = order(ids, BulkAction.AMEND, amended_payload=b'{"a": 2}')
    job_id = start(inbox, wanted)
    work_off(inbox)
    assert read(inbox, job_id).done == 1
    assert inbox.state(ids[0]) is State.CANCELLED
    taken = inbox.take_one()
    old = encode_id(Prefix.EVENT, ids[0])
    assert (taken.json["payload"], taken.json["corrects"]) == ({"a": 2}, old)
    assert (taken.json["priority"], taken.json["correlation_id"]) == (7, "c")
    assert (taken.json["ordering_key"], taken.json["ordering_sequence"]) == ("k", 2)
    assert taken.json["sequence_number"] == 2
    assert taken.json["producer"] == {
        "kind": "service",
        "id": inbox.tenant.service.public_id,
        "name": inbox.tenant.service.name,
        "signed": False,
    }
    entry = inbox.read(ids[0])["timeline"][-1]
    assert entry["reason"] == f"corrected by {taken.json['event_id']}: the disk is larger now"


def test_events_are_grouped_by_failure(inbox: AgentInbox) -> None:
    poison(inbox, 2, message="no column 'a' in row 17")
    poison(inbox, 1, message="something else")
    groups = inbox.run(lambda s: list_groups(s, admin_of(inbox.tenant), EVERYTHING))
    assert [(g.count, g.type) for g in groups] == [(2, "t"), (1, "t")]
    assert groups[0].first_at <= groups[0].last_at


def test_list_includes_payloads_and_paginates(inbox: AgentInbox) -> None:
    ids = poison(inbox, 3)
    admin = admin_of(inbox.tenant)
    result, token, pages = [], None, 0
    while True:
        page, token = inbox.run(
            lambda s, t=token: list_quarantined(s, admin, EVERYTHING, limit=2, token=t)
        )
        result += [orjson.loads(event) for event in page]
        pages += 1
        if token is None:
            break
    assert pages == 2
    assert {e["event_id"] for e in result} == {encode_id(Prefix.EVENT, e) for e in ids}
    assert result[0]["payload"] == {"a": 1, "b": "é"}
    assert result[0]["status"] == "quarantined"
    assert result[0]["recipient_id"] == inbox.agent.public_id
    assert result[0]["last_error"]["code"]
    ats = [e["quarantined_at"] for e in result]
    assert ats == sorted(ats, reverse=True)


def test_a_work_assignment_is_not_amended(inbox: AgentInbox) -> None:
    ids = poison(inbox, 1, type="work_assignment")
    wanted = order(ids, BulkAction.AMEND, amended_payload=b"{}")
    for verb in (jobs.preview_job, jobs.start_job):
        with unchanged(inbox.database), pytest.raises(ValidationFailed) as refused:
            inbox.run(lambda s, v=verb: v(s, admin_of(inbox.tenant), wanted))
        (fault,) = refused.value.members["errors"]
        assert fault == {
            "pointer": "/event_ids/0",
            "detail": "belongs to an assignment and cannot be amended. "
            "Redrive the event or create a new assignment.",
        }
