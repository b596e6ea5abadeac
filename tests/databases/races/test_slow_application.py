"""An application that keeps its transaction open delays only publishing to the same inbox.

The transaction stays open while the other work runs, so work that waits for it fails the test.
"""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from functools import partial
from typing import Any

import pytest
from sqlalchemy import create_engine, text
from sqlalchemy.exc import OperationalError
from sqlalchemy.orm import Session

from restante.erasure.events import erase
from restante.inbox import publish
from restante.inbox.events.archive_pruning import prune_archive
from restante.inbox.leasing.exchange import settle_and_claim
from restante.inbox.leasing.settle import Ack, Renew
from restante.inbox.publishing.publish import publish_requests
from restante.inbox.reading.summary import MIN_TIMER_POLL_MS
from restante.inbox.state import retention, timers
from restante.inbox.state.cancel import cancel_waiting
from restante.lifecycle import State
from restante.notifications.tailer import NotificationPruner
from restante.operations.restore import restore_inboxes
from restante.reporting.inboxes.findings import Finding
from restante.reporting.inboxes.reasons import Reason
from restante.reporting.inboxes.urgency import load_near_expiries
from restante.storage.clock import database_now
from restante.storage.engine import make_engine
from restante.storage.group_commit import GroupCommitter, Postponed
from restante.storage.numbering import SKIP_SIZE
from restante.storage.transaction import Database
from restante_server.jobs.base import Job
from restante_server.jobs.cleanup import delete_expired_rows
from restante_server.jobs.occurrences import publish_due_occurrences
from restante_server.jobs.passes import run_inbox_timers
from tests.databases.races.players import TIMEOUT_SECONDS, Player
from tests.databases.races.verbs import acking, asking, later, publishing
from tests.restante.schedules.helpers import START, add_schedule, set_clock
from tests.support.databases.entries import find_wrong_entries
from tests.support.factories import AgentInbox, Tenant, pass_time
from tests.support.groups import exchange_request, publish_request, run_group
from tests.support.waiting import wait_until

pytestmark = pytest.mark.servers_only


@pytest.fixture(params=["READ COMMITTED", "REPEATABLE READ"])
def application(inbox: AgentInbox, request: pytest.FixtureRequest) -> Iterator[Session]:
    engine = create_engine(inbox.database.url, isolation_level=request.param)
    with Session(engine) as session:
        yield session
    engine.dispose()


def publish_in(application: Session, inbox: AgentInbox, **fields: Any) -> bytes:
    return publish(application, inbox.tenant.service, [inbox.publication(**fields)])[0].event_id


@pytest.mark.parametrize("key", [None, "same", "other"])
def test_claims_renewals_and_acks_do_not_wait(
    application: Session, inbox: AgentInbox, key: str | None
) -> None:
    inbox.publish(ordering_key=key)
    new_id = publish_in(application, inbox, ordering_key="same")
    event = inbox.take_one()
    for settlement in (Renew(event.id, event.generation), Ack(event.id, event.generation)):
        (result,) = run_group(inbox, settle_and_claim, exchange_request(inbox, settlement))
        assert not result.claimed.events
    assert inbox.state(event.id) is State.COMPLETED
    application.commit()
    assert inbox.take_one().id == new_id


@pytest.mark.parametrize("key", [None, "other"])
def test_resumption_does_not_wait(application: Session, inbox: AgentInbox, key: str | None) -> None:
    inbox.publish(ordering_key=key)
    event = inbox.take_one(claim_id="sleeping-claim", resumable=True)
    inbox.publish(delay_seconds=600)
    pass_time(inbox.database, 3600)
    publish_in(application, inbox, ordering_key="same")
    assert [resumed.id for resumed in inbox.resume("sleeping-claim", event)] == [event.id]


def test_other_inboxes_in_the_same_group_do_not_wait(application: Session, tenant: Tenant) -> None:
    first, *locked, last = sorted((tenant.agent() for _ in range(6)), key=lambda each: each.id)
    recipients = tuple(each.id for each in locked)
    keys: dict[str, Any] = {"ordering_key": "k", "idempotency_key": "i", "correlation_id": "c"}
    for fields in (keys, {"delay_seconds": 600}):
        publish_in(application, first, recipients=recipients, **fields)
        group = [publish_request(each, **fields) for each in (locked[0], first, last)]
        postponed, *served = run_group(first, publish_requests, *group)
        assert postponed == Postponed(locked[0].id)
        assert [len(result.events) for result in served] == [1, 1]


def test_blocked_publishers_share_one_connection(
    application: Session, inbox: AgentInbox, tenant: Tenant, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("restante.storage.group_commit.MAX_QUEUE_SECONDS", TIMEOUT_SECONDS)
    other, engine = tenant.agent(), make_engine(inbox.database.url, slots=2)
    committer = GroupCommitter(Database(engine))
    inbox.publish(ordering_key="k")
    event = inbox.take_one()
    inbox.publish()
    publish_in(application, inbox, ordering_key="k")
    postponed: list[Postponed] = []

    def operation(session: Any, requests: Any) -> Any:
        outcomes = publish_requests(session, requests)
        postponed.extend(outcome for outcome in outcomes if isinstance(outcome, Postponed))
        return outcomes

    with ThreadPoolExecutor(20) as threads:
        blocked = [
            threads.submit(committer.run, operation, publish_request(inbox)) for _ in range(20)
        ]
        wait_until(lambda: len(postponed) == 20, "the publishers to pile up")
        request = exchange_request(inbox, Ack(event.id, event.generation))
        assert len(committer.run(settle_and_claim, request).claimed.events) == 1
        committer.run(operation, publish_request(other))
        assert not any(future.done() for future in blocked)
        application.commit()
    engine.dispose()
    assert {future.result().events[0]["sequence_number"] for future in blocked} == set(range(4, 24))


@pytest.mark.parametrize("meanwhile", ["nothing", "expiry", "erasure", "retention"])
def test_key_moves_on_after_an_ack_that_found_it_locked(
    application: Session, inbox: AgentInbox, meanwhile: str
) -> None:
    inbox.publish(ordering_key="k", expires_in_seconds=600)
    head = inbox.take_one()
    publish_in(application, inbox, ordering_key="k")
    inbox.ack(head)
    application.rollback()
    if meanwhile == "expiry":
        inbox.publish(ordering_key="k", expires_in_seconds=600)
        inbox = later(inbox, 700)
    elif meanwhile == "erasure":
        inbox.run(lambda session: erase(session, inbox.tenant.id, "test", event_ids=[head.id]))
    elif meanwhile == "retention":
        inbox = later(inbox, 100 * 86_400)
        assert inbox.run(lambda session: retention.advance_oldest_cursor(session, inbox.id))
        inbox.run(lambda session: retention.archive(session, inbox.id))
    successor, _ = inbox.publish(ordering_key="k"), inbox.publish(ordering_key="k")
    (taken,) = inbox.take(limit=5)
    assert (taken.id, taken.json["fence"]) == (successor.event_id, head.json["fence"] + 1)
    assert meanwhile == "retention" or inbox.state(head.id) is State.COMPLETED
    assert not inbox.run(lambda session: list(find_wrong_entries(session.connection())))


def ack_while_key_is_locked(inbox: AgentInbox, head: Any) -> bytes:
    """Leave a completed event as the head of its key, and return the id of the next event."""
    publisher = Player(inbox.database, publishing(inbox, ordering_key="k"), holding=True)
    inbox.ack(head)
    event_id: bytes = publisher.commit()[0].event_id
    return event_id


def test_key_moves_on_after_the_clock_steps_back(inbox: AgentInbox) -> None:
    inbox.publish(ordering_key="k")
    ahead = later(inbox, 86_400)
    next_id = ack_while_key_is_locked(ahead, ahead.take_one())
    assert inbox.take_one().id == next_id


def test_completed_head_raises_no_alarm(inbox: AgentInbox) -> None:
    inbox.publish(ordering_key="k", expires_in_seconds=600)
    ack_while_key_is_locked(inbox, inbox.take_one())
    now = inbox.run(database_now)
    overdue = Finding(Reason.OVERDUE, inbox.id, now)
    assert inbox.run(lambda s: load_near_expiries(s, [overdue], now + timedelta(days=1))) == {}
    assert inbox.run(timers.oldest_due) is None
    assert not inbox.run(lambda session: find_wrong_entries(session.connection()))


def test_restore_skips_fences_behind_a_completed_head(inbox: AgentInbox) -> None:
    inbox.publish(ordering_key="k")
    next_id = ack_while_key_is_locked(inbox, inbox.take_one())
    restore_inboxes(inbox.database)
    taken = inbox.take_one()
    assert taken.id == next_id
    assert taken.json["fence"] > SKIP_SIZE


def test_worker_advances_while_publishers_always_hold_the_key(inbox: AgentInbox) -> None:
    inbox.publish(ordering_key="k")
    acks: list[Ack] = []
    seen = []
    for _ in range(7):
        publisher = Player(inbox.database, publishing(inbox, ordering_key="k"), holding=True)
        if acks:
            (result,) = run_group(inbox, settle_and_claim, exchange_request(inbox, acks.pop()))
            assert result.claimed.next_poll_ms == MIN_TIMER_POLL_MS
        else:
            for event in inbox.take():
                acks.append(Ack(event.id, event.generation))
                seen.append((event.json["ordering_sequence"], event.json["fence"]))
        publisher.commit()
    assert seen == [(1, 1), (2, 2), (3, 3)]


def test_publish_that_times_out_halfway_leaves_nothing_to_commit(
    application: Session, inbox: AgentInbox, backend: str
) -> None:
    inbox.publish(ordering_key="k")
    holder = Player(inbox.database, acking(inbox, inbox.take_one()), holding=True)
    variable = "ob_trx_lock_timeout" if backend == "oceanbase" else "innodb_lock_wait_timeout"
    application.execute(text(f"SET {variable} = 1"))
    with pytest.raises(OperationalError, match="1205"):
        publish_in(application, inbox, ordering_key="k", idempotency_key="i")
    application.commit()
    holder.commit()
    assert not inbox.publish(ordering_key="k", idempotency_key="i").existing


@pytest.mark.parametrize("run", [run_inbox_timers, publish_due_occurrences])
def test_job_serves_other_inboxes_while_it_waits_for_a_locked_one(
    inbox: AgentInbox, tenant: Tenant, run: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Job, "is_looping", True)
    monkeypatch.setattr("restante_server.jobs.round_robin.TIME_SLICE_SECONDS", TIMEOUT_SECONDS)
    other, job = tenant.agent(), Job(inbox.database, "test", 1, run)
    set_clock(inbox.database, START)
    for each in (inbox, other):
        each.publish(delay_seconds=600)
        add_schedule(each)
    pass_time(inbox.database, 3600)
    publisher = Player(inbox.database, publishing(inbox), holding=True)
    job.run_once()
    assert other.inbox_row().head == 1
    publisher.commit()
    wait_until(lambda: inbox.inbox_row().head == 2, "the event to arrive without another pass")
    job.stop()


def test_superseding_cancels_a_question_that_is_newer_than_the_snapshot(
    application: Session, inbox: AgentInbox, backend: str
) -> None:
    inbox.publish(supersedes_key="s")
    expert = inbox.tenant.agent()
    application.execute(text("SELECT COUNT(*) FROM restante_agent_inbox"))
    question_id = inbox.run(asking(inbox, inbox.take_one(), expert, ordering_key="k"))
    successor = expert.publish(ordering_key="k")
    if (backend, application.connection().get_isolation_level()) == (
        "oceanbase",
        "REPEATABLE READ",
    ):
        with pytest.raises(OperationalError, match="6235"):  # The application must start again.
            publish_in(application, inbox, supersedes_key="s")
        application.rollback()
    publish_in(application, inbox, supersedes_key="s")
    application.commit()
    assert expert.state(question_id) is State.CANCELLED
    assert expert.take_one().id == successor.event_id


def hold_rows_of_another_inbox(application: Session, tenant: Tenant) -> None:
    """Leave an uncommitted row in each table that a publish writes to."""
    other = tenant.agent()
    publish_in(application, other, delay_seconds=600, supersedes_key="a", idempotency_key="a")
    for _ in range(2):
        publish_in(application, other, ordering_key="k", correlation_id="c", supersedes_key="b")


@pytest.mark.parametrize("ending", ["becomes due", "is cancelled"])
def test_delayed_events_of_another_inbox_do_not_wait(
    application: Session, inbox: AgentInbox, ending: str
) -> None:
    """The database prefers to scan a table if a statement names most of its rows."""
    event_ids = [inbox.publish(delay_seconds=600).event_id for _ in range(10)]
    hold_rows_of_another_inbox(application, inbox.tenant)
    if ending == "becomes due":
        assert len(later(inbox, 700).take(limit=10)) == 10
    else:
        inbox.run(lambda s: cancel_waiting(s, event_ids, actor="test", reason="test"))
        assert {inbox.state(event_id) for event_id in event_ids} == {State.CANCELLED}


@pytest.mark.parametrize("step", ["scheduled", "retention", "archive", "cleanup"])
def test_removing_old_rows_does_not_wait(
    application: Session, inbox: AgentInbox, step: str
) -> None:
    for number in range(10):
        inbox.cancel(inbox.publish(delay_seconds=600).event_id)
        inbox.publish(supersedes_key=str(number), idempotency_key=str(number), correlation_id="c")
        inbox.ack(inbox.take_one())
    cleanup = partial(delete_expired_rows, notifications=NotificationPruner())
    steps: dict[str, Any] = {
        "scheduled": lambda: inbox.run(retention.prune_scheduled),
        "retention": inbox.retain,
        "archive": lambda: inbox.run(partial(prune_archive, recipient_ids=[inbox.id])),
        "cleanup": lambda: cleanup(Job(inbox.database, "test", 1, cleanup))["supersede_key"],
    }
    for name, run in steps.items():
        pass_time(inbox.database, 400 * 86_400)
        if name == step:
            hold_rows_of_another_inbox(application, inbox.tenant)
        assert run() >= 10
        application.rollback()
