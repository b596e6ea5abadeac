"""Tests for storing and replaying results by `Idempotency-Key`."""

from __future__ import annotations

from typing import Any

import pytest

from restante.errors import IdempotencyKeyReused
from restante.inbox.publishing.idempotency import replay_or_reserve, request_hash, store_result
from restante.inbox.publishing.publish import publish
from restante.permissions.principal import Principal, PrincipalKind
from restante.session import Session
from restante.storage.clock import database_now
from restante.storage.tables.inbox import idempotency_key
from testkit.factories import Mailbox, Tenant, pass_time
from tests.restante.snapshot import unchanged

HASHED = request_hash("POST", "/api/v1/events", b"{}")


def request(
    mail: Mailbox, by: Principal | None = None, key: str = "k", hashed: bytes = HASHED
) -> Any:
    service = mail.tenant.service

    def work(session: Session) -> Any:
        stored = replay_or_reserve(session, by or service, key, hashed)
        if stored is not None:
            return stored
        (published,) = publish(session, service, [mail.publication()])
        store_result(session, by or service, key, {"ids": [published.event_id.hex()]})
        return None

    return mail.run(work)


def test_repeated_request_returns_the_original_ids(mail: Mailbox) -> None:
    assert request(mail) is None
    event = mail.take_one()
    with unchanged(mail.database):
        assert request(mail) == {"ids": [event.id.hex()]}
    mail.ack(event)
    assert request(mail) == {"ids": [event.id.hex()]}


@pytest.mark.parametrize(
    "other",
    [("PUT", "/api/v1/events", b"{}"), ("POST", "/x", b"{}"), ("POST", "/api/v1/events", b"")],
)
def test_key_reuse_with_a_different_request_is_rejected(
    mail: Mailbox, other: tuple[str, str, bytes]
) -> None:
    request(mail)
    with unchanged(mail.database), pytest.raises(IdempotencyKeyReused):
        request(mail, hashed=request_hash(*other))


def test_request_hash_separates_path_and_body() -> None:
    assert request_hash("POST", "/a", b"b") != request_hash("POST", "/ab", b"")


def test_failed_request_does_not_store_its_key(mail: Mailbox) -> None:
    def refused(session: Session) -> None:
        assert replay_or_reserve(session, mail.tenant.service, "k", HASHED) is None
        raise ZeroDivisionError

    with unchanged(mail.database), pytest.raises(ZeroDivisionError):
        mail.run(refused)
    assert request(mail, hashed=b"x" * 32) is None


def test_key_is_scoped_to_the_principal_and_compared_exactly(mail: Mailbox, tenant: Tenant) -> None:
    other = tenant.principal(PrincipalKind.SERVICE, [])
    assert request(mail) is None
    assert request(mail, other) is None
    assert request(mail, key="K") is None
    assert request(mail, key="k ") is None
    assert mail.inbox_row().head == 4


def test_key_outlives_its_events(mail: Mailbox) -> None:
    before = mail.run(database_now)
    request(mail)
    row = mail.run(lambda s: s.execute(idempotency_key.select()).one())
    assert (row.expires_at - before).days >= 59
    pass_time(mail.database, days=31)
    mail.retain()
    assert request(mail)["ids"]
