"""Tests for storing and replaying results by `Idempotency-Key`."""

from __future__ import annotations

from typing import Any

import pytest
from sqlalchemy.orm import Session

from restante.errors import IdempotencyKeyReused
from restante.inbox.publishing.idempotency import replay_or_reserve, request_hash, store_result
from restante.inbox.publishing.publish import publish
from restante.models.accounts import PrincipalKind
from restante.models.inbox import IdempotencyKey
from restante.permissions.principal import Principal
from restante.storage.clock import database_now
from tests.restante.snapshot import unchanged
from tests.support.factories import AgentInbox, Tenant, pass_time

pytestmark = pytest.mark.quick

HASHED = request_hash("POST", "/api/v1/events", b"{}")


def request(
    inbox: AgentInbox, by: Principal | None = None, key: str = "k", hashed: bytes = HASHED
) -> Any:
    service = inbox.tenant.service

    def work(session: Session) -> Any:
        stored = replay_or_reserve(session, by or service, key, hashed)
        if stored is not None:
            return stored
        (published,) = publish(session, service, [inbox.publication()])
        store_result(session, by or service, key, {"ids": [published.event_id.hex()]})
        return None

    return inbox.run(work)


def test_repeated_request_returns_the_original_ids(inbox: AgentInbox) -> None:
    assert request(inbox) is None
    event = inbox.take_one()
    with unchanged(inbox.database):
        assert request(inbox) == {"ids": [event.id.hex()]}
    inbox.ack(event)
    assert request(inbox) == {"ids": [event.id.hex()]}


@pytest.mark.parametrize(
    "other",
    [("PUT", "/api/v1/events", b"{}"), ("POST", "/x", b"{}"), ("POST", "/api/v1/events", b"")],
)
def test_key_reuse_with_a_different_request_is_rejected(
    inbox: AgentInbox, other: tuple[str, str, bytes]
) -> None:
    request(inbox)
    with unchanged(inbox.database), pytest.raises(IdempotencyKeyReused):
        request(inbox, hashed=request_hash(*other))


def test_request_hash_separates_path_and_body() -> None:
    assert request_hash("POST", "/a", b"b") != request_hash("POST", "/ab", b"")


def test_failed_request_does_not_store_its_key(inbox: AgentInbox) -> None:
    def refused(session: Session) -> None:
        assert replay_or_reserve(session, inbox.tenant.service, "k", HASHED) is None
        raise ZeroDivisionError

    with unchanged(inbox.database), pytest.raises(ZeroDivisionError):
        inbox.run(refused)
    assert request(inbox, hashed=b"x" * 32) is None


def test_key_is_scoped_to_the_principal_and_compared_exactly(
    inbox: AgentInbox, tenant: Tenant
) -> None:
    other = tenant.principal(PrincipalKind.SERVICE, [])
    assert request(inbox) is None
    assert request(inbox, other) is None
    assert request(inbox, key="K") is None
    assert request(inbox, key="k ") is None
    assert inbox.inbox_row().head == 4


def test_key_outlives_its_events(inbox: AgentInbox) -> None:
    before = inbox.run(database_now)
    request(inbox)
    row = inbox.run(lambda s: s.execute(IdempotencyKey.__table__.select()).one())
    assert (row.expires_at - before).days >= 59
    pass_time(inbox.database, days=31)
    inbox.retain()
    assert request(inbox)["ids"]
