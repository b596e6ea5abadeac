"""Pin the SQL statements that the hot paths send.

BEGIN and COMMIT are not counted. tests/support/databases/per_worker.py checks that no statement uses
RETURNING.
"""

from __future__ import annotations

from datetime import timedelta
from functools import partial
from typing import Any

import pytest

from restante.inbox.leasing.exchange import settle_and_claim
from restante.inbox.leasing.settle import Ack, Reject, Release
from restante.inbox.publishing.publish import publish_requests
from restante.inbox.reading import summary
from tests.restante.inbox.statement_names import SUMMARY_QUERY, record_statements
from tests.support.databases.per_worker import refuse_returning
from tests.support.factories import AgentInbox, Tenant
from tests.support.groups import exchange_request, publish_request, run_group

SIZES = pytest.mark.parametrize("size", [1, 100])


@SIZES
def test_publish_statements(inbox: AgentInbox, size: int) -> None:
    many = [inbox.publication() for _ in range(size)]
    inbox.publish()
    sent = record_statements(inbox.database, lambda: inbox.publish_many(many))
    content = ["INSERT restante_event_content"]
    if inbox.database.dialect == "mysql" and size == 100:
        content = ["SET", *content, "SET"]  # the envelope that all have in common, sent once
    rows = ["INSERT restante_agent_inbox", *content, "INSERT restante_queue_entry"]
    assert sent == [
        "SELECT restante_principal",
        "SELECT restante_inbox",
        *rows,
        "UPDATE restante_inbox",
        "INSERT restante_notification",
    ]


@pytest.mark.quick
@SIZES
@pytest.mark.innodb_only(reason="counts the statements of a claim")
def test_claim_statements(inbox: AgentInbox, size: int) -> None:
    inbox.publish_many(inbox.publication() for _ in range(size))
    sent = record_statements(inbox.database, lambda: inbox.take("p", limit=size))
    assert sent == [
        SUMMARY_QUERY,
        "SELECT restante_queue_entry",
        "UPDATE restante_agent_inbox",
        "DELETE restante_queue_entry",
        "INSERT restante_lease_entry",
        "SELECT restante_event_content",
    ]


@pytest.mark.innodb_only(reason="counts the statements of a claim")
def test_claim_id_adds_one_statement(inbox: AgentInbox) -> None:
    inbox.publish()
    sent = record_statements(inbox.database, lambda: inbox.take("p", claim_id="n" * 16))
    assert sent[1] == "INSERT restante_claim_record"
    assert len(sent) == 7


def test_empty_claim_reads_more_than_the_summary_only_in_an_idle_inbox(
    inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert len(record_statements(inbox.database, inbox.take)) == 2  # It finds the next timer.

    monkeypatch.setattr(summary, "BUSY_WINDOW", timedelta(hours=1))
    inbox.publish()
    inbox.take()
    assert record_statements(inbox.database, inbox.take) == [SUMMARY_QUERY]


@SIZES
def test_ack_statements(inbox: AgentInbox, size: int) -> None:
    inbox.publish_many(inbox.publication() for _ in range(size))
    orders = [Ack(e.id, e.generation) for e in inbox.take(limit=size)]
    sent = record_statements(inbox.database, lambda: inbox.settle(*orders))
    assert sent == [
        "SELECT restante_agent_inbox",
        "UPDATE restante_agent_inbox",
        "DELETE restante_lease_entry",
        "UPDATE restante_event_content",
    ]


@pytest.mark.parametrize("settlement", [Release, partial(Reject, reason="no")])
def test_batch_of_nacks_sends_as_many_statements_as_one(inbox: AgentInbox, settlement: Any) -> None:
    def record(size: int) -> list[str]:
        recipient = inbox.tenant.agent()
        recipient.publish_many(recipient.publication() for _ in range(size))
        settlements = [
            settlement(event.id, event.generation) for event in recipient.take(limit=size)
        ]
        return record_statements(recipient.database, lambda: recipient.settle(*settlements))

    assert record(100) == record(1)


@SIZES
def test_read_statements(inbox: AgentInbox, size: int) -> None:
    inbox.publish_many(inbox.publication() for _ in range(size))
    sent = record_statements(inbox.database, lambda: inbox.page(limit=size))
    assert sent == [
        SUMMARY_QUERY,
        "SELECT restante_agent_inbox",
        "SELECT restante_event_content",
        "SELECT restante_inbox",
    ]


def test_ordering_key_statements(inbox: AgentInbox) -> None:
    first = record_statements(inbox.database, lambda: inbox.publish(ordering_key="k"))
    assert first.count("SELECT restante_ordering_key") == 1
    head = inbox.take_one()
    sent = record_statements(inbox.database, lambda: inbox.ack(head))
    assert sent == [
        "SELECT restante_agent_inbox",
        "SELECT restante_ordering_key",
        "UPDATE restante_agent_inbox",
        "DELETE restante_lease_entry",
        "UPDATE restante_event_content",
        "SELECT restante_agent_inbox",  # The next event of the key.
        "REPLACE restante_ordering_key",
    ]


@pytest.mark.servers_only
@pytest.mark.innodb_only(reason="counts the statements of a claim")
def test_group_sends_the_same_statements_as_one_request(tenant: Tenant) -> None:
    """Only the query that stops at a claim's limit is sent once per inbox."""
    per_inbox = ("SELECT restante_queue_entry",)

    def record(count: int) -> list[str]:
        inboxes = [tenant.agent() for _ in range(count)]
        publishes = [
            publish_request(inbox, key=inbox.agent.public_id + suffix, ordering_key="k")
            for inbox in inboxes
            for suffix in "ab"
        ]
        sent = record_statements(
            tenant.database, lambda: run_group(inboxes[0], publish_requests, *publishes)
        )
        exchanges = [
            exchange_request(inbox, Ack(e.id, e.generation, b"%d" % i), claim_id="n" * 16)
            for i, inbox in enumerate(inboxes)
            for e in inbox.take()
        ]
        sent += record_statements(
            tenant.database, lambda: run_group(inboxes[0], settle_and_claim, *exchanges)
        )
        return [statement for statement in sent if statement not in per_inbox]

    assert record(8) == record(1)


def test_returning_clause_is_rejected() -> None:
    with pytest.raises(AssertionError):
        refuse_returning(None, None, "INSERT INTO a VALUES (1) RETURNING id")
