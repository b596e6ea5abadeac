"""Tests for a publication's `idempotency_key`, which is unique per producer and recipient."""

from __future__ import annotations

from datetime import timedelta

import pytest

from restante.errors import IdempotencyKeyReused, ValidationFailed
from restante.lifecycle import State
from restante.models.accounts import PrincipalKind
from restante.permissions.scopes import TenantScope
from restante.storage.clock import database_now
from tests.restante.snapshot import unchanged
from tests.support.factories import AgentInbox, Tenant, pass_time


def test_same_key_and_body_return_the_existing_event(inbox: AgentInbox) -> None:
    first = inbox.publish(idempotency_key="k")
    with unchanged(inbox.database):
        again = inbox.publish(idempotency_key="k", traceparent="another")
    assert (again.event_id, again.sequence_number) == (first.event_id, 1)
    assert (first.existing, again.existing) == (False, True)


def test_repeat_returns_the_current_state(inbox: AgentInbox) -> None:
    first = inbox.publish(idempotency_key="k")
    inbox.ack(inbox.take_one())
    assert inbox.publish(idempotency_key="k").state is State.COMPLETED
    pass_time(inbox.database, days=31)
    assert inbox.retain() == 1
    archived = inbox.publish(idempotency_key="k")
    assert (archived.event_id, archived.existing) == (first.event_id, True)
    assert archived.state is State.COMPLETED
    later = inbox.publish(idempotency_key="l", delay_seconds=9)
    again = inbox.publish(idempotency_key="l", delay_seconds=9)
    assert (again.event_id, again.state) == (later.event_id, State.SCHEDULED)


@pytest.mark.parametrize(
    "other", [{"payload": b"{}"}, {"type": "u"}, {"priority": 1}, {"delay_seconds": 1}], ids=str
)
def test_same_key_with_a_different_body_rejects_the_batch(
    inbox: AgentInbox, other: dict[str, object]
) -> None:
    inbox.publish(idempotency_key="k")
    with unchanged(inbox.database), pytest.raises(IdempotencyKeyReused):
        inbox.publish_many([inbox.publication(), inbox.publication(idempotency_key="k", **other)])


def test_duplicate_key_in_one_batch_is_rejected(inbox: AgentInbox) -> None:
    with unchanged(inbox.database), pytest.raises(ValidationFailed) as refused:
        inbox.publish_many([inbox.publication(idempotency_key="k") for _ in range(2)])
    assert refused.value.members["errors"][0]["pointer"] == "/events/1/idempotency_key"


def test_key_is_scoped_to_producer_and_recipient(inbox: AgentInbox, tenant: Tenant) -> None:
    other = tenant.agent()
    second = tenant.principal(PrincipalKind.SERVICE, [TenantScope.EVENTS_PUBLISH])
    published = [
        inbox.publish(idempotency_key="k"),
        inbox.publish(idempotency_key="k", producer=second),
        other.publish(idempotency_key="k"),
    ]
    assert [p.existing for p in published] == [False] * 3
    both = inbox.publish_many(
        [inbox.publication(idempotency_key="k", recipients=(other.id, inbox.id, tenant.agent().id))]
    )
    assert [p.existing for p in both] == [True, True, False]
    assert [p.event_id for p in both[:2]] == [published[2].event_id, published[0].event_id]


def test_keys_are_compared_exactly(inbox: AgentInbox) -> None:
    keys = ["k", "K", "k ", " k", "\u00e9", "e\u0301"]
    published = [inbox.publish(idempotency_key=key) for key in keys]
    assert [p.existing for p in published] == [False] * len(keys)


def test_retry_after_expires_at_returns_the_existing_event(inbox: AgentInbox) -> None:
    fields = {"idempotency_key": "k", "expires_at": inbox.run(database_now) + timedelta(seconds=60)}
    first = inbox.publish(**fields)
    pass_time(inbox.database, 61)
    again = inbox.publish(**fields)
    assert (again.event_id, again.existing) == (first.event_id, True)
    with pytest.raises(ValidationFailed):
        inbox.publish(recipients=(inbox.id, inbox.tenant.agent().id), **fields)
