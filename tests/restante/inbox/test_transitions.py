"""Check that the engine performs exactly the transitions in the lifecycle table."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Any

from restante.errors import RestanteError
from restante.inbox.failures import Failure
from restante.inbox.leasing.commit import commit_through
from restante.inbox.leasing.settle import Ack, Reject, Release
from restante.lifecycle import STATUS_BY_STATE, TRANSITIONS, Status, Trigger
from tests.factories import Mailbox, Tenant, pass_time, set_rules
from tests.restante.event_states import create_event_in_every_state

Steps = set[tuple[Status, Trigger, Status]]
BOOM = Failure("boom", "it broke")


def status(mail: Mailbox, event: bytes) -> Status:
    return Status(mail.read(event)["status"])


class TransitionRecorder:
    """Drive events through transitions and record each one."""

    def __init__(self, mail: Mailbox) -> None:
        self.mail = mail
        self.steps: Steps = set()
        self._priority = 100

    def step(self, verb: Trigger, event: bytes, act: Callable[[], Any]) -> None:
        row = self.mail.state(event)
        assert row is not None
        before = STATUS_BY_STATE[row]
        act()
        after = self.mail.state(event)
        self.steps.add((before, verb, Status.EXPIRED if after is None else STATUS_BY_STATE[after]))

    def pending(self, **members: Any) -> bytes:
        return self.mail.publish(backoff=(0.0, 0.0), **members).event_id

    def claimed(self, seconds: int = 10, *, asked: bool = False, **members: Any) -> bytes:
        self._priority += 1  # Outrank the events that were released earlier.
        event = self.pending(priority=self._priority, **members)
        self.step(Trigger.CLAIM, event, lambda: self.mail.take(limit=1, lease_seconds=seconds))
        if asked:
            self.mail.cancel(event)
        return event

    def quarantined(self) -> bytes:
        event = self.claimed()
        self.step(Trigger.REJECT, event, lambda: self.mail.settle(Reject(event, 1, "never")))
        return event

    def late(self, seconds: float) -> None:
        pass_time(self.mail.database, seconds)


def test_observed_transitions_match_the_table(mail: Mailbox) -> None:
    set_rules(mail.database, max_releases=0)
    walk = TransitionRecorder(mail)
    scheduled = mail.publish(delay_seconds=5, priority=-9).event_id
    walk.late(5)
    walk.step(Trigger.DUE, scheduled, mail.run_due)
    unscheduled = mail.publish(delay_seconds=5).event_id
    walk.step(Trigger.CANCEL, unscheduled, lambda: mail.cancel(unscheduled))
    for event in (walk.pending(), walk.quarantined()):
        walk.step(Trigger.CANCEL, event, lambda e=event: mail.cancel(e))
    expiring = walk.pending(expires_in_seconds=5)
    walk.late(5)
    walk.step(Trigger.EXPIRE, expiring, mail.run_due)
    acked = walk.claimed()
    walk.step(Trigger.ACK, acked, lambda: mail.settle(Ack(acked, 1)))
    redriven, discarded = walk.quarantined(), walk.quarantined()
    walk.step(Trigger.REDRIVE, redriven, lambda: mail.redrive(redriven))
    walk.step(Trigger.DISCARD, discarded, lambda: mail.discard(discarded))
    rejected = walk.claimed(asked=True)
    walk.step(Trigger.REJECT, rejected, lambda: mail.settle(Reject(rejected, 1, "never")))
    over = walk.claimed(5)
    walk.late(5)
    walk.step(Trigger.CANCEL, over, lambda: mail.cancel(over))
    releases = [
        (walk.claimed(), Release, (None, BOOM)),
        (walk.claimed(max_attempts=1), Release, (None, BOOM)),
        (walk.claimed(), Release, (None, None)),
        (walk.claimed(asked=True), Release, (None, None)),
    ]
    for event, order, rest in releases:
        settlement = order(event, 1, *rest)
        walk.step(Trigger.RELEASE, event, lambda o=settlement: mail.settle(o))
    tardy = walk.claimed(60, expires_in_seconds=5)
    walk.late(6)
    walk.step(Trigger.RELEASE, tardy, lambda: mail.settle(Release(tardy, 1)))
    for members in (
        {},
        {"max_attempts": 1},
        {"asked": True},
        {"expires_in_seconds": 5},
    ):
        event = walk.claimed(7, **members)
        walk.late(8)
        walk.step(Trigger.LEASE_END, event, mail.run_due)
    committed = walk.pending(priority=-50)
    through = mail.inbox_row().head
    walk.step(
        Trigger.COMMIT,
        committed,
        lambda: mail.run(lambda s: commit_through(s, mail.agent, through, None)),
    )
    old = walk.pending(priority=-50)
    walk.late(31 * 86_400)
    walk.step(Trigger.RETENTION, old, lambda: (mail.run_due(), mail.retain()))
    coded = {(before, verb, end) for (before, verb), ends in TRANSITIONS.items() for end in ends}
    assert walk.steps == coded


def test_triggers_outside_the_table_change_no_status(tenant: Tenant) -> None:
    starts = {verb: {s for s, v in TRANSITIONS if v is verb} for verb in Trigger}
    mail = tenant.agent()
    events = create_event_in_every_state(mail)
    acts: dict[Trigger, Callable[[bytes], Any]] = {
        Trigger.ACK: lambda e: mail.settle(Ack(e, 1)),
        Trigger.RELEASE: lambda e: mail.settle(Release(e, 1)),
        Trigger.REJECT: lambda e: mail.settle(Reject(e, 1, "never")),
        Trigger.CANCEL: mail.cancel,
        Trigger.REDRIVE: mail.redrive,
        Trigger.DISCARD: mail.discard,
        Trigger.DUE: lambda _: mail.run_due(),
        Trigger.RETENTION: lambda _: mail.retain(),
    }
    wrong = []
    for name, event in events.items():
        for verb, act in acts.items():
            before = status(mail, event)
            if before in starts[verb]:
                continue
            with suppress(RestanteError):
                act(event)
            if status(mail, event) != before:
                wrong.append((name, verb))
    assert not wrong
