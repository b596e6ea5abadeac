"""Compare the inbox with its reference model under random sequences of operations."""

from __future__ import annotations

from typing import Any

import hypothesis.strategies as st
import orjson
import pytest
from hypothesis import HealthCheck, settings
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule
from hypothesis.stateful import run_state_machine_as_test as run_machine
from sqlalchemy import select

from restante.errors import EventFinal, StaleClaim
from restante.inbox.failures import Failure
from restante.inbox.leasing.commit import commit_through
from restante.inbox.leasing.settle import Ack, Reject, Release, Renew, Settlement
from restante.lifecycle import STATUS_BY_STATE, State
from restante.storage.tables.inbox import agent_inbox, blocked_event, ordering_key
from tests.factories import Event, Tenant, make_tenant, pass_time
from tests.restante.inbox_model import InboxModel, ModelEvent
from tests.support.databases import TestDatabase
from tests.support.entries import find_wrong_entries

pytestmark = pytest.mark.slow

LENGTHS = st.sampled_from([500.0, 1500.0, 2500.0])
PICK = st.integers(0, 10_000)


class Inbox(RuleBasedStateMachine):
    """Apply each operation to both the real inbox and the model."""

    tenant: Tenant

    def __init__(self) -> None:
        super().__init__()
        self.mail = self.tenant.agent("p")
        self.tenant.database.clock_offset *= 0
        self.model = InboxModel()
        self.ids: list[bytes] = []

    def pick(self, number: int, *statuses: str) -> ModelEvent:
        """Pick an event with one of these statuses, or any event if none matches."""
        some = [m for m in self.model.all if m.status in statuses] or self.model.all
        return some[number % len(some)]

    @rule(
        priority=st.sampled_from([0, 0, 0, -5, 9]),
        key=st.sampled_from([None, None, "k", "l"]),
        max_attempts=st.integers(1, 3),
        delay=st.none() | LENGTHS,
        expires=st.none() | st.none() | LENGTHS,
    )
    def publish(self, **members: Any) -> None:
        expected = self.model.publish(**members)
        published = self.mail.publish(
            priority=members["priority"],
            ordering_key=members["key"],
            max_attempts=members["max_attempts"],
            delay_seconds=members["delay"],
            expires_in_seconds=members["expires"],
            backoff=(0.0, 0.0),
        )
        self.ids.append(published.event_id)
        assert published.sequence_number == expected.sequence

    @rule(limit=st.integers(1, 4), lease=LENGTHS)
    def claim(self, limit: int, lease: float) -> None:
        expected = self.model.claim(limit, lease)
        taken = self.mail.take(limit=limit, lease_seconds=int(lease))
        actual = [(e.id, e.generation, e.told["attempts"], e.told["fence"]) for e in taken]
        assert actual == [(self.ids[m.number], m.generation, m.attempts, f) for m, f in expected]

    def settle(self, mail: ModelEvent, generation: int, settlement: Settlement) -> bool:
        """Apply the settlement and return whether the model expects it to take effect."""
        held = self.model.holds(mail, generation)
        (result,) = self.mail.settle(settlement)
        repeats = isinstance(settlement, Ack) and mail.status == "completed"
        repeats &= mail.generation == generation > 0
        assert isinstance(result, dict if held or repeats else StaleClaim), result
        return held

    @precondition(lambda self: self.model.all)
    @rule(number=PICK, off=st.sampled_from([0, 0, 0, -1, 1]))
    def ack(self, number: int, off: int) -> None:
        mail = self.pick(number, "claimed")
        generation = mail.generation + off
        if self.settle(mail, generation, Ack(self.ids[mail.number], generation)):
            self.model.ack(mail)

    @precondition(lambda self: self.model.all)
    @rule(
        number=PICK,
        off=st.sampled_from([0, 0, 0, -1]),
        delay=st.none() | LENGTHS,
        failed=st.booleans(),
    )
    def release(self, number: int, off: int, delay: float | None, *, failed: bool) -> None:
        mail = self.pick(number, "claimed")
        generation = mail.generation + off
        error = Failure("boom", "it broke") if failed else None
        settlement = Release(self.ids[mail.number], generation, delay, error)
        if self.settle(mail, generation, settlement):
            self.model.release(mail, delay, failed=failed)

    @precondition(lambda self: self.model.all)
    @rule(number=PICK)
    def reject(self, number: int) -> None:
        mail = self.pick(number, "claimed")
        if self.settle(mail, mail.generation, Reject(self.ids[mail.number], mail.generation, "no")):
            self.model.reject(mail)

    @precondition(lambda self: self.model.all)
    @rule(number=PICK, lease=LENGTHS)
    def renew(self, number: int, lease: float) -> None:
        mail = self.pick(number, "claimed")
        settlement = Renew(self.ids[mail.number], mail.generation, int(lease))
        if self.settle(mail, mail.generation, settlement):
            self.model.renew(mail, lease)

    @precondition(lambda self: self.model.all)
    @rule(number=PICK)
    def cancel(self, number: int) -> None:
        mail = self.pick(number, "scheduled", "pending", "claimed", "quarantined")
        try:
            result = self.mail.cancel(self.ids[mail.number])
        except EventFinal:
            result = "final"
        assert result == self.model.cancel(mail)

    @precondition(lambda self: any(m.status == "quarantined" for m in self.model.all))
    @rule(number=PICK)
    def redrive(self, number: int) -> None:
        mail = self.pick(number, "quarantined")
        self.model.redrive(mail)
        self.mail.redrive(self.ids[mail.number], force=True)

    @rule(back=st.integers(0, 3))
    def commit(self, back: int) -> None:
        through = max(0, self.model.head - back)
        done = self.mail.run(lambda s: commit_through(s, self.mail.agent, through, None))
        assert done == (self.model.commit(through), False)

    @rule(thousands=st.integers(1, 3))
    def time(self, thousands: int) -> None:
        self.model.pass_time(thousands * 1000)
        pass_time(self.tenant.database, thousands * 1000)
        self.mail.run_due()

    @invariant()
    def same_states(self) -> None:
        rows = self.mail.run(
            lambda s: (
                s.connection()
                .execute(select(agent_inbox).where(agent_inbox.c.recipient_id == self.mail.id))
                .all()
            )
        )
        by_id = {row.event_id: row for row in rows}
        for mail, event_id in zip(self.model.all, self.ids, strict=True):
            row = by_id.get(event_id)
            if mail.sequence is None:
                assert row is None
                state = self.mail.state(event_id)
                assert state is not None
                assert STATUS_BY_STATE[state] == mail.status
                continue
            assert row is not None
            seen = (STATUS_BY_STATE[State(row.state)], row.sequence_number, row.attempts)
            assert seen == (mail.status, mail.sequence, mail.attempts)
            assert (row.claim_generation, bool(row.redriven)) == (mail.generation, mail.redriven)
        assert len(rows) == self.model.head == self.mail.inbox_row().head
        self.same_keys(rows)

    @invariant()
    def entries_match_rows(self) -> None:
        assert self.mail.run(lambda s: find_wrong_entries(s.connection())) == []

    def same_keys(self, rows: Any) -> None:
        """Check that the ordering tables agree with the inbox rows."""
        claimable = {self.ids[m.number] for m in self.model.claimable()}
        assert {r.event_id for r in rows if r.state == State.CLAIMABLE} == claimable
        heads = {r.sequence_number for r in rows if r.key_hash and r.state in (1, 3, 4)}
        waiting = {r.sequence_number for r in rows if r.state == State.WAITING}

        def numbers(column: Any) -> set[int]:
            query = select(column).where(column.table.c.recipient_id == self.mail.id)
            found = self.mail.run(lambda s: s.connection().execute(query).scalars().all())
            return {number for number in found if number is not None}

        assert numbers(ordering_key.c.head_sequence) == heads
        assert numbers(blocked_event.c.sequence_number) == waiting

    @invariant()
    def same_page(self) -> None:
        page = self.mail.page(limit=500)
        actual = [Event.of(text).told for text in page.events]
        expected = sorted((m for m in self.model.all if m.sequence), key=lambda m: m.sequence or 0)
        assert [e["status"] for e in actual] == [m.status for m in expected]
        assert page.claimable == len(self.model.claimable())
        assert orjson.dumps(actual)


@pytest.mark.timeout(600)
def test_inbox_matches_reference_model(database: TestDatabase) -> None:
    on_servers = database.kind != "sqlite"
    machine = type("Inbox", (Inbox,), {"tenant": make_tenant(database)})
    run_machine(
        machine,
        settings=settings(
            max_examples=max(4, settings().max_examples // (12 if on_servers else 4)),
            stateful_step_count=15 if on_servers else 30,
            deadline=None,
            suppress_health_check=list(HealthCheck),
        ),
    )
