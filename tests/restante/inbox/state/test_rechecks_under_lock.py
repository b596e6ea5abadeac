"""Check that operations detect changes made between their unlocked read and their lock.

Each test makes the change in the same transaction. tests/databases/races uses a second transaction.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from datetime import timedelta
from functools import partial
from typing import Any

import pytest
from sqlalchemy.orm import Session

from restante.context import EngineContext, context
from restante.errors import EventFinal, StaleClaim
from restante.inbox.leasing import cursor_commit as commit_module
from restante.inbox.leasing import fence, resume
from restante.inbox.leasing.ask import ask_and_wait
from restante.inbox.leasing.claim import ClaimOptions, claim
from restante.inbox.leasing.cursor_commit import commit_through
from restante.inbox.leasing.settle import Ack, Reject, Release, Renew, settle_one
from restante.inbox.state import cancel as cancel_module
from restante.inbox.state import ordering, retention, timers
from restante.lifecycle import State
from restante.quarantine import redrive
from tests.support.factories import AgentInbox, Event, pass_time

Change = Callable[[Session], Any]


def just_before(patch: pytest.MonkeyPatch, owner: Any, name: str, change: Change) -> None:
    """Apply the change once, before `owner.name` is called."""
    real, left = getattr(owner, name), [change]

    def call(session: Session, *args: Any, **kwargs: Any) -> Any:
        if left:
            left.pop()(session)
        return real(session, *args, **kwargs)

    patch.setattr(owner, name, call)


def just_after(patch: pytest.MonkeyPatch, owner: Any, name: str, change: Change) -> None:
    """Apply the change once, after `owner.name` returns."""
    real, left = getattr(owner, name), [change]

    def call(session: Session, *args: Any, **kwargs: Any) -> Any:
        result = real(session, *args, **kwargs)
        if left:
            left.pop()(session)
        return result

    patch.setattr(owner, name, call)


def test_timers_skip_a_lease_renewed_or_settled_concurrently(
    inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    inbox.publish_many(inbox.publication() for _ in range(3))
    renewed, acked, released = inbox.take(lease_seconds=60)
    earlier = inbox.database.clock_offset

    def change(session: Session) -> None:
        session.info[EngineContext] = replace(context(session), clock_offset=earlier)
        settle_one(session, inbox.agent, Renew(renewed.id, 1, 5000))
        settle_one(session, inbox.agent, Ack(acked.id, 1))
        settle_one(session, inbox.agent, Release(released.id, 1, 5000.0))

    just_before(monkeypatch, timers.locks, "lock_rows", change)
    pass_time(inbox.database, 100)
    assert inbox.run_due() == 0
    states = [inbox.state(e.id) for e in (renewed, acked, released)]
    assert states == [State.CLAIMED, State.COMPLETED, State.DELAYED]
    assert inbox.row(renewed.id).attempts == 1


def test_timers_skip_events_whose_key_is_locked(
    inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    inbox.publish(ordering_key="k")
    inbox.publish()
    keyed, plain = inbox.take(lease_seconds=60)
    pass_time(inbox.database, 100)
    monkeypatch.setattr(timers.ordering, "lock_keys", lambda *_, **__: {})
    assert inbox.run_due() == 1
    assert inbox.state(keyed.id) is State.CLAIMED
    assert inbox.state(plain.id) is not State.CLAIMED


def test_cancel_detects_a_concurrent_ack(
    inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    inbox.publish(ordering_key="k")
    event = inbox.take_one()
    just_before(
        monkeypatch,
        ordering,
        "lock_keys",
        lambda session: settle_one(session, inbox.agent, Ack(event.id, 1)),
    )
    with pytest.raises(EventFinal) as final:
        inbox.cancel(event.id)
    assert final.value.members == {"event_status": "completed"}


def test_cancel_detects_concurrent_archiving(
    inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    event = inbox.publish(ordering_key="k").event_id
    pass_time(inbox.database, days=31)

    def eat(session: Session) -> None:
        retention.advance_oldest_cursor(session, inbox.id)
        retention.archive(session, inbox.id)

    just_before(monkeypatch, cancel_module, "check_visible", eat)
    with pytest.raises(EventFinal):
        inbox.cancel(event)


def test_cancel_follows_a_scheduled_event_into_the_inbox(
    inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    event = inbox.publish(delay_seconds=5).event_id
    pass_time(inbox.database, 6)
    just_before(monkeypatch, cancel_module, "check_visible", lambda s: timers.run_due(s, inbox.id))
    assert inbox.cancel(event) == "cancelled"
    assert (inbox.state(event), inbox.inbox_row().head) == (State.CANCELLED, 1)


def test_commit_skips_events_changed_concurrently(
    inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    published = inbox.publish_many(inbox.publication() for _ in range(5))
    projects = tuple(inbox.tenant.projects.values())

    def change(session: Session) -> None:
        taken = claim(session, inbox.agent, ClaimOptions(projects=projects, limit=3))
        held, given, done = map(Event.of, taken.events)
        settle_one(session, inbox.agent, Release(given.id, 1))
        settle_one(session, inbox.agent, Ack(done.id, 1, b'{"r":1}'))
        cancel_module.cancel(session, inbox.tenant.service, published[3].event_id, "no longer")
        assert held

    just_after(monkeypatch, commit_module, "_list_candidates", change)
    done = inbox.run(lambda s: commit_through(s, inbox.agent, 5, None))
    assert done == (1, False)
    ids = [Event.of(text).id for text in inbox.page().events]
    states = [inbox.state(event) for event in ids]
    ends = [State.COMPLETED, State.CANCELLED, State.COMPLETED]
    assert states == [State.CLAIMED, State.CLAIMABLE, *ends]
    assert inbox.read(ids[2])["result"] == {"r": 1}


def test_commit_skips_an_event_that_expires_before_the_lock(
    inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    event = inbox.publish(expires_in_seconds=60).event_id

    def wait(session: Session) -> None:
        session.info[EngineContext] = replace(
            context(session), clock_offset=inbox.database.clock_offset + timedelta(hours=1)
        )

    just_after(monkeypatch, commit_module, "_list_candidates", wait)
    assert inbox.run(lambda s: commit_through(s, inbox.agent, 1, None)) == (0, False)
    assert inbox.state(event) is State.CLAIMABLE


def test_redrive_detects_a_concurrent_discard(
    inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    inbox.publish(ordering_key="k")
    event = inbox.take_one()
    inbox.reject(event)
    just_before(
        monkeypatch,
        ordering,
        "lock_keys",
        lambda s: redrive.discard(s, inbox.tenant.id, event.id, actor="x", reason="y"),
    )
    with pytest.raises(redrive.NotQuarantined):
        inbox.redrive(event.id)


def test_archive_skips_events_claimed_or_redriven_concurrently(
    inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    events = [inbox.publish(ordering_key=f"{n}").event_id for n in range(3)]
    pass_time(inbox.database, days=31)
    inbox.run(lambda s: retention.advance_oldest_cursor(s, inbox.id))
    projects = tuple(inbox.tenant.projects.values())

    def change(session: Session) -> None:
        first, second = map(
            Event.of,
            claim(session, inbox.agent, ClaimOptions(projects=projects, limit=2)).events,
        )
        settle_one(session, inbox.agent, Reject(second.id, 1, "never"))
        redrive.redrive(session, inbox.tenant.id, second.id, actor="x", reason="y")
        assert first

    just_before(monkeypatch, ordering, "lock_keys", change)
    assert inbox.run(lambda s: retention.archive(s, inbox.id)) == 1
    assert [inbox.state(e) for e in events] == [State.CLAIMED, State.CLAIMABLE, None]
    assert inbox.run(lambda s: retention.archive(s, inbox.id)) == 0


def claim_next(inbox: AgentInbox, session: Session) -> None:
    assert claim(session, inbox.agent, ClaimOptions(projects=(inbox.agent.projects["p"],))).events


def test_resume_starts_again_if_another_worker_has_just_claimed_the_last_attempt(
    inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    inbox.publish(max_attempts=2)
    old = inbox.take_one(claim_id="first")
    pass_time(inbox.database, 3600)
    inbox.run_due()
    just_after(monkeypatch, resume, "_locate_claim", partial(claim_next, inbox))
    # The retry rolls back the other claim, so only a retried resumption gets the event.
    assert [event.generation for event in inbox.resume("first", old)] == [2]


def test_ask_starts_again_if_its_claim_has_just_begun(
    inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    event_id = inbox.publish().event_id
    release = Release(event_id, 1, ask=inbox.tenant.agent().publication())
    just_after(monkeypatch, fence, "get_own_event", partial(claim_next, inbox))
    with pytest.raises(StaleClaim):  # The retry rolls back the claim.
        inbox.run(lambda session: ask_and_wait(session, inbox.agent, release))
    assert inbox.state(event_id) is State.CLAIMABLE
