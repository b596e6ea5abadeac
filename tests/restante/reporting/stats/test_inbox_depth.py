"""Test sampled inbox depths and the page order that they produce."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest
from sqlalchemy import select

from restante.lifecycle import Status
from restante.reporting.alerts import (
    MAX_INBOXES,
    MAX_NEARLY_FULL,
    list_nearly_full_inboxes,
    load_alerts,
)
from restante.reporting.inboxes import InboxCategory, InboxSort, list_inboxes
from restante.reporting.stats.depths import Depth, measure_depths
from restante.reporting.stats.inbox_history import write_latest_depths
from restante.storage.tables.stats import inbox_depth
from testkit.factories import AgentInbox, make_tenant, pass_time, set_rules
from tests.restante.reporting.test_inbox_list import operator
from tests.support.databases import TestDatabase
from tests.support.jobs import make_job

LYING = (InboxSort.PENDING, InboxSort.OLDEST, InboxSort.CLAIMED, InboxSort.QUARANTINED)


def paged(inbox: AgentInbox, limit: int, **asked: Any) -> list[bytes]:
    found: list[bytes] = []
    token = None
    while True:
        now = {"limit": limit, "token": token, **asked}
        page = inbox.run(lambda s, now=now: list_inboxes(s, operator(inbox.tenant.id), **now))
        found += [line.agent.id for line in page.lines]
        if (token := page.next_page_token) is None:
            return found


def stored_depths(inbox: AgentInbox) -> dict[bytes, tuple[int, ...]]:
    rows = inbox.run(lambda s: s.execute(select(inbox_depth)).all())
    return {
        row.recipient_id: (row.pending, row.scheduled, row.claimed, row.quarantined, row.unsettled)
        for row in rows
    }


def sample(inbox: AgentInbox) -> None:
    pass_time(inbox.database, 15)
    make_job("sampler", inbox.database).run_once()


@pytest.fixture
def seven_inboxes(inbox: AgentInbox) -> list[AgentInbox]:
    """Create seven inboxes, in ID and name order, with 1, 0, 2, 1, 0, 1 and 0 pending events."""
    agents = [inbox, *(inbox.tenant.agent() for _ in range(6))]
    for agent, number in zip(agents, (1, 0, 2, 1, 0, 1, 0), strict=True):
        for _ in range(number):
            agent.publish()
    sample(inbox)
    return agents


@pytest.mark.parametrize("limit", [1, 2, 3, 4, 7])
def test_paging_continues_from_non_empty_to_empty_inboxes(
    seven_inboxes: list[AgentInbox], limit: int
) -> None:
    """Ties follow ID in the sort direction. Empty inboxes are always sorted by name."""
    for backwards, expected in ((False, "2530146"), (True, "0352146")):
        found = paged(seven_inboxes[0], limit, sort_by=InboxSort.PENDING, reverse=backwards)
        assert found == [seven_inboxes[int(n)].id for n in expected], backwards


@pytest.mark.slow
@pytest.mark.parametrize("by", InboxSort)
def test_each_inbox_appears_once_under_any_filter(
    seven_inboxes: list[AgentInbox], by: InboxSort
) -> None:
    first = seven_inboxes[0]
    seven_inboxes[1].set_limits(paused=True)
    seven_inboxes[2].set_limits(max_pending=2)
    seven_inboxes[3].set_limits(status="disabled")
    shown = {
        None: "0123456",
        InboxCategory.ACTIVE: "012456",
        InboxCategory.PAUSED: "1",
        InboxCategory.DISABLED: "3",
        InboxCategory.FULL: "2",
        InboxCategory.AWAY: "02456",
        InboxCategory.AWAY_WITH_MAIL: "025",
    }
    for backwards in (False, True):
        for which, expected in shown.items():
            found = paged(first, 2, sort_by=by, reverse=backwards, category=which)
            assert sorted(found) == [seven_inboxes[int(n)].id for n in expected], (which, backwards)
        name = seven_inboxes[5].agent.name
        assert paged(first, 2, sort_by=by, reverse=backwards, name_part=name) == [
            seven_inboxes[5].id
        ]


def test_emptied_and_new_inboxes_sort_as_empty(
    seven_inboxes: list[AgentInbox],
) -> None:
    deepest = seven_inboxes[2]
    for event in deepest.take(limit=2):
        deepest.ack(event)
    new = deepest.tenant.agent()
    for by in LYING:
        assert paged(deepest, 3, sort_by=by)[-1] == new.id, "it has no row"
    sample(deepest)
    assert deepest.id not in stored_depths(deepest)
    assert paged(deepest, 3, sort_by=InboxSort.PENDING) == [
        *(seven_inboxes[n].id for n in (5, 3, 0)),
        *(seven_inboxes[n].id for n in (1, 2, 4, 6)),
        new.id,
    ]


def test_depth_rows_are_written_only_on_change(inbox: AgentInbox) -> None:
    claims, empty, waits = (inbox.tenant.agent() for _ in range(3))
    claims.publish()
    claims.take_one()
    waits.publish(delay_seconds=600)
    inbox.publish()
    inbox.publish(delay_seconds=600)
    sample(inbox)
    assert stored_depths(inbox) == {
        inbox.id: (1, 1, 0, 0, 1),
        claims.id: (0, 0, 1, 0, 0),
        waits.id: (0, 1, 0, 0, 1),
    }
    measured, _ = inbox.run(lambda s: measure_depths(s, b""))
    assert inbox.run(lambda s: write_latest_depths(s, measured)) == 0
    assert inbox.run(lambda s: write_latest_depths(s, [])) == 0
    five = {inbox.tenant.projects["p"].id: Depth(pending=5)}
    changed = [replace(i, projects=five) if i.recipient_id == empty.id else i for i in measured]
    assert inbox.run(lambda s: write_latest_depths(s, changed)) == 1
    assert stored_depths(inbox)[empty.id] == (5, 0, 0, 0, 5)
    assert inbox.run(lambda s: write_latest_depths(s, measured)) == 1
    assert empty.id not in stored_depths(inbox)


def test_depths_are_isolated_by_tenant(
    seven_inboxes: list[AgentInbox], database: TestDatabase
) -> None:
    rival = make_tenant(database).agent()
    rival.publish_many([rival.publication()] * 9)
    sample(rival)
    who = operator(rival.tenant.id)
    for by in InboxSort:
        assert paged(rival, 5, sort_by=by) == [rival.id]
        assert sorted(paged(seven_inboxes[0], 5, sort_by=by)) == [item.id for item in seven_inboxes]
    assert [item.agent.id for item in rival.run(lambda s: load_alerts(s, who)).inboxes] == [
        rival.id
    ]
    set_rules(database, max_pending=10)
    assert [item.agent.id for item in rival.run(lambda s: list_nearly_full_inboxes(s, who))] == [
        rival.id
    ]
    assert (
        seven_inboxes[0].run(
            lambda s: list_nearly_full_inboxes(s, operator(seven_inboxes[0].tenant.id))
        )
        == []
    )


def test_inbox_with_low_limit_is_found_behind_deeper_ones(inbox: AgentInbox) -> None:
    """An agent's own limit counts only if it is lower than the server's."""
    many = [inbox.tenant.agent() for _ in range(MAX_NEARLY_FULL + 1)]
    for agent in many:
        agent.publish_many([agent.publication()] * 4)
    small = inbox
    many[0].set_limits(max_pending=100)
    small.publish(delay_seconds=600)
    small.set_limits(max_pending=1)
    sample(inbox)
    who = operator(inbox.tenant.id)
    assert [item.agent.id for item in inbox.run(lambda s: list_nearly_full_inboxes(s, who))] == [
        small.id
    ]
    assert paged(inbox, 5, category=InboxCategory.FULL, sort_by=InboxSort.PENDING) == [small.id]
    set_rules(inbox.database, max_pending=5)
    found = inbox.run(lambda s: list_nearly_full_inboxes(s, who))
    assert found[0].agent.id == small.id
    assert [(item.unsettled, item.limit) for item in found[1:]] == [(4, 5)] * (MAX_NEARLY_FULL - 1)
    assert sorted(paged(inbox, 5, category=InboxCategory.FULL)) == sorted(
        [small.id, *(agent.id for agent in many)]
    )


def test_alerts_include_unsampled_inboxes_when_few_are_found(inbox: AgentInbox) -> None:
    others = [inbox.tenant.agent() for _ in range(MAX_INBOXES)]
    inbox.publish()
    sample(inbox)
    for other in others:
        other.publish()
    found = inbox.run(lambda s: load_alerts(s, operator(inbox.tenant.id)))
    assert len(found.inboxes) == MAX_INBOXES
    assert inbox.id in [line.agent.id for line in found.inboxes]
    assert not found.covers_all_inboxes


def test_totals_cover_all_inboxes_beyond_the_scan_limit(inbox: AgentInbox) -> None:
    for other in [inbox, *(inbox.tenant.agent() for _ in range(MAX_INBOXES + 1))]:
        other.publish()
    who = operator(inbox.tenant.id)
    assert inbox.run(lambda s: load_alerts(s, who)).total(Status.PENDING) == (MAX_INBOXES, True)
    sample(inbox)
    found = inbox.run(lambda s: load_alerts(s, who))
    assert (found.total(Status.PENDING), found.covers_all_inboxes) == (
        (MAX_INBOXES + 2, False),
        False,
    )
    assert found.total(Status.SCHEDULED) == (0, False)
    assert found.oldest_pending_at is not None


def test_inbox_is_as_full_as_its_fullest_project(inbox: AgentInbox) -> None:
    inbox.set_limits(max_pending=2)
    inbox.publish()
    elsewhere = inbox.publish(project="q")
    sample(inbox)
    assert paged(inbox, 5, category=InboxCategory.FULL) == []
    inbox.cancel(elsewhere.event_id)
    inbox.publish()
    sample(inbox)
    assert paged(inbox, 5, category=InboxCategory.FULL) == [inbox.id]
