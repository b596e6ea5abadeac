"""Tests for delivery reports, which notify a producer when its event does not complete."""

from __future__ import annotations

import orjson
import pytest

from restante.lifecycle import State
from restante.storage.ids import Prefix, encode_id
from testkit.factories import Mailbox, Tenant, pass_time

ALL = frozenset({"quarantined", "expired", "cancelled"})


@pytest.fixture
def producer(tenant: Tenant) -> Mailbox:
    return tenant.agent()


def reports(producer: Mailbox) -> list[dict[str, object]]:
    return [orjson.loads(text) for text in producer.page(limit=50).events]


@pytest.mark.parametrize("end", ["quarantined", "expired", "cancelled", "retention", "scheduled"])
def test_unsuccessful_outcome_is_reported(mail: Mailbox, producer: Mailbox, end: str) -> None:
    members = {"expires_in_seconds": 5} if end == "expired" else {}
    if end == "scheduled":
        members = {"delay_seconds": 50}
    event = mail.publish(
        producer=producer.agent, report=ALL, correlation_id="c", **members
    ).event_id
    match end:
        case "quarantined":
            mail.reject(mail.take_one())
        case "expired":
            pass_time(mail.database, 5)
            mail.run_due()
        case "cancelled" | "scheduled":
            mail.cancel(event, "no longer")
        case "retention":
            pass_time(mail.database, days=31)
            mail.retain()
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
    assert payload["recipient_id"] == mail.agent.public_id
    assert producer.take_one().told["payload"] == payload


def test_only_requested_outcomes_are_reported_to_agents(mail: Mailbox, producer: Mailbox) -> None:
    only = frozenset({"expired"})
    mail.publish(producer=producer.agent, report=only)
    mail.reject(mail.take_one())
    mail.publish(producer=producer.agent, report=ALL)
    mail.ack(mail.take_one())
    mail.publish(report=ALL)
    mail.reject(mail.take_one())
    assert reports(producer) == []


def test_removed_producer_gets_no_report(mail: Mailbox, producer: Mailbox) -> None:
    event = mail.publish(producer=producer.agent, report=ALL).event_id
    producer.run(producer.removing())
    mail.cancel(event)
    assert producer.inbox_row().head == 0
    assert mail.state(event) is State.CANCELLED


def test_agent_can_report_to_itself(mail: Mailbox) -> None:
    event = mail.publish(producer=mail.agent, report=ALL).event_id
    mail.reject(mail.take_one())
    (report,) = mail.take()
    assert report.told["payload"]["event_id"] == encode_id(Prefix.EVENT, event)
    mail.ack(report)
