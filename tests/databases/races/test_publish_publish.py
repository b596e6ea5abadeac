"""Concurrent publishers that share an idempotency key or an inbox."""

from __future__ import annotations

from collections.abc import Callable

import orjson
import pytest
from sqlalchemy.orm import Session

from restante.errors import IdempotencyInFlight, IdempotencyKeyReused
from restante.inbox.publishing.idempotency import replay_or_reserve, request_hash, store_result
from restante.inbox.publishing.publish import publish
from tests.databases.races.players import Player, at_once
from tests.databases.races.verbs import publishing
from tests.support.factories import AgentInbox, Tenant

pytestmark = pytest.mark.servers_only


def test_concurrent_publishes_with_one_key_create_one_event(inbox: AgentInbox) -> None:
    first = Player(inbox.database, publishing(inbox, idempotency_key="k"), holding=True)
    second = Player(inbox.database, publishing(inbox, idempotency_key="k"))
    second.wait_until_blocked()
    (result,) = first.commit()
    (again,) = second.answer()
    assert (again.event_id, again.sequence_number, again.existing) == (result.event_id, 1, True)
    assert inbox.inbox_row().head == 1


def test_reused_key_with_different_body_is_rejected(inbox: AgentInbox) -> None:
    first = Player(inbox.database, publishing(inbox, idempotency_key="k"), holding=True)
    second = Player(inbox.database, publishing(inbox, idempotency_key="k", payload=b"{}"))
    second.wait_until_blocked()
    first.commit()
    with pytest.raises(IdempotencyKeyReused):
        second.answer()
    assert inbox.inbox_row().head == 1


def test_key_is_reusable_after_rollback(inbox: AgentInbox) -> None:
    first = Player(inbox.database, publishing(inbox, idempotency_key="k"), holding=True)
    second = Player(inbox.database, publishing(inbox, idempotency_key="k", payload=b"{}"))
    second.wait_until_blocked()
    first.roll_back()
    (result,) = second.answer()
    assert (result.sequence_number, result.existing) == (1, False)


def request(inbox: AgentInbox, body: bytes = b"{}") -> Callable[[Session], object]:
    """Publish as the API does: reserve the key, publish, then store the result."""
    hashed = request_hash("POST", "/api/v1/events", body)

    def work(session: Session) -> object:
        service = inbox.tenant.service
        result = replay_or_reserve(session, service, "key", hashed)
        if result is not None:
            return result
        published = publish(session, service, [inbox.publication()])
        store_result(session, service, "key", [p.event_id.hex() for p in published])
        return None

    return work


def test_key_in_flight_is_rejected_without_waiting(inbox: AgentInbox) -> None:
    first = Player(inbox.database, request(inbox), holding=True)
    for body in (b"{}", b'{"another":1}'):
        second = Player(inbox.database, request(inbox, body))
        with pytest.raises(IdempotencyInFlight):
            second.answer()
        assert second.tries == 1
    assert first.commit() is None
    (event,) = inbox.run(request(inbox))
    assert inbox.row(bytes.fromhex(event)).sequence_number == 1
    with pytest.raises(IdempotencyKeyReused):
        inbox.run(request(inbox, b'{"another":1}'))


def test_crashed_request_frees_its_key(inbox: AgentInbox) -> None:
    first = Player(inbox.database, request(inbox), holding=True)
    first.roll_back()
    assert inbox.run(request(inbox, b'{"another":1}')) is None
    assert inbox.inbox_row().head == 1


def test_concurrent_replays_both_return_the_stored_result(inbox: AgentInbox) -> None:
    inbox.run(request(inbox))
    first = Player(inbox.database, request(inbox), holding=True)
    second = Player(inbox.database, request(inbox))
    assert second.answer() == first.commit() is not None


def test_concurrent_identical_requests_create_one_event(inbox: AgentInbox) -> None:
    outcomes = at_once(inbox.database, [request(inbox) for _ in range(5)])
    assert outcomes.count(None) == 1
    for outcome in outcomes:
        assert outcome is None or isinstance(outcome, (list, IdempotencyInFlight)), outcome
    assert inbox.inbox_row().head == 1


def test_opposite_fan_outs_do_not_deadlock(tenant: Tenant) -> None:
    boxes = [tenant.agent() for _ in range(4)]
    there = tuple(box.id for box in boxes)
    works = [
        publishing(boxes[0], recipients=there[::step], ordering_key="k", idempotency_key=f"{n}")
        for n, step in enumerate([1, -1] * 6)
    ]
    database = tenant.database
    for part in (works[:6], works[6:]):
        for outcome in at_once(database, part):
            assert len(outcome) == 4
    for box in boxes:
        assert box.inbox_row().head == 12
    # Events of one call share created_at, so this compares the order of calls.
    orders = [[orjson.loads(e)["created_at"] for e in box.page(limit=50).events] for box in boxes]
    assert orders[0] == orders[1] == orders[2] == orders[3]
    assert database.retries == {}


def test_separate_publishes_in_opposite_order_do_not_deadlock(tenant: Tenant) -> None:
    one, two = tenant.agent(), tenant.agent()

    def both(boxes: list[AgentInbox]) -> Callable[[Session], object]:
        def work(session: Session) -> object:
            for box in boxes:
                publish(session, tenant.service, [box.publication()])
            return None

        return work

    at_once(tenant.database, [both([one, two]), both([two, one])] * 3)
    assert (one.inbox_row().head, two.inbox_row().head) == (6, 6)
    assert tenant.database.retries == {}
