"""Test inbox depths and the page order that they produce."""

from __future__ import annotations

from typing import Any

import pytest

from restante.reporting.inboxes.overviews import InboxCategory, InboxSort, list_inboxes
from tests.restante.reporting.operators import list_full, operator_of
from tests.support.databases.per_worker import TestDatabase
from tests.support.factories import AgentInbox, make_tenant, set_rules


def paged(inbox: AgentInbox, limit: int, **asked: Any) -> list[bytes]:
    found: list[bytes] = []
    token = None
    while True:
        now = {"limit": limit, "token": token, **asked}
        page = inbox.run(lambda s, now=now: list_inboxes(s, operator_of(inbox.tenant.id), **now))
        found += [line.agent.id for line in page.items]
        if (token := page.next_token) is None:
            return found


@pytest.fixture
def seven_inboxes(inbox: AgentInbox) -> list[AgentInbox]:
    """Create seven inboxes, in ID and name order, with 1, 0, 2, 1, 0, 1 and 0 pending events."""
    agents = [inbox, *(inbox.tenant.agent() for _ in range(6))]
    for agent, number in zip(agents, (1, 0, 2, 1, 0, 1, 0), strict=True):
        for _ in range(number):
            agent.publish()
    return agents


@pytest.mark.parametrize("limit", [1, 2, 3, 4, 7])
def test_paging_continues_from_non_empty_to_empty_inboxes(
    seven_inboxes: list[AgentInbox], limit: int
) -> None:
    """Ties and empty inboxes are always sorted by name."""
    for backwards, expected in ((False, "2035146"), (True, "0352146")):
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
    assert paged(deepest, 3, sort_by=InboxSort.PENDING) == [
        *(seven_inboxes[n].id for n in (0, 3, 5)),
        *(seven_inboxes[n].id for n in (1, 2, 4, 6)),
        new.id,
    ]


def test_depths_are_isolated_by_tenant(
    seven_inboxes: list[AgentInbox], database: TestDatabase
) -> None:
    rival = make_tenant(database).agent()
    rival.publish_many([rival.publication()] * 9)
    for by in InboxSort:
        assert paged(rival, 5, sort_by=by) == [rival.id]
        assert sorted(paged(seven_inboxes[0], 5, sort_by=by)) == [item.id for item in seven_inboxes]
    set_rules(database, max_pending=10)
    assert (list_full(rival), list_full(seven_inboxes[0])) == ([(rival.id, 9, 10)], [])


def test_inbox_with_low_limit_is_found_behind_deeper_ones(inbox: AgentInbox) -> None:
    """An agent's own limit counts only if it is lower than the server's."""
    many = [inbox.tenant.agent() for _ in range(21)]
    for agent in many:
        agent.publish_many([agent.publication()] * 4)
    small = inbox
    many[0].set_limits(max_pending=100)
    small.publish(delay_seconds=600)
    small.set_limits(max_pending=1)
    assert list_full(inbox) == [(small.id, 1, 1)]
    assert paged(inbox, 5, category=InboxCategory.FULL, sort_by=InboxSort.PENDING) == [small.id]
    set_rules(inbox.database, max_pending=5)
    fullest, *others = list_full(inbox)
    assert (fullest, set(others)) == ((small.id, 1, 1), {(agent.id, 4, 5) for agent in many})
    assert sorted(paged(inbox, 5, category=InboxCategory.FULL)) == sorted(
        [small.id, *(agent.id for agent in many)]
    )


def test_inbox_is_as_full_as_its_fullest_project(inbox: AgentInbox) -> None:
    inbox.set_limits(max_pending=2)
    inbox.publish()
    elsewhere = inbox.publish(project="q")
    assert paged(inbox, 5, category=InboxCategory.FULL) == []
    inbox.cancel(elsewhere.event_id)
    inbox.publish()
    assert paged(inbox, 5, category=InboxCategory.FULL) == [inbox.id]
