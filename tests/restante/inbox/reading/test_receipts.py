"""Tests for the receipts that show producers the status of their events."""

from __future__ import annotations

from typing import Any

import orjson
import pytest

from restante.errors import InsufficientScope, NotFound, PageTokenInvalid
from restante.ids import Prefix, encode_id, new_id
from restante.inbox.reading.receipts import ReceiptQuery, get_receipt, list_receipts
from restante.models.accounts import PrincipalKind
from restante.permissions.principal import Principal
from restante.permissions.scopes import ProjectScope, ScopeAction, TenantScope
from tests.support.factories import AgentInbox, Tenant, make_tenant, pass_time


def read_receipt(inbox: AgentInbox, event_id: bytes, by: Principal | None = None) -> dict[str, Any]:
    producer = by or inbox.tenant.service
    receipt = inbox.run(lambda session: get_receipt(session, producer, event_id))
    return orjson.loads(orjson.dumps(receipt))


def list_page(
    inbox: AgentInbox, by: Principal, **query: Any
) -> tuple[list[dict[str, Any]], str | None]:
    return inbox.run(lambda session: list_receipts(session, by, ReceiptQuery(**query)))


@pytest.fixture(autouse=True)
def _page_token_key(inbox: AgentInbox) -> None:
    inbox.database.context.page_token_keys = [b"k" * 32]


def test_receipt_tracks_each_stage(inbox: AgentInbox) -> None:
    event = inbox.publish(delay_seconds=5, correlation_id="c").event_id
    assert [read_receipt(inbox, event)[m] for m in ("stage", "status")] == ["accepted", "scheduled"]
    pass_time(inbox.database, 5)
    inbox.run_due()
    assert [read_receipt(inbox, event)[m] for m in ("stage", "status")] == ["available", "pending"]
    held = inbox.take_one()
    assert [read_receipt(inbox, event)[m] for m in ("stage", "status")] == ["claimed", "claimed"]
    inbox.release(held)
    assert [read_receipt(inbox, event)[m] for m in ("stage", "status")] == ["claimed", "pending"]
    inbox.ack(inbox.take_one(), b'{"r":1}')
    receipt = read_receipt(inbox, event)
    assert [receipt[m] for m in ("stage", "status", "result")] == [
        "completed",
        "completed",
        {"r": 1},
    ]
    assert (
        receipt["accepted_at"]
        < receipt["available_at"]
        <= receipt["claimed_at"]
        < receipt["completed_at"]
    )
    assert receipt["correlation_id"] == "c"
    pass_time(inbox.database, days=31)
    inbox.retain()
    assert read_receipt(inbox, event) == receipt


@pytest.mark.parametrize("end", ["quarantined", "cancelled", "expired"])
def test_receipt_shows_unsuccessful_outcomes(inbox: AgentInbox, end: str) -> None:
    event = inbox.publish(expires_in_seconds=50).event_id
    match end:
        case "quarantined":
            inbox.reject(inbox.take_one())
        case "cancelled":
            inbox.cancel(event)
        case "expired":
            pass_time(inbox.database, 50)
            inbox.run_due()
    receipt = read_receipt(inbox, event)
    assert (receipt["stage"], receipt["status"]) == (end, end)
    assert receipt[f"{end}_at"] is not None


def test_receipt_is_visible_only_to_producer_and_readers(inbox: AgentInbox, tenant: Tenant) -> None:
    publishing = [ProjectScope("p", ScopeAction.PUBLISH)]
    producer = tenant.principal(PrincipalKind.AGENT, publishing)
    twin = tenant.principal(PrincipalKind.AGENT, publishing)
    nobody = tenant.principal(PrincipalKind.SERVICE, [TenantScope.AUDIT_READ])
    foreign = make_tenant(inbox.database).service
    event = inbox.publish(producer=producer).event_id
    assert read_receipt(inbox, event, producer)["producer"]["id"] == producer.public_id
    assert read_receipt(inbox, event)["event_id"] == encode_id(Prefix.EVENT, event)
    for other in (twin, foreign):
        with pytest.raises(NotFound):
            read_receipt(inbox, event, other)
    with pytest.raises(NotFound):
        read_receipt(inbox, new_id(), producer)
    with pytest.raises(InsufficientScope):
        read_receipt(inbox, event, nobody)


@pytest.mark.parametrize("by", ["correlation", "recipient"])
def test_pagination_returns_every_receipt_once(inbox: AgentInbox, tenant: Tenant, by: str) -> None:
    producer = tenant.principal(PrincipalKind.AGENT, [ProjectScope("p", ScopeAction.PUBLISH)])
    mine = [
        inbox.publish(producer=producer, correlation_id="c", delay_seconds=delay).event_id
        for delay in (None, None, 60, None, 60)
    ]
    inbox.publish(correlation_id="c")
    inbox.publish(producer=producer, correlation_id="d", recipients=(tenant.agent().id,))
    query = {"correlation_id": "c"} if by == "correlation" else {"recipient_id": inbox.id}
    seen, token = [], None
    for _ in range(9):
        page, token = list_page(inbox, producer, limit=2, page_token=token, **query)
        assert len(page) <= 2
        seen += [r["event_id"] for r in page]
        if token is None:
            break
    assert sorted(seen) == sorted(encode_id(Prefix.EVENT, e) for e in mine)
    assert len(seen) == len(set(seen))


def test_page_token_is_bound_to_query_and_caller(inbox: AgentInbox, tenant: Tenant) -> None:
    producer = tenant.principal(PrincipalKind.AGENT, [ProjectScope("p", ScopeAction.PUBLISH)])
    for _ in range(3):
        inbox.publish(producer=producer, correlation_id="c")
    _, token = list_page(inbox, producer, correlation_id="c", limit=1)
    assert token is not None
    wrong = [token[:-2] + ("AA" if token[-2:] != "AA" else "BB"), "", "x", "é", token + "AAAA"]
    for altered in wrong:
        with pytest.raises(PageTokenInvalid):
            list_page(inbox, producer, correlation_id="c", limit=1, page_token=altered)
    with pytest.raises(PageTokenInvalid):
        list_page(inbox, producer, correlation_id="d", limit=1, page_token=token)
    with pytest.raises(PageTokenInvalid):
        list_page(inbox, tenant.service, correlation_id="c", limit=1, page_token=token)


def test_list_excludes_other_tenants(inbox: AgentInbox, tenant: Tenant) -> None:
    foreign = make_tenant(inbox.database).agent()
    foreign.publish()
    assert list_page(inbox, tenant.service, recipient_id=foreign.id) == ([], None)
