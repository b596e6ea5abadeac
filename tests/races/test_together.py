"""Several requests share one transaction, and each gets its own result."""

from __future__ import annotations

import threading
from contextvars import copy_context
from typing import Any

import pytest
from sqlalchemy import text
from sqlalchemy.orm import Session

from restante.errors import NotFound, OutcomeUnknown, StaleClaim
from restante.inbox.publishing.publish import publish, write_events
from restante.lifecycle import State
from restante.storage.clock import database_now
from restante.storage.mysql.group_commit import GroupAborted, RequestOutcome, Work, run_group
from restante.storage.transaction import Database, RetryTransaction
from tests.factories import Event, Mailbox, Tenant
from tests.races.players import Player
from tests.races.verbs import acking, claiming, ids, publishing
from tests.support.locks import connection_id

pytestmark = pytest.mark.servers_only
PATIENCE_SECONDS = 20


def together(database: Database, *works: Work) -> list[RequestOutcome]:
    return run_group(database, [(work, copy_context()) for work in works])


@pytest.fixture
def mails(tenant: Tenant) -> list[Mailbox]:
    """Return three inboxes sorted by ID, the order that the combiner uses."""
    return sorted((tenant.agent() for _ in range(3)), key=lambda mail: mail.id)


def test_shared_transaction_claims_and_acks_across_inboxes(mails: list[Mailbox]) -> None:
    database = mails[0].database
    published = [together(database, publishing(m), publishing(m))[0].result[0] for m in mails]
    claims = together(database, *(claiming(mail, limit=1) for mail in mails))
    assert [ids(claim.result) for claim in claims] == [[event.event_id] for event in published]
    events = [Event.of(claim.result.events[0]) for claim in claims]
    acks = together(database, *(acking(m, e) for m, e in zip(mails, events, strict=True)))
    assert [ack.result["status"] for ack in acks] == ["completed"] * 3


def test_shared_publishes_get_consecutive_sequence_numbers(mail: Mailbox) -> None:
    outcomes = together(mail.database, *(publishing(mail) for _ in range(4)))
    numbers = [published.sequence_number for o in outcomes for published in o.result]
    assert numbers == [1, 2, 3, 4]
    assert mail.inbox_row().head == 4


def test_requests_in_one_transaction_never_interleave(mail: Mailbox) -> None:
    steps: list[str] = []

    def request(name: str) -> Work:
        def work(session: Session) -> None:
            for _ in range(3):
                database_now(session)
                steps.append(name)

        return work

    together(mail.database, request("a"), request("b"))
    assert "".join(steps) == "aaabbb"


def test_publishes_with_old_and_new_ordering_keys_leave_one_head(mail: Mailbox) -> None:
    mail.publish(ordering_key="hot")
    mail.ack(mail.take_one())

    def batch(new_key: str) -> Work:
        events = [mail.publication(ordering_key=key) for key in ("hot", new_key)]
        return lambda session: publish(session, mail.tenant.service, events)

    together(mail.database, batch("a"), batch("b"), batch("c"))
    handed_out = []
    while claimed := mail.take(limit=10):
        hot = [event.told for event in claimed if event.told["ordering_key"] == "hot"]
        handed_out.append([(event["ordering_sequence"], event["fence"]) for event in hot])
        for event in claimed:
            mail.ack(event)
    assert handed_out == [[(2, 2)], [(3, 3)], [(4, 4)]]


def test_last_publish_of_a_shared_transaction_supersedes_the_others(mail: Mailbox) -> None:
    works = (publishing(mail, supersedes_key="state") for _ in range(3))
    outcomes = together(mail.database, *works)
    states = [mail.state(outcome.result[0].event_id) for outcome in outcomes]
    assert states == [State.CANCELLED, State.CANCELLED, State.CLAIMABLE]


def test_claims_of_one_inbox_in_a_shared_transaction_get_different_events(mail: Mailbox) -> None:
    published = [mail.publish().event_id for _ in range(3)]
    outcomes = together(mail.database, *(claiming(mail, limit=1) for _ in published))
    assert [ids(outcome.result) for outcome in outcomes] == [[event] for event in published]


def test_rejected_request_does_not_affect_the_others(mails: list[Mailbox]) -> None:
    first, second, third = mails
    database = first.database
    together(database, publishing(first), publishing(second))
    held = [
        Event.of(c.result.events[0]) for c in together(database, claiming(first), claiming(second))
    ]
    database.run(acking(second, held[1]))
    stale = Event(held[1].id, held[1].generation + 1, {})
    done, no, also = together(
        database, acking(first, held[0]), acking(second, stale), publishing(third)
    )
    assert done.result["status"] == "completed"
    assert isinstance(no.error, StaleClaim)
    assert also.result[0].sequence_number == 1
    assert third.inbox_row().head == 1


def test_rejection_after_a_write_aborts_the_group(
    mails: list[Mailbox],
) -> None:
    first, second, _ = mails

    def writes_and_is_refused(session: Session) -> None:
        publishing(second)(session)
        write_events(session)
        raise NotFound

    with pytest.raises(GroupAborted):
        together(first.database, publishing(first), writes_and_is_refused)
    assert (first.inbox_row().head, second.inbox_row().head) == (0, 0)


@pytest.mark.parametrize("error", [RetryTransaction(), ValueError("a bug")])
def test_unexpected_error_aborts_the_group(mails: list[Mailbox], error: Exception) -> None:
    def breaks(_: Session) -> None:
        raise error

    with pytest.raises(GroupAborted):
        together(mails[0].database, publishing(mails[0]), breaks)
    assert mails[0].inbox_row().head == 0


def test_lock_conflict_aborts_the_group_and_counts_a_retry(mails: list[Mailbox]) -> None:
    first, second, _ = mails
    database = first.database
    together(database, publishing(first), publishing(second))
    claims = together(database, claiming(first), claiming(second))
    events = [Event.of(claim.result.events[0]) for claim in claims]
    holder = Player(database, acking(first, events[0]), holding=True)
    before = database.retries.total()
    with pytest.raises(GroupAborted):
        together(database, acking(first, events[0]), acking(second, events[1]))
    assert database.retries.total() == before + 1
    holder.roll_back()
    again = together(database, acking(first, events[0]), acking(second, events[1]))
    assert [o.result["status"] for o in again] == ["completed"] * 2


def test_overlapping_groups_both_commit(mails: list[Mailbox]) -> None:
    database, hold, go = mails[0].database, threading.Event(), threading.Event()
    numbers: list[int] = []
    outcomes: dict[str, Any] = {}

    def stop(session: Session) -> None:
        connection_id(session.connection())
        hold.set()
        assert go.wait(PATIENCE_SECONDS)

    def number(session: Session) -> None:
        numbers.append(connection_id(session.connection()))

    def play(name: str, *works: Work) -> threading.Thread:
        def run() -> None:
            outcomes[name] = together(database, *works)

        thread = threading.Thread(target=run, daemon=True)
        thread.start()
        return thread

    one = play("one", *(publishing(mail) for mail in mails), stop)
    assert hold.wait(PATIENCE_SECONDS)
    two = play("two", number, *(publishing(mail) for mail in reversed(mails[1:])))
    go.set()
    one.join(PATIENCE_SECONDS)
    two.join(PATIENCE_SECONDS)
    assert sorted(outcomes) == ["one", "two"]
    assert [mail.inbox_row().head for mail in mails] == [1, 2, 2]


def test_failed_commit_reports_unknown_outcome_to_all(mail: Mailbox) -> None:
    database = mail.database

    def look(session: Session) -> None:
        session.connection().execute(text("SELECT 1"))

    def break_off(session: Session) -> None:
        number = connection_id(session.connection())
        with database.engine.connect() as other:
            other.execute(text(f"KILL {number}"))

    outcomes = together(database, look, break_off)
    assert [type(outcome.error) for outcome in outcomes] == [OutcomeUnknown] * 2
