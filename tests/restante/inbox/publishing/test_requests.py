"""A group of publish requests shares one transaction, and each request keeps its own outcome."""

from __future__ import annotations

from typing import Any

import pytest
from sqlalchemy import update

from restante import models
from restante.errors import IdempotencyKeyReused, InboxFull, RecipientRefused
from restante.ids import Prefix, decode_id
from restante.inbox.publishing.publish import publish_requests
from restante.lifecycle import State
from restante.storage.group_commit import GroupCommitter, Postponed, RunSeparately
from tests.restante.snapshot import unchanged
from tests.support.factories import AgentInbox, Tenant, make_tenant
from tests.support.groups import publish_request, run_group


def numbers(outcomes: list[Any]) -> list[int]:
    return [event["sequence_number"] for outcome in outcomes for event in outcome.events]


def test_requests_get_consecutive_numbers_in_each_inbox(inbox: AgentInbox, tenant: Tenant) -> None:
    other = tenant.agent()
    by_name = publish_request(inbox, address=inbox.agent.name)
    group = [publish_request(inbox), publish_request(other), by_name, publish_request(inbox)]
    assert numbers(run_group(inbox, publish_requests, *group)) == [1, 1, 2, 3]
    assert (len(inbox.take()), len(other.take())) == (3, 1)


def test_request_cannot_reach_a_recipient_of_another_tenant_in_its_group(inbox: AgentInbox) -> None:
    foreign = make_tenant(inbox.database).agent()
    by_id = publish_request(inbox, address=foreign.agent.public_id)
    by_name = publish_request(inbox, address=foreign.agent.name)
    own, *refused = run_group(inbox, publish_requests, publish_request(foreign), by_id, by_name)
    assert numbers([own]) == [1]
    assert [type(error) for error in refused] == [RecipientRefused] * 2
    assert refused[1].members["recipients"] == [foreign.agent.name]
    assert foreign.inbox_row().head == 1


def test_group_replays_rejects_and_stores_request_keys(inbox: AgentInbox) -> None:
    (first,) = run_group(inbox, publish_requests, publish_request(inbox, key="a"))
    run_group(inbox, publish_requests, publish_request(inbox, key="b"))
    repeat, reused, refused, new = run_group(
        inbox,
        publish_requests,
        publish_request(inbox, key="a"),
        publish_request(inbox, key="b", priority=1),
        publish_request(inbox, key="c", address="nobody"),
        publish_request(inbox, key="d"),
    )
    assert (repeat.replayed, repeat.events) == (True, first.events)
    assert (type(reused), type(refused)) == (IdempotencyKeyReused, RecipientRefused)
    again = [publish_request(inbox, key=key) for key in "cd"]
    unused, replayed = run_group(inbox, publish_requests, *again)
    assert (unused.replayed, replayed.replayed, replayed.events) == (False, True, new.events)
    assert inbox.inbox_row().head == 4


@pytest.mark.parametrize("field", ["key", "idempotency_key"])
def test_requests_with_the_same_key_are_separated(inbox: AgentInbox, field: str) -> None:
    request = publish_request(inbox, **{field: "same"})
    with unchanged(inbox.database), pytest.raises(RunSeparately):
        run_group(inbox, publish_requests, request, request)


def test_requests_with_one_ordering_key_leave_one_head(inbox: AgentInbox) -> None:
    run_group(inbox, publish_requests, *(publish_request(inbox, ordering_key=k) for k in "aaba"))
    rounds = []
    while claimed := inbox.take():
        rounds.append([(e.json["ordering_key"], e.json["fence"]) for e in claimed])
        for event in claimed:
            inbox.ack(event)
    assert rounds == [[("a", 1), ("b", 1)], [("a", 2)], [("a", 3)]]


def test_request_that_may_fill_its_inbox_is_postponed_alone(
    inbox: AgentInbox, tenant: Tenant
) -> None:
    other = tenant.agent()
    inbox.set_limits(max_pending=1)
    late = publish_request(inbox, key="late")
    group = [publish_request(inbox), late, publish_request(other)]
    first, postponed, third = run_group(inbox, publish_requests, *group)
    assert (numbers([first, third]), postponed) == ([1, 1], Postponed(inbox.id))
    committer = GroupCommitter(inbox.database)
    with unchanged(inbox.database), pytest.raises(InboxFull):
        committer.run(publish_requests, late)
    inbox.ack(inbox.take_one())
    assert numbers([committer.run(publish_requests, late)]) == [2]
    assert committer.run(publish_requests, late).replayed


def test_last_of_several_superseding_requests_remains(inbox: AgentInbox) -> None:
    group = [publish_request(inbox, supersedes_key="state")] * 3
    assert run_group(inbox, publish_requests, *group) == [Postponed(inbox.id)] * 3
    outcomes: Any = inbox.run(lambda session: publish_requests(session, group))
    ids = [decode_id(Prefix.EVENT, outcome.events[0]["event_id"]) or b"" for outcome in outcomes]
    assert list(map(inbox.state, ids)) == [State.CANCELLED, State.CANCELLED, State.CLAIMABLE]


def test_recipient_is_checked_for_the_project_of_each_request(inbox: AgentInbox) -> None:
    tenant = make_tenant(inbox.database, "p", "q")
    narrow = tenant.agent("p")
    group = [publish_request(narrow, project="p"), publish_request(narrow, project="q")]
    accepted, refused = run_group(inbox, publish_requests, *group)
    assert (numbers([accepted]), type(refused)) == ([1], RecipientRefused)


def test_full_tenant_does_not_fail_the_requests_of_other_tenants(inbox: AgentInbox) -> None:
    foreign = make_tenant(inbox.database).agent()
    limited = (
        update(models.accounts.Tenant)
        .where(models.accounts.Tenant.tenant_id == inbox.tenant.id)
        .values(max_pending=1)
    )
    inbox.run(lambda session: session.execute(limited))
    group = [publish_request(inbox), publish_request(inbox), publish_request(foreign)]
    first, postponed, third = run_group(inbox, publish_requests, *group)
    assert (numbers([first, third]), postponed) == ([1, 1], Postponed(inbox.tenant.id))
    with pytest.raises(InboxFull):
        GroupCommitter(inbox.database).run(publish_requests, group[1])
