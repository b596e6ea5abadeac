"""Test how per-tenant statistics are accumulated and turned into chart points."""

from __future__ import annotations

from datetime import timedelta

from restante.accounts.operators import Administrator, invite_operator
from restante.audit.entries import IN_PROCESS
from restante.inbox.leasing.settle import Reject
from restante.permissions.roles import Role
from restante.stats.series import RANGES, count_last_hour, load_series
from restante.stats.tenant_history import (
    HALF_HOUR,
    MINUTE,
    RETENTION_BY_SPAN,
    CounterBuffer,
    read_history,
)
from restante.storage.clock import database_now
from restante_server.jobs.cleanup import CleanupJob
from restante_server.jobs.schedule import HISTORY_JOB
from restante_server.jobs.stats import SamplerJob
from tests.factories import Mailbox, Tenant, make_tenant, pass_time
from tests.support.databases import TestDatabase


def operator_of(tenant: Tenant) -> Administrator:
    who = tenant.database.run(
        lambda s: invite_operator(s, tenant.id, email="o@example.com", role=Role.OPERATOR)
    )
    return Administrator.from_operator(who, IN_PROCESS, sudo=False)


def work(mail: Mailbox, *, acked: int, rejected: int = 0) -> None:
    mail.publish_many([mail.publication() for _ in range(acked + rejected)])
    for number, event in enumerate(mail.take(limit=acked + rejected)):
        if number < acked:
            mail.ack(event)
        else:
            mail.settle(Reject(event.id, event.generation, "no"))


def test_activity_is_summed_per_tenant_into_points(database: TestDatabase) -> None:
    ours, theirs = make_tenant(database), make_tenant(database)
    tally = CounterBuffer()
    database.context.on_metrics = tally.observe
    service, sampler, who = (
        HISTORY_JOB.bind(database, tally),
        SamplerJob(database),
        operator_of(ours),
    )
    one, two, foreign = ours.agent(), ours.agent(), theirs.agent()
    one.publish()
    sampler.run_once()
    pass_time(database, 120)
    work(one, acked=3)
    service.run_once()
    work(two, acked=2, rejected=1)  # another process adds to the same minute
    work(foreign, acked=7)
    service.run_once()
    assert service.run_once() == {"inboxes": 0}
    two.publish()
    assert two.take(limit=1, lease_seconds=1)
    pass_time(database, 20)
    sampler.run_once()
    hour = database.run(lambda s: count_last_hour(s, who))
    assert (sum(hour.delivered), hour.newly_quarantined) == (5, 1)
    now = database.run(database_now)
    since = now - timedelta(hours=1)
    for span_seconds in (MINUTE, HALF_HOUR):
        slots = database.run(
            lambda s, span=span_seconds: read_history(s, ours.id, span_seconds=span, since=since)
        )
        assert sum(sum(slot.counts.delivered) for slot in slots) == 5
        last = slots[-1].snapshot
        assert last is not None
        assert (last.pending, last.quarantined, last.arrived) == (1, 1, 8)
    points = database.run(lambda s: load_series(s, who, RANGES["1h"]))
    assert len(points) == 60
    assert sum(point.newly_quarantined for point in points) == 1
    assert points[-1].p50_ms is None or points[-1].p50_ms >= 0
    assert sum(round(point.arrivals or 0) for point in points) == 8
    for name, wanted in RANGES.items():
        some = database.run(lambda s, one=wanted: load_series(s, who, one))
        assert len(some) == wanted.length // wanted.step, name
        assert sum(point.newly_quarantined for point in some) == 1, name


def test_first_burst_is_shown_but_uncounted_events_are_not(
    database: TestDatabase,
) -> None:
    sampler = SamplerJob(database)
    quick, quiet, unseen = (make_tenant(database) for _ in range(3))
    unseen.agent().publish()
    mail = quiet.agent()
    pass_time(database, days=32)
    for hours in (7, 0.25):  # arrival times are unknown for `unseen`; `quiet` has no events yet
        sampler.run_once()
        pass_time(database, hours * 3600)
    mail.publish_many([mail.publication() for _ in range(5)])
    other = quick.agent()  # the tenant's first inbox, with events that arrive before any sample
    other.publish_many([other.publication() for _ in range(4)])
    sampler.run_once()
    for tenant, came in ((quick, 4), (quiet, 5), (unseen, 0)):
        who = operator_of(tenant)
        for name, wanted in RANGES.items():
            points = database.run(lambda s, o=who, w=wanted: load_series(s, o, w))
            arrived = sum(point.arrivals or 0 for point in points)
            assert (arrived > 0) is (came > 0), (name, came)
            assert name != "1h" or round(arrived) == came


def test_history_keeps_minutes_for_a_day_and_half_hours_for_a_month(
    database: TestDatabase,
) -> None:
    mail = make_tenant(database).agent()
    mail.publish()
    SamplerJob(database).run_once()
    began = database.run(database_now) - timedelta(hours=1)

    def kept() -> list[int]:
        return [
            len(
                database.run(
                    lambda s, span=span: read_history(
                        s, mail.tenant.id, span_seconds=span, since=began
                    )
                )
            )
            for span in RETENTION_BY_SPAN
        ]

    assert kept() == [1, 1]
    pass_time(database, days=1.2)
    CleanupJob(database).run_once()
    assert kept() == [0, 1]
    pass_time(database, days=31)
    CleanupJob(database).run_once()
    assert kept() == [0, 0]
