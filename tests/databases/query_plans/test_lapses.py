"""Resuming, reporting and claiming read only the lapses that concern them."""

from __future__ import annotations

from functools import partial

import pytest

from restante.inbox.events.lapses import is_unreported
from restante.inbox.leasing.claim import ClaimOptions, claim
from restante.inbox.leasing.resume import report_overdue_quarantines
from restante.inbox.leasing.settle import release_consumer
from restante.inbox.state.cancel import cancel_for_removal
from restante.storage.clock import database_now
from tests.databases.query_plans.history import add_history
from tests.databases.races.verbs import resuming
from tests.support.databases.large_inbox import Amounts, fill
from tests.support.databases.plans import cost_of
from tests.support.factories import AgentInbox, Event, pass_time

pytestmark = [pytest.mark.slow, pytest.mark.servers_only]

HISTORY_ROWS, MAX_ROWS = 500, 150


def quarantine(inbox: AgentInbox, claim_id: str, *, resumable: bool = True) -> Event:
    inbox.publish(max_attempts=1, ordering_key=claim_id)
    event = inbox.take_one(claim_id=claim_id, consumer="laptop", resumable=resumable)
    pass_time(inbox.database, 61)
    inbox.run_due()
    return event


def test_lapse_queries_do_not_read_the_history(inbox: AgentInbox) -> None:
    database, project_id = inbox.database, inbox.tenant.projects["p"].id
    inbox.publish()
    inbox.ack(inbox.take_one())
    with database.engine.connect() as connection:
        amounts = Amounts(HISTORY_ROWS, 0, 0, 0, 0, 0)
        fill(connection, inbox.id, amounts, project_id=project_id, elsewhere_id=project_id)
        add_history(connection, inbox, range(1, HISTORY_ROWS), inbox.run(database_now))
        connection.invalidate()  # Drop the temporary tables of `fill`.
    overdue = quarantine(inbox, "overdue")
    pass_time(database, days=1)
    abandoned, held = quarantine(inbox, "abandoned"), quarantine(inbox, "held")
    reported = quarantine(inbox, "reported", resumable=False)
    inbox.publish_many([inbox.publication(max_attempts=2)] * 3)
    inbox.take()
    pass_time(database, 70)
    inbox.run_due()
    options = ClaimOptions(projects=(inbox.tenant.projects["p"],))
    remove = partial(cancel_for_removal, recipient_id=inbox.id, actor="test", limit=10)
    for name, work in {
        "receipt": partial(is_unreported, event_id=overdue.id),
        "last attempt": partial(claim, agent=inbox.agent, request=options),
        "resume": resuming(inbox, "held", held, consumer="laptop"),
        "withdraw": resuming(inbox, "reported", reported, consumer="laptop"),
        "overdue": report_overdue_quarantines,
        "restart": partial(release_consumer, agent=inbox.agent, consumer="laptop"),
        "removal": remove,
        "end of removal": remove,
    }.items():
        cost = cost_of(database, work)
        assert cost.rows <= MAX_ROWS, (name, cost.rows, cost.statements)
    assert [inbox.row(event.id).claim_generation for event in (held, reported)] == [2, 2]
    assert not inbox.run(partial(is_unreported, event_id=abandoned.id))
