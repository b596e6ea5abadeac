"""A group commit never waits for an inbox that another transaction has locked."""

from __future__ import annotations

from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from sqlalchemy import text
from sqlalchemy.exc import OperationalError
from sqlalchemy.orm import Session

from restante.errors import IdempotencyInFlight, OutcomeUnknown
from restante.inbox.leasing.exchange import settle_and_claim
from restante.inbox.leasing.settle import Ack, Reject
from restante.inbox.publishing.publish import publish_requests
from restante.lifecycle import State
from restante.storage.group_commit import GroupCommitter, Postponed
from restante.storage.transaction import is_lock_conflict
from tests.databases.races.players import TIMEOUT_SECONDS, Player, hold_inbox_lock
from tests.databases.races.verbs import acking, publishing
from tests.support.databases.locks import connection_id, wait_until_blocked
from tests.support.factories import AgentInbox, Tenant
from tests.support.groups import exchange_request, publish_request, run_group

pytestmark = pytest.mark.servers_only


def test_locked_inbox_postpones_only_its_own_request(inbox: AgentInbox, tenant: Tenant) -> None:
    other, holder = tenant.agent(), hold_inbox_lock(inbox)
    group = [publish_request(inbox, key="a"), publish_request(other, key="b")]
    postponed, served = run_group(inbox, publish_requests, *group)
    assert (postponed, served.events[0]["sequence_number"]) == (Postponed(inbox.id), 1)
    holder.roll_back()
    assert not run_group(inbox, publish_requests, group[0])[0].replayed


def test_postponed_request_holds_its_key_but_not_the_queue(
    inbox: AgentInbox, tenant: Tenant
) -> None:
    other, holder, committer = (
        tenant.agent(),
        hold_inbox_lock(inbox),
        GroupCommitter(inbox.database),
    )
    connections: list[int] = []

    def operation(session: Session, requests: Sequence[Any]) -> Any:
        connections.append(connection_id(session.connection()))
        return publish_requests(session, requests)

    request = publish_request(inbox, key="a")
    with ThreadPoolExecutor() as threads:
        waiting = threads.submit(committer.run, operation, request)
        wait_until_blocked(inbox.database.engine, lambda: connections[-1] if connections else None)
        committer.run(operation, publish_request(other))
        with pytest.raises(IdempotencyInFlight):
            committer.run(operation, request)
        holder.roll_back()
        assert waiting.result(TIMEOUT_SECONDS).events[0]["sequence_number"] == 1
    assert (len(inbox.take()), len(other.take())) == (1, 1)


def test_group_does_not_wait_for_the_inbox_of_a_delivery_report(
    inbox: AgentInbox, tenant: Tenant
) -> None:
    producer = tenant.agent()
    inbox.publish(producer=producer.agent, report=frozenset({"quarantined"}))
    event, holder = inbox.take_one(), hold_inbox_lock(producer)
    request = exchange_request(inbox, Reject(event.id, event.generation, "invalid"))
    with pytest.raises(OperationalError) as raised:
        run_group(inbox, settle_and_claim, request)
    assert "NOWAIT" in str(raised.value.statement)
    assert is_lock_conflict(raised.value)
    assert inbox.state(event.id) is State.CLAIMED
    holder.roll_back()
    run_group(inbox, settle_and_claim, request)
    assert len(producer.take()) == 1


def test_locked_ordering_key_postpones_only_its_own_request(
    inbox: AgentInbox, tenant: Tenant
) -> None:
    other = tenant.agent()
    for recipient in (inbox, other):
        recipient.publish(ordering_key="k")
        recipient.publish()
    blocked, free = inbox.take_one(), other.take_one()
    publisher = Player(inbox.database, publishing(inbox, ordering_key="k"), holding=True)
    group = [
        exchange_request(inbox, Reject(blocked.id, blocked.generation, "invalid")),
        exchange_request(other, Ack(free.id, free.generation)),
    ]
    postponed, served = run_group(inbox, settle_and_claim, *group)
    assert (postponed, len(served.claimed.events)) == (Postponed(inbox.id), 1)
    assert (inbox.state(blocked.id), other.state(free.id)) == (State.CLAIMED, State.COMPLETED)
    publisher.roll_back()
    assert len(inbox.take()) == 1


def test_locked_event_fails_the_group_and_counts_a_retry(inbox: AgentInbox) -> None:
    inbox.publish()
    event, database = inbox.take_one(), inbox.database
    holder = Player(database, acking(inbox, event), holding=True)
    before = database.retries.total()
    with pytest.raises(OperationalError):
        run_group(inbox, settle_and_claim, exchange_request(inbox, Ack(event.id, event.generation)))
    assert database.retries.total() == before + 1
    holder.roll_back()


def test_connection_lost_at_commit_is_an_unknown_outcome(inbox: AgentInbox) -> None:
    runs = []

    def operation(session: Session, requests: Sequence[None]) -> Sequence[None]:
        runs.append(connection_id(session.connection()))
        with inbox.database.engine.connect() as other:
            other.execute(text(f"KILL {runs[0]}"))
        return requests

    with pytest.raises(OutcomeUnknown):
        GroupCommitter(inbox.database).run(operation, None)
    assert len(runs) == 1
