"""Tests for a publication's `idempotency_key`, which is unique per producer and recipient."""

from __future__ import annotations

from datetime import timedelta

import pytest

from restante.errors import IdempotencyKeyReused, ValidationFailed
from restante.lifecycle import State
from restante.permissions.principal import PrincipalKind
from restante.permissions.scopes import TenantScope
from restante.storage.clock import database_now
from testkit.factories import Mailbox, Tenant, pass_time
from tests.restante.snapshot import unchanged


def test_same_key_and_body_return_the_existing_event(mail: Mailbox) -> None:
    first = mail.publish(idempotency_key="k")
    with unchanged(mail.database):
        again = mail.publish(idempotency_key="k", traceparent="another")
    assert (again.event_id, again.sequence_number) == (first.event_id, 1)
    assert (first.existing, again.existing) == (False, True)


def test_repeat_returns_the_current_state(mail: Mailbox) -> None:
    first = mail.publish(idempotency_key="k")
    mail.ack(mail.take_one())
    assert mail.publish(idempotency_key="k").state is State.COMPLETED
    pass_time(mail.database, days=31)
    assert mail.retain() == 1
    archived = mail.publish(idempotency_key="k")
    assert (archived.event_id, archived.existing) == (first.event_id, True)
    assert archived.state is State.COMPLETED
    later = mail.publish(idempotency_key="l", delay_seconds=9)
    again = mail.publish(idempotency_key="l", delay_seconds=9)
    assert (again.event_id, again.state) == (later.event_id, State.SCHEDULED)


@pytest.mark.parametrize(
    "other", [{"payload": b"{}"}, {"type": "u"}, {"priority": 1}, {"delay_seconds": 1}], ids=str
)
def test_same_key_with_a_different_body_rejects_the_batch(
    mail: Mailbox, other: dict[str, object]
) -> None:
    mail.publish(idempotency_key="k")
    with unchanged(mail.database), pytest.raises(IdempotencyKeyReused):
        mail.publish_many([mail.publication(), mail.publication(idempotency_key="k", **other)])


def test_duplicate_key_in_one_batch_is_rejected(mail: Mailbox) -> None:
    with unchanged(mail.database), pytest.raises(ValidationFailed) as refused:
        mail.publish_many([mail.publication(idempotency_key="k") for _ in range(2)])
    assert refused.value.members["errors"][0]["pointer"] == "/events/1/idempotency_key"


def test_key_is_scoped_to_producer_and_recipient(mail: Mailbox, tenant: Tenant) -> None:
    other = tenant.agent()
    second = tenant.principal(PrincipalKind.SERVICE, [TenantScope.EVENTS_PUBLISH])
    published = [
        mail.publish(idempotency_key="k"),
        mail.publish(idempotency_key="k", producer=second),
        other.publish(idempotency_key="k"),
    ]
    assert [p.existing for p in published] == [False] * 3
    both = mail.publish_many(
        [mail.publication(idempotency_key="k", recipients=(other.id, mail.id, tenant.agent().id))]
    )
    assert [p.existing for p in both] == [True, True, False]
    assert [p.event_id for p in both[:2]] == [published[2].event_id, published[0].event_id]


def test_keys_are_compared_exactly(mail: Mailbox) -> None:
    keys = ["k", "K", "k ", " k", "\u00e9", "e\u0301"]
    published = [mail.publish(idempotency_key=key) for key in keys]
    assert [p.existing for p in published] == [False] * len(keys)


def test_retry_after_expires_at_returns_the_existing_event(mail: Mailbox) -> None:
    fields = {"idempotency_key": "k", "expires_at": mail.run(database_now) + timedelta(seconds=60)}
    first = mail.publish(**fields)
    pass_time(mail.database, 61)
    again = mail.publish(**fields)
    assert (again.event_id, again.existing) == (first.event_id, True)
    with pytest.raises(ValidationFailed):
        mail.publish(recipients=(mail.id, mail.tenant.agent().id), **fields)
