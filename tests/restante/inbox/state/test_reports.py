"""Tests for delivery reports, which notify a producer when its event does not complete."""

from __future__ import annotations

import orjson
import pytest

from restante.ids import Prefix, encode_id
from restante.lifecycle import State
from tests.support.factories import AgentInbox, Tenant, pass_time

ALL = frozenset({"quarantined", "expired", "cancelled"})


@pytest.fixture
def producer(tenant: Tenant) -> AgentInbox:
    return tenant.agent()


def reports(producer: AgentInbox) -> list[dict[str, object]]:
    return [orjson.loads(text) for text in producer.page(limit=50).events]


@pytest.mark.parametrize("end", ["quarantined", "expired", "cancelled", "retention", "scheduled"])
def test_unsuccessful_outcome_is_reported(
    inbox: AgentInbox, producer: AgentInbox, end: str
) -> None:
    members = {"expires_in_seconds": 5} if end == "expired" else {}
    if end == "scheduled":
        members = {"delay_seconds": 50}
    event = inbox.publish(
        producer=producer.agent, report=ALL, correlation_id="c", **members
    ).event_id
    match end:
        case "quarantined":
            inbox.reject(inbox.take_one())
        case "expired":
            pass_time(inbox.database, 5)
            inbox.run_due()
        case "cancelled" | "scheduled":
            inbox.cancel(event, "no longer")
        case "retention":
            pass_time(inbox.database, days=31)
            inbox.retain()
    (report,) = reports(producer)
    status = {"retention": "expired", "scheduled": "cancelled"}.get(end, end)
    reason = {
        "quarantined": "rejected",
        "expired": "expires_at",
        "retention": "retention",
    }.get(end, "no longer")
    assert (report["type"], report["project"], report["correlation_id"]) == (
        "delivery_report",
        "p",
        "c",
    )
    assert (report["producer"]["kind"], report["producer"]["name"]) == ("server", "restante")
    assert report["causation_id"] == encode_id(Prefix.EVENT, event)
    payload = report["payload"]
    assert (payload["event_id"], payload["status"], payload["reason"]) == (
        encode_id(Prefix.EVENT, event),
        status,
        reason,
    )
    assert payload["recipient_id"] == inbox.agent.public_id
    assert producer.take_one().json["payload"] == payload


def test_only_requested_outcomes_are_reported_to_agents(
    inbox: AgentInbox, producer: AgentInbox
) -> None:
    only = frozenset({"expired"})
    inbox.publish(producer=producer.agent, report=only)
    inbox.reject(inbox.take_one())
    inbox.publish(producer=producer.agent, report=ALL)
    inbox.ack(inbox.take_one())
    inbox.publish(report=ALL)
    inbox.reject(inbox.take_one())
    assert reports(producer) == []


def test_removed_producer_gets_no_report(inbox: AgentInbox, producer: AgentInbox) -> None:
    event = inbox.publish(producer=producer.agent, report=ALL).event_id
    producer.run(producer.removing())
    inbox.cancel(event)
    assert producer.inbox_row().head == 0
    assert inbox.state(event) is State.CANCELLED


def test_agent_can_report_to_itself(inbox: AgentInbox) -> None:
    event = inbox.publish(producer=inbox.agent, report=ALL).event_id
    inbox.reject(inbox.take_one())
    (report,) = inbox.take()
    assert report.json["payload"]["event_id"] == encode_id(Prefix.EVENT, event)
    inbox.ack(report)
