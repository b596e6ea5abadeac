"""Test sorting, paging and filtering of the inbox table, and nearly full inboxes."""

from __future__ import annotations

from datetime import timedelta

import pytest
from sqlalchemy import insert, select

from restante.errors import PageTokenInvalid
from restante.models.inbox import Presence
from restante.models.stats import InboxHistory
from restante.reporting.inboxes.overviews import (
    InboxCategory,
    InboxOverview,
    InboxSort,
    list_inboxes,
)
from restante.reporting.stats.inbox_history import (
    write_depth_history,
)
from restante.reporting.stats.slots import RETENTION_BY_SPAN
from restante.storage.clock import database_now
from restante.storage.pagination import Page
from tests.restante.quarantine.factories import poison
from tests.restante.reporting.operators import list_full, operator_of
from tests.support.databases.per_worker import TestDatabase
from tests.support.factories import AgentInbox, make_tenant, pass_time
from tests.support.jobs import make_job


def table(inbox: AgentInbox, **asked) -> Page[InboxOverview]:
    who = operator_of(inbox.tenant.id)
    return inbox.run(lambda s: list_inboxes(s, who, **{"limit": 100} | asked))


def ids(page: Page[InboxOverview]) -> list[bytes]:
    return [line.agent.id for line in page.items]


def seen(inbox: AgentInbox, ago: timedelta) -> None:
    values = {
        "recipient_id": inbox.id,
        "tenant_id": inbox.tenant.id,
        "last_seen_at": inbox.run(database_now) - ago,
        "polled_at": inbox.run(database_now) - ago,
    }
    inbox.run(lambda s: s.execute(insert(Presence), values))


@pytest.fixture
def five_inboxes(inbox: AgentInbox) -> list[AgentInbox]:
    """Create five inboxes with 2, 0, 1, 2 and 0 pending events. The fourth has waited longest."""
    agents = [inbox, *(inbox.tenant.agent() for _ in range(4))]
    agents.sort(key=lambda one: one.agent.name)
    first, second, third, fourth, _ = agents
    fourth.publish_many([fourth.publication()] * 2)
    pass_time(inbox.database, 10)
    third.publish()
    pass_time(inbox.database, 10)
    first.publish_many([first.publication()] * 2)
    poison(second, 1)
    second.publish()
    second.take_one()
    seen(third, timedelta(hours=1))
    seen(first, timedelta(days=1))
    return agents


@pytest.mark.parametrize(
    ("by", "forwards", "backwards"),
    [
        (InboxSort.NAME, "01234", "43210"),
        (InboxSort.PENDING, "03214", "20314"),
        (InboxSort.OLDEST, "32014", "02314"),
        (InboxSort.CLAIMED, "10234", "10234"),
        (InboxSort.QUARANTINED, "10234", "10234"),
        (InboxSort.SEEN, "20134", "02134"),
    ],
)
def test_table_sorts_and_pages_by_each_column(
    five_inboxes: list[AgentInbox], by: InboxSort, forwards: str, backwards: str
) -> None:
    """Rows without a value come last in both directions. Ties are sorted by name."""
    inbox = five_inboxes[0]
    for turned, expected in ((False, forwards), (True, backwards)):
        found: list[bytes] = []
        token = None
        while True:
            page = table(inbox, limit=2, token=token, sort_by=by, reverse=turned)
            found += ids(page)
            if (token := page.next_token) is None:
                break
            with pytest.raises(PageTokenInvalid):
                table(inbox, token=token, sort_by=by, reverse=not turned)
        assert found == [five_inboxes[int(number)].id for number in expected], turned


def test_table_filters_by_category_and_name(five_inboxes: list[AgentInbox]) -> None:
    first, second, third, fourth, fifth = five_inboxes
    seen(second, timedelta(0))
    third.set_limits(paused=True)
    fourth.set_limits(status="disabled", max_pending=2)
    fifth.set_limits(status="removed")
    first.set_limits(max_pending=3)
    by_name = {which: ids(table(first, category=which)) for which in (None, *InboxCategory)}
    assert by_name == {
        None: [first.id, second.id, third.id, fourth.id],
        InboxCategory.ACTIVE: [first.id, second.id, third.id],
        InboxCategory.AWAY: [first.id],
        InboxCategory.AWAY_WITH_MAIL: [first.id],
        InboxCategory.PAUSED: [third.id],
        InboxCategory.FULL: [fourth.id],
        InboxCategory.DISABLED: [fourth.id],
        InboxCategory.REMOVED: [fifth.id],
    }
    assert ids(table(first, name_part=first.agent.name)) == [first.id]
    assert ids(table(first, name_part="%")) == []


def test_table_excludes_other_tenants(
    five_inboxes: list[AgentInbox], database: TestDatabase
) -> None:
    rival = make_tenant(database).agent()
    for by in InboxSort:
        assert ids(table(rival, sort_by=by)) == [rival.id]
        assert rival.id not in ids(table(five_inboxes[0], sort_by=by))
    assert list_full(rival) == []


def test_nearly_full_counts_current_and_scheduled_events(
    five_inboxes: list[AgentInbox],
) -> None:
    first, _, third, fourth, _ = five_inboxes
    third.publish_many([third.publication(delay_seconds=600)] * 4)
    third.set_limits(max_pending=5)
    fourth.set_limits(max_pending=2)
    first.set_limits(max_pending=3)
    assert list_full(first) == [(fourth.id, 2, 2), (third.id, 4, 5)]


def test_inbox_history_omits_empty_inboxes_and_is_pruned(
    inbox: AgentInbox, database: TestDatabase
) -> None:
    inbox.tenant.agent()
    inbox.publish()
    make_job("sample", database).run_once()
    rows = select(InboxHistory.recipient_id)
    assert {row.recipient_id for row in inbox.run(lambda s: s.execute(rows).all())} == {inbox.id}
    pass_time(database, max(RETENTION_BY_SPAN.values()).total_seconds() + 1)
    while make_job("cleanup", database).run_once()["inbox_history"]:
        pass
    assert inbox.run(lambda s: s.execute(rows).all()) == []
    assert inbox.run(lambda s: write_depth_history(s, database_now(s), [])) == 0
