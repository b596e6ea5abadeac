"""Test member views of inboxes and events: counts, order and tenant isolation."""

from __future__ import annotations

import pytest

from restante.bulk.jobs import list_jobs
from restante.errors import NotFound
from restante.ids import Prefix, encode_id
from restante.lifecycle import Status
from restante.models.accounts import PrincipalKind
from restante.quarantine.listing import count_quarantined
from restante.reporting.events.conversations import load_thread
from restante.reporting.events.event_detail import inspect_event, read_payload
from restante.reporting.inboxes import overviews
from restante.reporting.inboxes.backlogs import LONG_WAIT
from restante.reporting.inboxes.inbox_events import (
    Count,
    ListedEvent,
    count_finished,
    list_events,
)
from restante.reporting.inboxes.overviews import InboxSort, list_inboxes, read_inbox
from restante.reporting.inboxes.reasons import Reason
from restante.reporting.inboxes.waits import list_waits
from restante.storage.transaction import Database
from tests.restante.quarantine.factories import EVERYTHING, order, poison, start
from tests.restante.reporting.operators import list_findings, operator_of
from tests.support.factories import AgentInbox, make_tenant, pass_time

pytestmark = pytest.mark.quick


def events(
    inbox: AgentInbox, status: Status | None, limit: int = 2, *, newest_first: bool = False
) -> list[ListedEvent]:
    """Return the events from all pages."""
    found: list[ListedEvent] = []
    token = None
    public_id = encode_id(Prefix.AGENT, inbox.agent.id)
    who = operator_of(inbox.tenant.id)
    while True:

        def page(session, token=token):
            agent = read_inbox(session, who, public_id).agent
            return list_events(
                session, who, agent, status, limit=limit, token=token, newest_first=newest_first
            )

        listed = inbox.run(page)
        found += listed.items
        if (token := listed.next_token) is None:
            return found


def test_an_inbox_is_counted_by_state(inbox: AgentInbox) -> None:
    poison(inbox, 2)
    for _ in range(3):
        inbox.publish()
    inbox.publish(delay_seconds=600)
    inbox.take(limit=1)
    who = operator_of(inbox.tenant.id)
    page = inbox.run(lambda s: list_inboxes(s, who, limit=100))
    line = next(item for item in page.items if item.agent.id == inbox.agent.id)
    assert page.next_token is None
    assert line.counts == {
        Status.SCHEDULED: 1,
        Status.PENDING: 2,
        Status.CLAIMED: 1,
        Status.QUARANTINED: 2,
    }
    assert line.agent.kind is PrincipalKind.AGENT
    assert line.oldest_pending_at is not None
    assert inbox.run(lambda s: count_quarantined(s, who)) == 2


def test_count_stops_at_the_cap_but_the_oldest_event_is_found(
    inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(overviews, "INBOX_COUNT_CAP", 2)
    inbox.publish()
    pass_time(inbox.database, 10)
    inbox.publish_many([inbox.publication(priority=1)] * 4)
    found = inbox.run(lambda s: read_inbox(s, operator_of(inbox.tenant.id), inbox.agent.public_id))
    assert found.counts[Status.PENDING] == 3
    assert found.oldest_pending_at == events(inbox, Status.PENDING)[0].available_at


@pytest.mark.parametrize("sort_by", [InboxSort.NAME, InboxSort.PENDING])
def test_counts_ages_and_reasons_do_not_depend_on_the_sort_order(
    inbox: AgentInbox, sort_by: InboxSort
) -> None:
    inbox.publish()
    inbox.release(inbox.take_one(), delay=600)
    first = inbox.publish()
    pass_time(inbox.database, 10)
    inbox.publish_many([inbox.publication(ordering_key="k", priority=1)] * 3)
    inbox.publish(project="q")
    inbox.publish(delay_seconds=600)
    admin = operator_of(inbox.tenant.id)
    (line,) = inbox.run(lambda s: list_inboxes(s, admin, limit=5, sort_by=sort_by)).items
    assert line.counts[Status.PENDING] == 6
    assert line.oldest_pending_at == events(inbox, Status.PENDING)[0].available_at
    assert len(inbox.take("p", limit=2)) == 2  # A claim after the count hides no group.
    waits = inbox.run(lambda s: list_waits(s, inbox.tenant.id, [line]))[inbox.id]
    assert [(wait.reason, wait.count) for wait in waits] == [
        (Reason.AGENT, 3),
        (Reason.RETRY, 1),
        (Reason.ORDERING_KEY, 2),
        (Reason.SCHEDULE, 1),
    ]
    assert waits[0].first.event_id == first.event_id


def test_events_are_paged_in_sequence_order(inbox: AgentInbox) -> None:
    for n in range(5):
        inbox.publish(project="pq"[n % 2], priority=n % 3)
    (held,) = inbox.take(limit=1)
    pending = events(inbox, Status.PENDING)
    assert [row.sequence_number for row in pending] == [1, 2, 4, 5]
    (row,) = events(inbox, Status.CLAIMED)
    assert (row.event_id, row.generation, row.attempts) == (held.json["event_id"], 1, 1)
    assert len(events(inbox, None)) == 5
    inbox.ack(held)
    assert [row.sequence_number for row in events(inbox, Status.COMPLETED)] == [3]


def test_scheduled_events_are_ordered_by_due_time(inbox: AgentInbox) -> None:
    ids = [inbox.publish(delay_seconds=delay).event_id for delay in (900, 300, 600)]
    event_ids = [row.event_id for row in events(inbox, Status.SCHEDULED)]
    assert event_ids == [encode_id(Prefix.EVENT, ids[n]) for n in (1, 2, 0)]


def test_inspecting_an_event_audits_the_payload_read(inbox: AgentInbox) -> None:
    (event_id,) = poison(inbox, 1, correlation_id="c")
    who = operator_of(inbox.tenant.id)
    found = inbox.run(lambda s: inspect_event(s, who, event_id))
    assert (found.status, found.attempts, found.archived) == (Status.QUARANTINED, 1, False)
    assert found.last_error is not None
    assert [entry["kind"] for entry in found.timeline] == ["released", "quarantined"]
    payload = inbox.run(lambda s: read_payload(s, who, event_id))
    assert found.payload_bytes == len(payload)
    (entry,), more = inbox.run(lambda s: load_thread(s, who, "c", limit=5))
    assert (entry.event.event_id, more) == (found.event_id, False)
    jobs, token = inbox.run(lambda s: list_jobs(s, who, limit=5))
    assert (jobs, token) == ([], None)
    job_id = start(inbox, order(EVERYTHING))
    jobs, _ = inbox.run(lambda s: list_jobs(s, who, limit=5))
    assert [job.job_id for job in jobs] == [job_id]


def test_lists_exclude_other_tenants(inbox: AgentInbox, database: Database) -> None:
    (event_id,) = poison(inbox, 1, correlation_id="c")
    start(inbox, order(EVERYTHING))
    rival = operator_of(make_tenant(database).id)
    public_id = encode_id(Prefix.AGENT, inbox.agent.id)
    for look in (
        lambda s: inspect_event(s, rival, event_id),
        lambda s: read_payload(s, rival, event_id),
        lambda s: inspect_event(s, rival, None),
        lambda s: read_inbox(s, rival, public_id),
    ):
        with pytest.raises(NotFound):
            inbox.run(look)
    assert inbox.run(lambda s: load_thread(s, rival, "c", limit=5)) == ([], False)
    assert inbox.run(lambda s: list_jobs(s, rival, limit=5)) == ([], None)
    assert inbox.run(lambda s: list_inboxes(s, rival, limit=5)).items == []
    assert inbox.run(lambda s: count_quarantined(s, rival)) == 0


def test_alerts_cover_the_inboxes_with_unfinished_events(inbox: AgentInbox) -> None:
    poison(inbox, 2)
    inbox.publish()
    paused, _idle = inbox.tenant.agent(), inbox.tenant.agent()
    paused.publish()
    paused.set_limits(paused=True)
    pass_time(inbox.database, LONG_WAIT.total_seconds())
    found = list_findings(inbox)
    assert found == {inbox.id: ["offline", "overdue"], paused.id: ["paused", "overdue"]}


def test_open_events_include_scheduled_ones_in_both_orders(inbox: AgentInbox) -> None:
    ids = [inbox.publish(priority=n % 3, project="pq"[n % 2]).event_id for n in range(5)]
    ids += [inbox.publish(delay_seconds=delay).event_id for delay in (300, 600, 900)]
    inbox.take(limit=1)
    expected = [encode_id(Prefix.EVENT, event_id) for event_id in ids]
    assert [row.event_id for row in events(inbox, None)] == expected
    assert [row.event_id for row in events(inbox, None, newest_first=True)] == expected[::-1]


@pytest.mark.parametrize("newest_first", [True, False])
def test_long_queue_is_listed_in_order_across_projects_and_priorities(
    inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch, *, newest_first: bool
) -> None:
    monkeypatch.setattr("restante.storage.search_steps.SCAN_LIMIT", 2)
    expected = [
        inbox.publish(project=project, priority=priority).event_id
        for priority in (0, 5, 0, 1)
        for project in "pq"
    ]
    inbox.release(inbox.take_one(), delay=600)
    inbox.take_one()
    found = [row.key.id for row in events(inbox, None, newest_first=newest_first)]
    assert found == (expected[::-1] if newest_first else expected)


def test_counts_of_finished_events_match_the_lists(
    inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    inbox.publish_many(inbox.publication() for _ in range(7))
    for event in inbox.take():
        inbox.ack(event)
    for delay in (None, 60, 60, 60):
        inbox.cancel(inbox.publish(delay_seconds=delay).event_id)
    who = operator_of(inbox.tenant.id)

    def count() -> list[Count]:
        found = inbox.run(
            lambda s: count_finished(s, read_inbox(s, who, inbox.agent.public_id).agent)
        )
        return list(found.values())

    assert count() == [(7, True), (4, True), (0, True)]
    for newest_first in (True, False):
        assert len(events(inbox, Status.CANCELLED, newest_first=newest_first)) == 4
        assert len(events(inbox, Status.COMPLETED, newest_first=newest_first)) == 7
    monkeypatch.setattr("restante.reporting.inboxes.inbox_events.INBOX_COUNT_CAP", 4)
    assert count() == [(4, False), (4, True), (0, True)]
