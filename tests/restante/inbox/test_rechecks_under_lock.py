"""Check that operations detect changes made between their unlocked read and their lock.

Each test makes the change in the same transaction. tests/races uses a second transaction.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from datetime import timedelta
from typing import Any

import pytest

from restante.context import EngineContext, context
from restante.errors import EventFinal
from restante.inbox import cancel as cancel_module
from restante.inbox import ordering, retention, timers
from restante.inbox.leasing import commit as commit_module
from restante.inbox.leasing.claim import ClaimOptions, claim
from restante.inbox.leasing.commit import commit_through
from restante.inbox.leasing.settle import Ack, Reject, Release, Renew, settle_one
from restante.lifecycle import State
from restante.quarantine import redrive
from restante.session import Session
from testkit.factories import Event, Mailbox, pass_time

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
    mail: Mailbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    mail.publish_many(mail.publication() for _ in range(3))
    renewed, acked, released = mail.take(lease_seconds=60)
    earlier = mail.database.clock_offset

    def change(session: Session) -> None:
        session.info[EngineContext] = replace(context(session), clock_offset=earlier)
        settle_one(session, mail.agent, Renew(renewed.id, 1, 5000))
        settle_one(session, mail.agent, Ack(acked.id, 1))
        settle_one(session, mail.agent, Release(released.id, 1, 5000.0))

    just_before(monkeypatch, timers.locks, "lock_rows", change)
    pass_time(mail.database, 100)
    assert mail.run_due() == 0
    states = [mail.state(e.id) for e in (renewed, acked, released)]
    assert states == [State.CLAIMED, State.COMPLETED, State.DELAYED]
    assert mail.row(renewed.id).attempts == 1


def test_timers_skip_events_whose_key_is_locked(
    mail: Mailbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    mail.publish(ordering_key="k")
    mail.publish()
    keyed, plain = mail.take(lease_seconds=60)
    pass_time(mail.database, 100)
    monkeypatch.setattr(timers.ordering, "lock_keys", lambda *_, **__: {})
    assert mail.run_due() == 1
    assert mail.state(keyed.id) is State.CLAIMED
    assert mail.state(plain.id) is not State.CLAIMED


def test_cancel_detects_a_concurrent_ack(mail: Mailbox, monkeypatch: pytest.MonkeyPatch) -> None:
    mail.publish(ordering_key="k")
    event = mail.take_one()
    just_before(
        monkeypatch,
        ordering,
        "lock_keys",
        lambda session: settle_one(session, mail.agent, Ack(event.id, 1)),
    )
    with pytest.raises(EventFinal) as final:
        mail.cancel(event.id)
    assert final.value.members == {"event_status": "completed"}


def test_cancel_detects_concurrent_archiving(
    mail: Mailbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    event = mail.publish(ordering_key="k").event_id
    pass_time(mail.database, days=31)

    def eat(session: Session) -> None:
        retention.advance_oldest_cursor(session, mail.id)
        retention.archive(session, mail.id)

    just_before(monkeypatch, cancel_module, "check_visible", eat)
    with pytest.raises(EventFinal):
        mail.cancel(event)


def test_cancel_follows_a_scheduled_event_into_the_inbox(
    mail: Mailbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    event = mail.publish(delay_seconds=5).event_id
    pass_time(mail.database, 6)
    just_before(monkeypatch, cancel_module, "check_visible", lambda s: timers.run_due(s, mail.id))
    assert mail.cancel(event) == "cancelled"
    assert (mail.state(event), mail.inbox_row().head) == (State.CANCELLED, 1)


def test_commit_skips_events_changed_concurrently(
    mail: Mailbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    published = mail.publish_many(mail.publication() for _ in range(5))
    projects = tuple(mail.tenant.projects.values())

    def change(session: Session) -> None:
        taken = claim(session, mail.agent, ClaimOptions(projects=projects, limit=3))
        held, given, done = map(Event.of, taken.events)
        settle_one(session, mail.agent, Release(given.id, 1))
        settle_one(session, mail.agent, Ack(done.id, 1, b'{"r":1}'))
        cancel_module.cancel(session, mail.tenant.service, published[3].event_id, "no longer")
        assert held

    just_after(monkeypatch, commit_module, "_find_candidates", change)
    done = mail.run(lambda s: commit_through(s, mail.agent, 5, None))
    assert done == (1, False)
    ids = [Event.of(text).id for text in mail.page().events]
    states = [mail.state(event) for event in ids]
    ends = [State.COMPLETED, State.CANCELLED, State.COMPLETED]
    assert states == [State.CLAIMED, State.CLAIMABLE, *ends]
    assert mail.read(ids[2])["result"] == {"r": 1}


def test_commit_skips_an_event_that_expires_before_the_lock(
    mail: Mailbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    event = mail.publish(expires_in_seconds=60).event_id

    def wait(session: Session) -> None:
        session.info[EngineContext] = replace(
            context(session), clock_offset=mail.database.clock_offset + timedelta(hours=1)
        )

    just_after(monkeypatch, commit_module, "_find_candidates", wait)
    assert mail.run(lambda s: commit_through(s, mail.agent, 1, None)) == (0, False)
    assert mail.state(event) is State.CLAIMABLE


def test_redrive_detects_a_concurrent_discard(
    mail: Mailbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    mail.publish(ordering_key="k")
    event = mail.take_one()
    mail.reject(event)
    just_before(
        monkeypatch,
        ordering,
        "lock_keys",
        lambda s: redrive.discard(s, mail.tenant.id, event.id, actor="x", reason="y"),
    )
    with pytest.raises(redrive.NotQuarantined):
        mail.redrive(event.id)


def test_archive_skips_events_claimed_or_redriven_concurrently(
    mail: Mailbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    events = [mail.publish(ordering_key=f"{n}").event_id for n in range(3)]
    pass_time(mail.database, days=31)
    mail.run(lambda s: retention.advance_oldest_cursor(s, mail.id))
    projects = tuple(mail.tenant.projects.values())

    def change(session: Session) -> None:
        first, second = map(
            Event.of,
            claim(session, mail.agent, ClaimOptions(projects=projects, limit=2)).events,
        )
        settle_one(session, mail.agent, Reject(second.id, 1, "never"))
        redrive.redrive(session, mail.tenant.id, second.id, actor="x", reason="y")
        assert first

    just_before(monkeypatch, ordering, "lock_keys", change)
    assert mail.run(lambda s: retention.archive(s, mail.id)) == 1
    assert [mail.state(e) for e in events] == [State.CLAIMED, State.CLAIMABLE, None]
    assert mail.run(lambda s: retention.archive(s, mail.id)) == 0
