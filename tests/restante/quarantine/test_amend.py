"""Test amending quarantined events in bulk with a JSON Merge Patch."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

import pytest

from restante.audit.listing import list_entries
from restante.inbox.failures import Failure
from restante.lifecycle import State
from restante.permissions.roles import PermissionDenied, Role
from restante.quarantine import jobs
from restante.quarantine.amend import NotPatched, PatchFailure, patch_payload
from restante.quarantine.jobs import JobState, TriageAction
from restante.quarantine.redrive import DEDUP_HORIZON
from restante.storage.ids import Prefix, encode_id
from restante.storage.tables.accounts import tenant
from restante.storage.tables.inbox import inbox as inbox_table
from testkit.factories import AgentInbox, pass_time, set_rules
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

PATCH = b'{"currency":"EUR","price":null}'


def patch_of(chosen, patch: bytes = PATCH, **members) -> jobs.TriageRequest:
    return order(chosen, TriageAction.PATCH, merge_patch=patch, **members)


@pytest.mark.parametrize(
    ("payload", "patch", "after"),
    [
        (b'{"price":1,"n":1000000000000000001.50}', PATCH, b'{"n":1000000000000000001.50,"currency":"EUR"}'),
        (b'{"a":{"b":1,"c":2}}', b'{"a":{"b":null}}', b'{"a":{"c":2}}'),
        (b'{"currency":"EUR"}', PATCH, PatchFailure.UNCHANGED),
        (b'{ "currency" : "EUR" }', PATCH, PatchFailure.UNCHANGED),
        (b'{"n":1}', b"{}", PatchFailure.UNCHANGED),
        (b"[1]", PATCH, PatchFailure.NO_OBJECT),
        (b'"x"', PATCH, PatchFailure.NO_OBJECT),
        (b"", PATCH, PatchFailure.NO_OBJECT),
        (b'{"s":"\\ud800"}', PATCH, PatchFailure.NO_OBJECT),
        (b'{"n":1}', b'{"s":"' + b"x" * 100 + b'"}', PatchFailure.TOO_LARGE),
    ],
)  # fmt: skip
def test_patch_is_applied_or_rejected_with_reason(
    payload: bytes, patch: bytes, after: bytes | PatchFailure
) -> None:
    if isinstance(after, bytes):
        assert patch_payload(payload, patch, max_bytes=100) == after
        return
    with pytest.raises(NotPatched) as refused:
        patch_payload(payload, patch, max_bytes=100)
    assert refused.value.why is after


def mixed(inbox: AgentInbox) -> Sequence[bytes]:
    """Create four events: two patchable, one left unchanged and one made too large."""
    set_rules(inbox.database, max_payload_bytes=60)
    return [
        poison(inbox, 1, payload=payload)[0]
        for payload in (
            b'{"price":1}',
            b'{"currency":"EUR"}',
            b'{"note":"' + b"x" * 48 + b'"}',
            b'{"price":2}',
        )
    ]


def test_dry_run_previews_patch_results(inbox: AgentInbox) -> None:
    ids = mixed(inbox)
    with unchanged(inbox.database):
        result = inbox.run(
            lambda s: jobs.preview_job(s, admin_of(inbox.tenant), patch_of(EVERYTHING))
        )
    fit = result.fit
    assert (result.action, result.matched, result.total) == (TriageAction.AMEND, 4, 4)
    assert (fit.looked_at, fit.fits, fit.unchanged, fit.too_large, fit.no_object) == (4, 2, 1, 1, 0)
    assert fit.first == ids[0]


def test_job_patches_each_payload_and_counts_skips(inbox: AgentInbox) -> None:
    ids = mixed(inbox)
    job_id = start(inbox, patch_of(EVERYTHING))
    work_off(inbox)
    job = read(inbox, job_id)
    assert (job.action, job.state) == (TriageAction.AMEND, JobState.COMPLETED)
    assert (job.done, job.skipped, job.unpatched) == (2, 2, 2)
    assert [inbox.state(e) for e in ids] == [
        State.CANCELLED,
        State.QUARANTINED,
        State.QUARANTINED,
        State.CANCELLED,
    ]
    result = [event.told for event in inbox.take()]
    assert [item["payload"] for item in result] == [{"currency": "EUR"}] * 2
    assert [item["corrects"] for item in result] == [
        encode_id(Prefix.EVENT, ids[n]) for n in (0, 3)
    ]
    page = inbox.run(lambda s: list_entries(s, inbox.tenant.id, limit=10))
    entry = page.items[0]
    assert (entry.action, entry.reason) == ("event.amend", "4 events: the disk is larger now")


def test_event_that_left_quarantine_is_skipped_not_unpatched(inbox: AgentInbox) -> None:
    ids = poison(inbox, 2)
    job_id = start(inbox, patch_of(EVERYTHING, stagger_seconds=60))
    work_off(inbox)
    start(inbox, order([ids[1]], TriageAction.DISCARD))
    pass_time(inbox.database, 61)
    work_off(inbox)
    assert (read(inbox, job_id).skipped, read(inbox, job_id).unpatched) == (1, 0)


def test_cancelled_job_stops_and_deletes_its_patch(inbox: AgentInbox) -> None:
    ids = poison(inbox, 2)
    job_id = start(inbox, patch_of(EVERYTHING, stagger_seconds=60))
    work_off(inbox)
    inbox.run(lambda s: jobs.cancel_job(s, admin_of(inbox.tenant), job_id))
    pass_time(inbox.database, 61)
    assert (work_off(inbox), inbox.state(ids[1])) == (0, State.QUARANTINED)
    row = inbox.run(lambda s: jobs.find_job_row(s, inbox.tenant.id, job_id))
    assert (row.merge_patch, row.action) == (None, "patch")


@pytest.mark.parametrize("ends", ["completes", "fails"])
def test_amended_canary_decides_whether_the_rest_proceed(inbox: AgentInbox, ends: str) -> None:
    ids = poison(inbox, 3)
    job_id = start(inbox, patch_of(EVERYTHING, canary=True))
    work_off(inbox)
    assert [inbox.state(e) for e in ids] == [State.CANCELLED] + [State.QUARANTINED] * 2
    event = inbox.take_one()
    assert read(inbox, job_id).canary_id == event.id
    completes = ends == "completes"
    if completes:
        inbox.ack(event)
    else:
        inbox.release(event, delay=0, error=Failure("boom", "still"))
    pass_time(inbox.database, 2)
    work_off(inbox)
    left = State.CANCELLED if completes else State.QUARANTINED
    assert [inbox.state(e) for e in ids[1:]] == [left] * 2
    assert read(inbox, job_id).stop_reason == (None if completes else "canary_failed")


@pytest.mark.parametrize("by_ids", [False, True])
def test_assignment_events_are_excluded_and_counted(inbox: AgentInbox, *, by_ids: bool) -> None:
    (plain,), (work,) = poison(inbox, 1), poison(inbox, 1, type="work_assignment")
    wanted = patch_of([plain, work] if by_ids else EVERYTHING)
    result = inbox.run(lambda s: jobs.preview_job(s, admin_of(inbox.tenant), wanted))
    assert (result.matched, result.assigned, result.total, result.fit.looked_at) == (2, 1, 1, 1)
    job_id = start(inbox, wanted)
    work_off(inbox)
    job = read(inbox, job_id)
    assert (job.total, job.done, job.skipped) == (1, 1, 0)
    assert (inbox.state(plain), inbox.state(work)) == (State.CANCELLED, State.QUARANTINED)
    assert (
        inbox.run(lambda s: jobs.preview_job(s, admin_of(inbox.tenant), order(EVERYTHING))).total
        == 1
    )


def test_preview_omits_events_that_the_patch_skips(inbox: AgentInbox) -> None:
    poison(inbox, 1, payload=b'{"currency":"EUR"}')
    (goes,) = poison(inbox, 1)
    result = inbox.run(lambda s: jobs.preview_job(s, admin_of(inbox.tenant), patch_of(EVERYTHING)))
    assert result.inboxes == ((inbox.agent.public_id, 1),)
    assert result.first_event_id == encode_id(Prefix.EVENT, goes)


@pytest.mark.parametrize("action", [TriageAction.AMEND, TriageAction.PATCH])
def test_amending_out_of_order_needs_force(inbox: AgentInbox, action: TriageAction) -> None:
    first = inbox.publish(ordering_key="k").event_id
    inbox.publish(ordering_key="k")
    inbox.reject(inbox.take_one())
    inbox.ack(inbox.take_one())
    content = {"amended_payload": PATCH} if action is TriageAction.AMEND else {"merge_patch": PATCH}
    for force in (False, True):
        wanted = order([first], action, force=force, **content)
        result = inbox.run(lambda s, w=wanted: jobs.preview_job(s, admin_of(inbox.tenant), w))
        assert (result.matched, result.later_settled, result.total) == (1, 1, int(force))
        job_id = start(inbox, wanted)
        work_off(inbox)
        assert (read(inbox, job_id).total, read(inbox, job_id).done) == (force, force)
        assert inbox.state(first) is (State.CANCELLED if force else State.QUARANTINED)


def test_event_that_became_out_of_order_is_skipped(inbox: AgentInbox) -> None:
    first = inbox.publish(ordering_key="k").event_id
    inbox.publish(ordering_key="k")
    inbox.reject(inbox.take_one())
    job_id = start(inbox, patch_of(EVERYTHING))
    inbox.ack(inbox.take_one())
    work_off(inbox)
    assert (read(inbox, job_id).done, read(inbox, job_id).skipped) == (0, 1)
    assert inbox.state(first) is State.QUARANTINED


def test_amended_event_does_not_make_its_key_out_of_order(inbox: AgentInbox) -> None:
    ids = poison(inbox, 2, ordering_key="k")
    start(inbox, patch_of(EVERYTHING, canary=True))
    work_off(inbox)
    inbox.ack(inbox.take_one())
    pass_time(inbox.database, 2)
    work_off(inbox)
    assert [inbox.state(e) for e in ids] == [State.CANCELLED] * 2


def test_amending_beyond_dedup_horizon_needs_force(inbox: AgentInbox) -> None:
    poison(inbox, 1)
    moved = (
        inbox_table.update()
        .where(inbox_table.c.recipient_id == inbox.id)
        .values(head=DEDUP_HORIZON + 2)
    )
    inbox.run(lambda s: s.execute(moved))
    for force in (False, True):
        wanted = patch_of(EVERYTHING, force=force)
        result = inbox.run(lambda s, w=wanted: jobs.preview_job(s, admin_of(inbox.tenant), w))
        assert (result.beyond_dedup_horizon, result.total) == (1, int(force))


def test_caller_cannot_patch_values_redacted_for_them(inbox: AgentInbox) -> None:
    ids = poison(inbox, 1)
    ruled = tenant.update().where(tenant.c.tenant_id == inbox.tenant.id)
    ruled = ruled.values(redacted_paths='["/customer/iban"]')
    inbox.run(lambda s: s.execute(ruled))
    operator = replace(admin_of(inbox.tenant), role=Role.OPERATOR)
    guess = patch_of(EVERYTHING, b'{"customer":{"iban":"DE02"}}')
    whole = order(ids, TriageAction.AMEND, amended_payload=b"{}")
    for wanted in (guess, whole):
        for verb in (jobs.preview_job, jobs.start_job):
            with unchanged(inbox.database), pytest.raises(PermissionDenied) as refused:
                inbox.run(lambda s, v=verb, w=wanted: v(s, operator, w))
            assert "/customer/iban" in refused.value.detail
            assert "You need the tenant admin role to" in refused.value.detail
        inbox.run(lambda s, w=wanted: jobs.preview_job(s, admin_of(inbox.tenant), w))
    for name in ("truncated", "head", "result"):
        implied = patch_of(EVERYTHING, b'{"%b":"guess"}' % name.encode())
        with pytest.raises(PermissionDenied, match=f"/{name}"):
            inbox.run(lambda s, w=implied: jobs.preview_job(s, operator, w))
    beside = patch_of(EVERYTHING, b'{"customer":{"name":"x"}}')
    assert inbox.run(lambda s: jobs.preview_job(s, operator, beside)).fit.fits == 1
