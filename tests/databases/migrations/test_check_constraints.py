"""The schema's CHECK constraints enforce the event lifecycle."""

from __future__ import annotations

import itertools
import sqlite3

from sqlalchemy import CheckConstraint, Table

from restante.lifecycle import FINAL_STATES, PENDING_STATES, STATUS_BY_STATE, State
from restante.models.inbox import (
    ArchivedEvent,
    IdempotencyKey,
    InboxEvent,
    PublicationKey,
    ScheduledEvent,
)


def allowed(table: Table, **row: object) -> bool:
    """Return whether a row satisfies the table's CHECK constraints, evaluated by SQLite."""
    names = [column.name for column in table.columns]
    checks = [str(c.sqltext) for c in table.constraints if isinstance(c, CheckConstraint)]
    assert checks
    values = {name: row.get(name) for name in names}
    columns = ", ".join(f":{name} AS {name}" for name in names)
    condition = " AND ".join(f"({check})" for check in checks)
    with sqlite3.connect(":memory:") as connection:
        answer = connection.execute(f"SELECT {condition} FROM (SELECT {columns})", values)
        return bool(answer.fetchone()[0] == 1)


def test_check_constraints_match_the_lifecycle_rules() -> None:
    wrong = []
    optional = ("claim_expires_at", "consumer", "due_at", "finished_at", "key_hash")
    for state in [*(int(g) for g in State), 9]:
        for there in itertools.product([None, "x"], repeat=len(optional)):
            row = dict(zip(optional, there, strict=True))
            is_claimed = state == State.CLAIMED
            ended = state in FINAL_STATES or state == State.QUARANTINED
            rule = (
                state in STATUS_BY_STATE
                and state != State.SCHEDULED
                and (row["claim_expires_at"] is not None) == is_claimed
                and (row["consumer"] is not None) == is_claimed
                and not (ended and row["due_at"])
                and (row["finished_at"] is not None) == (state in FINAL_STATES)
                and not (state == State.WAITING and row["key_hash"] is None)
            )
            if allowed(InboxEvent.__table__, state=state, **row) != rule:
                wrong.append((state, row))
    assert not wrong
    assert State.WAITING in PENDING_STATES


def test_sequence_null_means_scheduled() -> None:
    assert not InboxEvent.sequence_number.nullable
    assert "sequence_number" not in ScheduledEvent.__table__.c
    for state in State:
        for due, final in itertools.product([None, "x"], repeat=2):
            rule = (state is State.SCHEDULED and due is not None and final is None) or (
                state is State.CANCELLED and due is None and final is not None
            )
            assert (
                allowed(ScheduledEvent.__table__, state=state.value, due_at=due, finished_at=final)
                == rule
            )


def test_only_final_events_can_be_archived() -> None:
    assert {g for g in State if allowed(ArchivedEvent.__table__, state=g.value)} == set(
        FINAL_STATES
    )


def test_idempotency_is_unique() -> None:
    assert [c.name for c in PublicationKey.__table__.primary_key] == [
        "producer_id",
        "recipient_id",
        "key_hash",
    ]
    assert [c.name for c in IdempotencyKey.__table__.primary_key] == ["principal_id", "key_hash"]
