"""Tests for paginating receipts."""

from __future__ import annotations

import pytest

from restante.ids import Prefix, encode_id
from restante.inbox.reading import receipts
from restante.inbox.reading.receipts import ReceiptQuery, list_receipts
from restante.models.accounts import PrincipalKind
from restante.permissions.principal import Principal
from restante.permissions.scopes import TenantScope
from tests.support.factories import AgentInbox, Tenant, pass_time


def page(inbox: AgentInbox, by: Principal, **query: object) -> tuple[list[str], str | None]:
    """Return the event IDs of a page and the next page token."""
    request = ReceiptQuery(**query)  # type: ignore[arg-type]  # as named
    receipts, token = inbox.run(lambda session: list_receipts(session, by, request))
    return [receipt["event_id"] for receipt in receipts], token


def publish_as(inbox: AgentInbox, by: Principal, **members: object) -> str:
    event = inbox.publish(producer=by, correlation_id="c", **members)
    return encode_id(Prefix.EVENT, event.event_id)


@pytest.fixture
def other(tenant: Tenant) -> Principal:
    return tenant.principal(PrincipalKind.SERVICE, [TenantScope.EVENTS_PUBLISH])


def test_page_skips_events_of_other_producers(inbox: AgentInbox, other: Principal) -> None:
    for _ in range(3):
        publish_as(inbox, inbox.tenant.service)
    own = [publish_as(inbox, other)]
    for _ in range(3):
        publish_as(inbox, inbox.tenant.service)
    own += [publish_as(inbox, other), publish_as(inbox, other, delay_seconds=60)]
    publish_as(inbox, inbox.tenant.service, delay_seconds=60)
    for query in ({"correlation_id": "c"}, {"recipient_id": inbox.id}):
        assert page(inbox, other, **query, limit=3) == (own, None)
        first, token = page(inbox, other, **query, limit=2)
        assert (first, token is None) == (own[:2], False)
        assert page(inbox, other, **query, limit=2, page_token=token) == (own[2:], None)


def test_page_stops_at_the_scan_limit(
    inbox: AgentInbox, other: Principal, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(receipts, "PAGE_EXAMINED", 4)
    for _ in range(6):
        publish_as(inbox, inbox.tenant.service)
    own = publish_as(inbox, other)
    for query in ({"correlation_id": "c"}, {"recipient_id": inbox.id}):
        empty, token = page(inbox, other, **query)
        assert empty == []
        assert page(inbox, other, **query, page_token=token) == ([own], None)


def test_archived_events_are_listed_in_order(inbox: AgentInbox) -> None:
    service = inbox.tenant.service
    quarantined = publish_as(inbox, service)
    inbox.reject(inbox.take_one())
    done = publish_as(inbox, service)
    inbox.ack(inbox.take_one())
    pass_time(inbox.database, days=31)
    young = publish_as(inbox, service)
    assert inbox.retain() == 1
    everything = [quarantined, done, young]
    for query in ({"correlation_id": "c"}, {"recipient_id": inbox.id}):
        assert page(inbox, service, **query) == (everything, None)
        first, token = page(inbox, service, **query, limit=1)
        assert first == [quarantined]
        assert page(inbox, service, **query, page_token=token) == (everything[1:], None)
