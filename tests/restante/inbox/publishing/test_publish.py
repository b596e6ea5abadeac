from __future__ import annotations

from datetime import datetime, timedelta

import orjson
import pytest
from sqlalchemy import func, select
from sqlalchemy.orm import Session

from restante.errors import InsufficientScope, RecipientRefused, ValidationFailed
from restante.ids import Prefix, encode_id
from restante.inbox.publishing.publish import publish
from restante.lifecycle import State
from restante.models.accounts import PrincipalKind
from restante.models.inbox import EventContent, InboxEvent
from restante.models.notifications import Notification
from restante.permissions.scopes import ProjectScope, ScopeAction
from restante.storage.clock import database_now
from tests.restante.snapshot import only_changing, unchanged
from tests.support.factories import PAYLOAD, AgentInbox, Tenant, make_tenant, pass_time

pytestmark = pytest.mark.quick


def test_sequence_numbers_are_consecutive_in_request_order(inbox: AgentInbox) -> None:
    first = inbox.publish_many(inbox.publication(type=f"t{i}") for i in range(3))
    second = inbox.publish_many([inbox.publication(), inbox.publication(project="q")])
    assert [p.sequence_number for p in first + second] == [1, 2, 3, 4, 5]
    assert inbox.inbox_row().head == 5
    actual = [orjson.loads(text)["type"] for text in inbox.page(limit=10).events]
    assert actual == ["t0", "t1", "t2", "t", "t"]


def test_fan_out_stores_the_same_content_in_each_inbox(inbox: AgentInbox, tenant: Tenant) -> None:
    """Payloads that are long together are sent to the database once."""
    boxes = [inbox, tenant.agent(), tenant.agent()]
    to = tuple(box.id for box in boxes)
    long, short = (b'{"n": "' + b"\xc3\xa9%s\\\\" * n + b'"}' for n in (8_000, 1))
    inbox.publish_many(inbox.publication(recipients=to, payload=one) for one in (long, short))
    inbox.publish_many([inbox.publication(recipients=to, payload=long, type="u")])
    for box in boxes:
        found = box.run(
            lambda s, box=box: s.execute(
                select(EventContent.payload, EventContent.options)
                .where(EventContent.recipient_id == box.id)
                .order_by(EventContent.sequence_number)
            ).all()
        )
        assert [tuple(row) for row in found] == [(long, None), (short, None), (long, None)]
        types = [orjson.loads(text)["type"] for text in box.page(limit=3).events]
        assert types == ["t", "t", "u"]


def test_read_returns_all_published_fields(inbox: AgentInbox, tenant: Tenant) -> None:
    other = tenant.agent()
    corrected = inbox.publish().event_id
    now = inbox.run(database_now)
    published = inbox.publish(
        priority=7,
        correlation_id="c",
        causation_id="d",
        reply_to=other.id,
        ordering_key="k",
        expires_in_seconds=50,
        max_attempts=3,
        corrects=corrected,
        traceparent="00-1-2-01",
    )
    actual = inbox.read(published.event_id)
    created, expires = (datetime.fromisoformat(actual[m]) for m in ("created_at", "expires_at"))
    assert expires - created == timedelta(seconds=50)
    assert abs(created.replace(tzinfo=None) - now) < timedelta(seconds=30)
    assert actual["available_at"] == actual["created_at"]
    del actual["created_at"], actual["available_at"], actual["expires_at"]
    assert actual == {
        "event_id": encode_id(Prefix.EVENT, published.event_id),
        "sequence_number": 2,
        "project": "p",
        "type": "t",
        "priority": 7,
        "correlation_id": "c",
        "causation_id": "d",
        "reply_to": other.agent.public_id,
        "ordering_key": "k",
        "ordering_sequence": 1,
        "producer": {
            "kind": "service",
            "id": tenant.service.public_id,
            "name": tenant.service.name,
            "signed": False,
        },
        "payload": orjson.loads(PAYLOAD),
        "status": "pending",
        "attempts": 0,
        "max_attempts": 3,
        "not_before": None,
        "corrects": encode_id(Prefix.EVENT, corrected),
        "hops": 0,
        "redriven": False,
        "traceparent": "00-1-2-01",
        "result": None,
        "answered_by": None,
        "progress": None,
        "last_error": None,
        "failure_signature": None,
        "superseded_by": None,
        "timeline": [],
    }


def test_payload_is_stored_byte_for_byte(inbox: AgentInbox) -> None:
    payload = b'{"z":1e3,  "a":"\\u00e9 \xf0\x9f\x98\x80","n":12345678901234567890123.50}'
    inbox.publish(payload=payload)
    (text,) = inbox.page().events
    assert b'"payload":' + payload in text
    (text,) = inbox.claim().events
    assert b'"payload":' + payload in text


def test_fan_out_writes_only_to_its_recipients(
    tenant: Tenant, inbox: AgentInbox, events_by_state: dict[str, bytes]
) -> None:
    others, bystander = [tenant.agent() for _ in range(3)], tenant.agent()
    bystander.publish()
    to = [inbox, *others]
    publications = [inbox.publication(recipients=tuple(m.id for m in to)) for _ in range(2)]
    head = inbox.inbox_row().head
    published = inbox.publish_many(publications)
    assert [p.recipient_id for p in published] == [m.id for m in to] * 2
    assert [p.sequence_number for p in published] == [head + 1, 1, 1, 1, head + 2, 2, 2, 2]
    assert bystander.inbox_row().head == 1
    assert inbox.state(events_by_state["pending"]) is State.CLAIMABLE


@pytest.mark.parametrize("ahead", [{"delay_seconds": 60}, {"available_at": None}], ids=str)
def test_scheduled_event_is_hidden_until_due(inbox: AgentInbox, ahead: dict[str, object]) -> None:
    if "available_at" in ahead:
        ahead = {"available_at": inbox.run(database_now) + timedelta(seconds=60)}
    published = inbox.publish(**ahead)
    assert (published.sequence_number, published.state) == (None, State.SCHEDULED)
    assert inbox.inbox_row().head == 0
    assert inbox.page().events == inbox.take() == []
    actual = inbox.read(published.event_id)
    assert (actual["status"], actual["sequence_number"]) == ("scheduled", None)
    pass_time(inbox.database, 61)
    assert [e.id for e in inbox.take()] == [published.event_id]


def test_past_available_at_is_moved_to_now(inbox: AgentInbox) -> None:
    """Otherwise retention could archive the event before the agent reads it."""
    now = inbox.run(database_now)
    event = inbox.publish(available_at=now - timedelta(days=400)).event_id
    assert inbox.row(event).available_at >= now
    assert inbox.retain() == 0


def test_expiry_before_availability_is_rejected(inbox: AgentInbox) -> None:
    now = inbox.run(database_now)
    for members in (
        {"expires_at": now - timedelta(seconds=1)},
        {"expires_at": now + timedelta(seconds=50), "delay_seconds": 60},
        {"expires_in_seconds": 0},
    ):
        with unchanged(inbox.database), pytest.raises(ValidationFailed) as refused:
            inbox.publish_many([inbox.publication(), inbox.publication(**members)])
        assert refused.value.members["errors"][0]["pointer"] == f"/events/1/{next(iter(members))}"


def test_invalid_recipient_rejects_the_whole_publication(
    tenant: Tenant, inbox: AgentInbox, database
) -> None:
    """Unknown, foreign, removed and unauthorised recipients produce the same error."""
    foreign = make_tenant(database).agent()
    removed, elsewhere = tenant.agent(), tenant.agent("q")
    publisher_only = tenant.agent("p", verbs=[ScopeAction.PUBLISH])
    removed.set_limits(status="removed")
    for wrong in (foreign, removed, elsewhere, publisher_only, tenant.service):
        with unchanged(database), pytest.raises(RecipientRefused) as refused:
            inbox.publish(recipients=(inbox.id, wrong.id))
        assert refused.value.members == {"recipients": [encode_id(Prefix.AGENT, wrong.id)]}
    with unchanged(database), pytest.raises(RecipientRefused):
        inbox.publish(reply_to=foreign.id)


def test_disabled_and_wildcard_agents_receive_events(tenant: Tenant) -> None:
    disabled = tenant.agent("p", verbs=[ScopeAction.READ])
    disabled.set_limits(status="disabled")
    assert disabled.publish().sequence_number == 1
    every = tenant.agent("*", verbs=[ScopeAction.CLAIM])
    assert every.publish(project="q").sequence_number == 1


def test_publish_requires_scope_for_the_project(
    tenant: Tenant, inbox: AgentInbox, database
) -> None:
    producer = tenant.principal(
        PrincipalKind.AGENT,
        [ProjectScope("p", ScopeAction.PUBLISH), ProjectScope("q", ScopeAction.READ)],
    )
    assert inbox.publish(producer=producer).sequence_number == 1
    for slug in ("q", "nosuch"):
        with unchanged(database), pytest.raises(InsufficientScope) as refused:
            inbox.publish(producer=producer, project=slug)
        assert refused.value.members == {"required_scope": f"agent:{slug}:publish"}
    with unchanged(database), pytest.raises(ValidationFailed):
        inbox.publish(project="nosuch")


def test_rejected_publication_rolls_back_its_batch(
    inbox: AgentInbox, events_by_state: dict[str, bytes]
) -> None:
    with only_changing(inbox.database), pytest.raises(RecipientRefused):
        inbox.publish_many([inbox.publication(), inbox.publication(recipients=(b"\0" * 16,))])


def test_notification_is_sent_only_on_commit(inbox: AgentInbox) -> None:
    def count(session: Session) -> int:
        return session.execute(select(func.count()).select_from(Notification)).scalar_one()

    notifications: list[object] = []
    inbox.database.context.on_notify = notifications.append

    def fails(session: Session) -> None:
        publish(session, inbox.tenant.service, [inbox.publication()])
        raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        inbox.run(fails)
    assert (notifications, inbox.run(count)) == ([], 0)
    inbox.publish_many([inbox.publication(), inbox.publication(), inbox.publication(project="q")])
    assert inbox.run(count) == 2
    ((p, q),) = notifications
    assert {p.project_id, q.project_id} == {x.id for x in inbox.tenant.projects.values()}
    assert {p.head, q.head} == {3}
    inbox.publish(delay_seconds=5)
    assert len(notifications) == 1


def test_every_inbox_row_has_a_content_row(inbox: AgentInbox) -> None:
    inbox.publish_many(inbox.publication() for _ in range(3))
    for table in (InboxEvent.__table__, EventContent.__table__):
        keys = select(table.c.recipient_id, table.c.sequence_number).order_by(
            table.c.sequence_number
        )
        rows = inbox.run(lambda s, q=keys: s.execute(q).all())
        assert rows == [(inbox.id, n) for n in (1, 2, 3)]
