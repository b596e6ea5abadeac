"""The number of rows that each operation may read in a very large inbox.

The tests in tests/databases/query_plans/ check these budgets on the inbox of large_inbox.py.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import Any

from sqlalchemy import text
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.audit.entries import IN_PROCESS
from restante.inbox.events.publication import Publication
from restante.inbox.leasing.claim import ClaimOptions, claim
from restante.inbox.leasing.cursor_commit import commit_through
from restante.inbox.leasing.dismiss import SEARCH_LIMITS, dismiss_report
from restante.inbox.leasing.settle import Ack, Release, Settlement, settle_many
from restante.inbox.publishing.publish import publish, write_events
from restante.inbox.reading.event_counts import load_last_claim, load_stats
from restante.inbox.reading.read import ReadRequest, read_page
from restante.inbox.state import retention, timers
from restante.inbox.state.cancel import cancel_for_removal
from restante.lifecycle import Status
from restante.models.members import Role
from restante.permissions.scopes import ScopeAction
from restante.reporting.inboxes.backlogs import LONG_WAIT, SCAN_LIMIT, load_backlogs
from restante.reporting.inboxes.findings import InboxSet
from restante.reporting.inboxes.inbox_events import (
    count_finished,
    list_events,
)
from restante.reporting.inboxes.overviews import (
    INBOX_COUNT_CAP,
    InboxSort,
    list_inboxes,
    read_inbox,
)
from restante.reporting.inboxes.symptoms import list_symptoms
from restante.reporting.stats.depths import measure_tenant
from restante.storage import search_steps
from restante.storage.clock import database_now
from tests.support.databases.large_inbox import Large
from tests.support.factories import AgentInbox, pass_time

LOOK = 500
"""Rows that a look at an inbox may touch: it counts up to 110 claimable ones in two projects."""


@dataclass(frozen=True)
class Guard:
    """An operation, its row budget and whether it may sort."""

    case: str
    work: Callable[[Session], Any]
    rows: int
    sorts: bool = False


Guards = Callable[[Large], Iterator[Guard]]
"""Yields the guards of a verb; what a guard needs is made before it, and it is to be tried at once."""


def claims(large: Large) -> Iterator[Guard]:
    """Return budgets for claims of one project and of all projects."""
    inbox, projects = large.inbox, tuple(large.inbox.tenant.projects.values())
    for chosen in {projects, *((project,) for project in projects)}:
        for limit in (1, 10, 100):
            request = ClaimOptions(projects=chosen, limit=limit, claim_id="n" * 16)
            slugs = ", ".join(project.slug for project in chosen)
            yield Guard(
                f"claim {limit} of {slugs}",
                partial(tried, inbox=inbox, request=request),
                LOOK + 10 * limit,
            )


def reads(large: Large) -> Iterator[Guard]:
    """Return budgets for pages at the start, middle and end, and for open events."""
    inbox, projects = large.inbox, tuple(large.inbox.tenant.projects.values())
    row = inbox.inbox_row()  # retention may have moved the oldest cursor
    for after in (None, row.oldest_cursor, large.amounts.completed // 2, row.head - 50, row.head):
        for limit in (1, 100):
            request = ReadRequest(projects=projects, after_cursor=after, limit=limit)
            yield Guard(
                f"read {limit} after {after}",
                partial(read_page, agent=inbox.agent, request=request),
                LOOK + 4 * limit,
            )
    some = ReadRequest(projects=projects, after_cursor=row.oldest_cursor, open_only=True)
    # such a page ends after two thousand events examined
    yield Guard("read open events", lambda s: read_page(s, inbox.agent, some), LOOK + 2_100)


def scavenging(large: Large) -> Iterator[Guard]:
    """Return budgets for timers, with nothing due and with six due events."""
    inbox = large.inbox
    yield Guard("timers of an inbox, nothing due", lambda s: timers.run_due(s, inbox.id), 10)
    yield Guard("inboxes due, none", lambda s: timers.due_inboxes(s, limit=100), 10)
    yield Guard("the oldest due, none", timers.oldest_due, 10)
    taken = inbox.take(limit=5, lease_seconds=5)
    inbox.publish(project=large.slug, delay_seconds=3)
    pass_time(inbox.database, 6)
    if len(taken) != 5:
        raise RuntimeError(f"{len(taken)} of 5 events were there to be taken")
    yield Guard("inboxes due, a few", lambda s: timers.due_inboxes(s, limit=100), 30)
    # The server may scan a tiny table of leases whole.
    yield Guard("the oldest due, a few", timers.oldest_due, 10 + len(taken))
    yield Guard("timers of an inbox, a few", lambda s: timers.run_due(s, inbox.id), 300, sorts=True)
    # Remove events in backoff, so that none becomes due during later checks.
    pass_time(inbox.database, 6)
    inbox.run_due()


def settles(large: Large) -> Iterator[Guard]:
    """Return budgets for ten acks and ten releases in one call."""
    inbox = large.inbox
    events = inbox.take(large.slug, limit=20)
    orders: list[Settlement] = [Ack(e.id, e.generation) for e in events[:10]]
    orders += [Release(e.id, e.generation) for e in events[10:]]
    yield Guard("settle 20", lambda s: settle_many(s, inbox.agent, orders), 400, sorts=True)


def removals(large: Large) -> Iterator[Guard]:
    """Return the budget for one batch of the job that cancels a removed agent's events."""
    work = partial(cancel_for_removal, recipient_id=large.inbox.id, actor="opr_x", limit=20)
    yield Guard("cancel 20 after a removal", work, 500, sorts=True)


def publishes(large: Large) -> Iterator[Guard]:
    """Return budgets for publishing three events, one with an ordering key."""
    inbox = large.inbox
    many = [inbox.publication(project=large.slug, ordering_key=k) for k in ("new", None, None)]
    yield Guard("publish 3", lambda s: _published(s, inbox, many), 80, sorts=True)


def commits(large: Large) -> Iterator[Guard]:
    """Return budgets for committing a cursor just past the completed events, and for reports."""
    inbox, through = large.inbox, large.amounts.completed + 5
    yield Guard(
        "commit", lambda s: commit_through(s, inbox.agent, through, None), LOOK + 200, sorts=True
    )
    missing = partial(dismiss_report, project=large.slug, event_id="evt_", status="completed")
    yield Guard("dismiss a report", lambda s: missing(s, inbox.agent), 4 * sum(SEARCH_LIMITS))


def counts(large: Large) -> Iterator[Guard]:
    """Return budgets for counts, which stop at 10,000 per state and read each row twice."""
    inbox = large.inbox
    yield Guard("stats", lambda s: load_stats(s, inbox.agent), LOOK + 12 * 10_001, sorts=True)
    projects = inbox.agent.require_any(ScopeAction.READ)
    last_claim = partial(load_last_claim, recipient_id=inbox.agent.id, projects=projects)
    yield Guard("last claim", last_claim, LOOK + 10_001)


def retentions(large: Large) -> Iterator[Guard]:
    """Return budgets for retention with no old events and with twenty."""
    inbox = large.inbox
    due = partial(retention.inboxes_due_for_retention, recipient_ids=[inbox.id, inbox.id[::-1]])
    yield Guard("inboxes due for retention, none", due, 10)
    yield Guard(
        "raise the floor, nothing old", lambda s: retention.advance_oldest_cursor(s, inbox.id), 510
    )
    yield Guard("archive, nothing old", lambda s: retention.archive(s, inbox.id), 10)
    old = text(
        "UPDATE restante_agent_inbox SET available_at = available_at - INTERVAL 40 DAY"
        " WHERE recipient_id = :r AND sequence_number <= 20"
    )
    inbox.run(lambda s: s.execute(old, {"r": inbox.id}))
    yield Guard("raise the floor", lambda s: retention.advance_oldest_cursor(s, inbox.id), 510)
    yield Guard("archive 20", lambda s: retention.archive(s, inbox.id), 20 * 12 + 50)
    yield Guard("inboxes due for retention, after archiving", due, 10)


def states(large: Large) -> Iterator[Guard]:
    """Return budgets for the console's list of one inbox's events, for each status."""
    inbox = large.inbox
    who = AdminCaller(inbox.tenant.id, IN_PROCESS, role=Role.OPERATOR)
    overview = inbox.run(lambda s: read_inbox(s, who, inbox.agent.public_id))
    counts = partial(count_finished, agent=overview.agent)
    yield Guard("finished events", counts, LOOK + 2 * INBOX_COUNT_CAP, sorts=True)
    for status in (None, *Status):
        work = partial(list_events, admin=who, agent=overview.agent, status=status, limit=25)
        # The queue's entries are counted up to one step. The completed events take one step.
        yield Guard(f"{status} events", work, 1_000 + 3 * search_steps.SCAN_LIMIT, sorts=True)


def tables(large: Large) -> Iterator[Guard]:
    """Return budgets for the console's table of inboxes."""
    inbox = large.inbox
    who = AdminCaller(inbox.tenant.id, IN_PROCESS, role=Role.OPERATOR)
    counted = LOOK + 6 * INBOX_COUNT_CAP
    # Grouping reads each unfinished event and looks up its group.
    grouped = 2 * (large.amounts.pending + large.amounts.scheduled)
    yield Guard("depths", lambda s: measure_tenant(s, inbox.tenant.id), LOOK + grouped, sorts=True)
    for by in InboxSort:
        work = partial(list_inboxes, admin=who, limit=25, sort_by=by)
        rows = counted if by in (InboxSort.NAME, InboxSort.SEEN) else counted + grouped
        yield Guard(f"inboxes by {by}", work, rows, sorts=True)
    depths = inbox.run(lambda s: measure_tenant(s, inbox.tenant.id))

    def examine(session: Session) -> object:
        inboxes = InboxSet(session, database_now(session) + LONG_WAIT, depths, inbox.tenant.id)
        return list_symptoms(inboxes, load_backlogs(inboxes))

    yield Guard("symptoms", examine, 8 * SCAN_LIMIT, sorts=True)


GUARDS: dict[str, Guards] = {
    "tables": tables,
    "states": states,
    "claim": claims,
    "read": reads,
    "scavenge": scavenging,
    "settle": settles,
    "removal": removals,
    "publish": publishes,
    "commit": commits,
    "stats": counts,
    "retention": retentions,
}


def tried(session: Session, inbox: AgentInbox, request: ClaimOptions) -> None:
    """Run a claim without changing the inbox."""
    claim(session, inbox.agent, request)
    session.rollback()


def _published(session: Session, inbox: AgentInbox, many: list[Publication]) -> None:
    publish(session, inbox.tenant.service, many)
    write_events(session)
