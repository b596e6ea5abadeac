"""Test operator views of inboxes and events: counts, order and tenant isolation."""

from __future__ import annotations

import pytest

from restante.accounts.operators import Administrator
from restante.audit.entries import Actor, ActorKind, AuditContext
from restante.errors import NotFound
from restante.lifecycle import Status
from restante.permissions.principal import PrincipalKind
from restante.permissions.roles import Role
from restante.quarantine.jobs import list_jobs
from restante.quarantine.listing import count_quarantined
from restante.reporting import inboxes
from restante.reporting.alerts import OFFLINE_WAIT, load_alerts
from restante.reporting.conversations import load_thread
from restante.reporting.event_detail import inspect_event, read_payload
from restante.reporting.inbox_events import (
    InboxEvent,
    count_finished,
    list_events,
    load_cursor_positions,
)
from restante.reporting.inboxes import list_inboxes, read_inbox
from restante.reporting.stats.inbox_history import MAX_SAMPLE_AGE
from restante.storage.ids import Prefix, encode_id
from restante.storage.transaction import Database
from testkit.factories import Mailbox, make_tenant, pass_time
from tests.restante.quarantine.factories import EVERYTHING, order, poison, start
from tests.support.jobs import make_job

BY = AuditContext(Actor(ActorKind.OPERATOR, "opr_1"))


def operator(tenant_id: bytes) -> Administrator:
    return Administrator(tenant_id, BY, role=Role.OPERATOR)


def events(
    mail: Mailbox, status: Status | None, limit: int = 2, *, newest_first: bool = False
) -> list[InboxEvent]:
    """Return the events from all pages."""
    found: list[InboxEvent] = []
    token = None
    public_id = encode_id(Prefix.AGENT, mail.agent.id)
    who = operator(mail.tenant.id)
    while True:

        def page(session, token=token):
            agent = read_inbox(session, who, public_id).agent
            return list_events(
                session, who, agent, status, limit=limit, token=token, newest_first=newest_first
            )

        rows, token = mail.run(page)
        found += rows
        if token is None:
            return found


def test_an_inbox_is_counted_by_state(mail: Mailbox) -> None:
    poison(mail, 2)
    for _ in range(3):
        mail.publish()
    mail.publish(delay_seconds=600)
    mail.take(limit=1)
    who = operator(mail.tenant.id)
    page = mail.run(lambda s: list_inboxes(s, who, limit=100))
    line = next(item for item in page.lines if item.agent.id == mail.agent.id)
    assert page.next_page_token is None
    assert line.counts == {
        Status.SCHEDULED: 1,
        Status.PENDING: 2,
        Status.CLAIMED: 1,
        Status.QUARANTINED: 2,
    }
    assert (line.head, line.oldest_cursor, line.agent.kind) == (5, 0, PrincipalKind.AGENT)
    assert line.oldest_pending_at is not None
    assert mail.run(lambda s: count_quarantined(s, who)) == 2


def test_deep_inbox_count_comes_from_fresh_sample(
    mail: Mailbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(inboxes, "LIVE_COUNT_CAP", 2)
    who = operator(mail.tenant.id)

    def told() -> tuple[int, int]:
        counts = mail.run(lambda s: read_inbox(s, who, mail.agent.public_id)).counts
        return counts[Status.PENDING], counts[Status.CLAIMED]

    mail.publish_many([mail.publication()] * 4)
    assert told() == (4, 0)  # no sample exists yet
    make_job("sampler", mail.database).run_once()
    mail.publish_many([mail.publication()] * 2)
    mail.take_one()
    assert told() == (4, 1)
    pass_time(mail.database, MAX_SAMPLE_AGE.total_seconds() + 60)
    mail.run_due()
    assert sum(told()) == 6


def test_events_are_paged_in_sequence_order(mail: Mailbox) -> None:
    for n in range(5):
        mail.publish(project="pq"[n % 2], priority=n % 3)
    (held,) = mail.take(limit=1)
    pending = events(mail, Status.PENDING)
    assert [(row.priority, row.sequence_number) for row in pending] == [
        (0, 1),
        (1, 2),
        (0, 4),
        (1, 5),
    ]
    (row,) = events(mail, Status.CLAIMED)
    assert (row.event_id, row.generation, row.attempts) == (held.told["event_id"], 1, 1)
    assert len(events(mail, None)) == 5
    mail.ack(held)
    assert [row.sequence_number for row in events(mail, Status.COMPLETED)] == [3]


def test_scheduled_events_are_ordered_by_due_time(mail: Mailbox) -> None:
    ids = [mail.publish(delay_seconds=delay).event_id for delay in (900, 300, 600)]
    event_ids = [row.event_id for row in events(mail, Status.SCHEDULED)]
    assert event_ids == [encode_id(Prefix.EVENT, ids[n]) for n in (1, 2, 0)]


def test_inspecting_an_event_audits_the_payload_read(mail: Mailbox) -> None:
    (event_id,) = poison(mail, 1, correlation_id="c")
    who = operator(mail.tenant.id)
    found = mail.run(lambda s: inspect_event(s, who, event_id))
    assert (found.status, found.attempts, found.archived) == (Status.QUARANTINED, 1, False)
    assert found.last_error is not None
    assert [entry["kind"] for entry in found.timeline] == ["released", "quarantined"]
    payload = mail.run(lambda s: read_payload(s, who, event_id))
    assert found.payload_bytes == len(payload)
    (entry,), more = mail.run(lambda s: load_thread(s, who, "c", limit=5))
    assert (entry.event.event_id, more) == (found.event_id, False)
    jobs, token = mail.run(lambda s: list_jobs(s, who, limit=5))
    assert (jobs, token) == ([], None)
    job_id = start(mail, order(EVERYTHING))
    jobs, _ = mail.run(lambda s: list_jobs(s, who, limit=5))
    assert [job.job_id for job in jobs] == [job_id]


def test_lists_exclude_other_tenants(mail: Mailbox, database: Database) -> None:
    (event_id,) = poison(mail, 1, correlation_id="c")
    start(mail, order(EVERYTHING))
    rival = operator(make_tenant(database).id)
    public_id = encode_id(Prefix.AGENT, mail.agent.id)
    for look in (
        lambda s: inspect_event(s, rival, event_id),
        lambda s: read_payload(s, rival, event_id),
        lambda s: inspect_event(s, rival, None),
        lambda s: read_inbox(s, rival, public_id),
    ):
        with pytest.raises(NotFound):
            mail.run(look)
    assert mail.run(lambda s: load_thread(s, rival, "c", limit=5)) == ([], False)
    assert mail.run(lambda s: list_jobs(s, rival, limit=5)) == ([], None)
    assert mail.run(lambda s: list_inboxes(s, rival, limit=5)).lines == []
    assert mail.run(lambda s: count_quarantined(s, rival)) == 0


def test_alerts_use_each_inboxs_pending_bound(mail: Mailbox) -> None:
    poison(mail, 2)
    mail.publish()
    paused, idle = mail.tenant.agent(), mail.tenant.agent()
    paused.publish()
    paused.set_limits(paused=True)
    pass_time(mail.database, OFFLINE_WAIT.total_seconds())
    who = operator(mail.tenant.id)
    found = mail.run(lambda s: load_alerts(s, who))
    assert [group.count for group in found.causes] == [2]
    assert {line.agent.id for line in found.inboxes} == {mail.agent.id, paused.agent.id}
    assert idle.agent.id not in {line.agent.id for line in found.inboxes}
    assert [line.agent.id for line in found.away] == [mail.agent.id]
    assert [line.agent.id for line in found.paused] == [paused.agent.id]
    assert (found.total(Status.PENDING), found.covers_all_inboxes, found.disabled) == (
        (2, False),
        True,
        [],
    )
    assert found.oldest_pending_at is not None


def test_page_of_completed_events_ends_at_the_scan_limit_and_continues(
    mail: Mailbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("restante.reporting.inbox_events.COMPLETED_SCAN_LIMIT", 2)
    mail.publish_many(mail.publication(project=slug) for slug in "qqpqp")
    for event in mail.take("p"):
        mail.ack(event)
    who = operator(mail.tenant.id)
    agent = mail.run(lambda s: read_inbox(s, who, mail.agent.public_id)).agent

    def numbers_from(token: str | None) -> list[list[int | None]]:
        rows, token = mail.run(
            lambda s: list_events(s, who, agent, Status.COMPLETED, limit=9, token=token)
        )
        return [[row.sequence_number for row in rows], *(numbers_from(token) if token else [])]

    assert numbers_from(None) == [[5], [3], []]


def test_open_events_include_scheduled_ones_in_both_orders(mail: Mailbox) -> None:
    ids = [mail.publish(priority=n % 3, project="pq"[n % 2]).event_id for n in range(5)]
    ids += [mail.publish(delay_seconds=delay).event_id for delay in (300, 600, 900)]
    mail.take(limit=1)
    expected = [encode_id(Prefix.EVENT, event_id) for event_id in ids]
    assert [row.event_id for row in events(mail, None)] == expected
    assert [row.event_id for row in events(mail, None, newest_first=True)] == expected[::-1]


def test_counts_of_finished_events_match_the_lists(
    mail: Mailbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    mail.publish_many(mail.publication() for _ in range(7))
    for event in mail.take():
        mail.ack(event)
    for delay in (None, 60, 60, 60):
        mail.cancel(mail.publish(delay_seconds=delay).event_id)
    who = operator(mail.tenant.id)

    def count() -> list[tuple[int, bool]]:
        found = mail.run(lambda s: count_finished(s, read_inbox(s, who, mail.agent.public_id)))
        return list(found.values())

    assert count() == [(7, False), (4, False), (0, False)]
    for newest_first in (True, False):
        assert len(events(mail, Status.CANCELLED, newest_first=newest_first)) == 4
    monkeypatch.setattr("restante.reporting.inbox_events.FINAL_COUNT_CAP", 2)
    assert count() == [(3, True), (2, True), (0, False)]


def test_cursor_is_ignored_once_the_agent_claims_beyond_it(mail: Mailbox) -> None:
    mail.publish()
    mail.mark_read()
    who = operator(mail.tenant.id)
    agent = mail.run(lambda s: read_inbox(s, who, mail.agent.public_id)).agent
    assert mail.run(lambda s: load_cursor_positions(s, agent))
    mail.publish()
    mail.take()
    assert mail.run(lambda s: load_cursor_positions(s, agent)) == {}
