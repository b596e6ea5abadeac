"""Bulk-insert the events that accumulate in an inbox over months.

The test suite uses a tenth of the size, unless `RESTANTE_PLAN_SCALE=1` is set.
"""

from __future__ import annotations

from dataclasses import astuple, dataclass
from typing import Any

from sqlalchemy import Connection, select, text

from restante.lifecycle import State
from restante.models.inbox import EventContent, Inbox, InboxEvent
from tests.support.databases.entries import insert_missing_entries
from tests.support.factories import AgentInbox

KEYS = 1_000
DIGITS = 1_000
CHUNK = 20_000
_LABELS = {"tenant_id": ":tenant_id", "type": ":type", "sender": ":sender"}


@dataclass(frozen=True)
class Amounts:
    """The number of events of each kind. Completed events come first in the inbox."""

    completed: int = 1_000_000
    claimable: int = 200_000
    waiting: int = 100_000
    elsewhere: int = 100_000
    scheduled: int = 100_000
    delayed: int = 100_000

    @property
    def pending(self) -> int:
        """The number of events in all pending states."""
        return self.claimable + self.waiting + self.elsewhere + self.delayed

    def scaled(self, by: float) -> Amounts:
        """Return the same proportions at another size."""
        return Amounts(*(int(part * by) for part in astuple(self)))


@dataclass(frozen=True)
class Large:
    """A filled inbox, its event count and its main project."""

    inbox: AgentInbox
    amounts: Amounts
    slug: str


def fill(
    connection: Connection,
    recipient_id: bytes,
    amounts: Amounts,
    *,
    project_id: bytes,
    elsewhere_id: bytes,
) -> None:
    """Write the events of `amounts` behind those the inbox has (at least one with its payload).

    All but `elsewhere` belong to `project_id`, those to `elsewhere_id`.
    """
    head = connection.execute(
        select(Inbox.head).where(Inbox.recipient_id == recipient_id)
    ).scalar_one()
    envelope, payload = connection.execute(
        select(EventContent.envelope, EventContent.payload).where(
            EventContent.recipient_id == recipient_id, EventContent.sequence_number == head
        )
    ).one()
    values = {"r": recipient_id, "p": project_id, "e": envelope, "y": payload}
    labels = select(InboxEvent.tenant_id, InboxEvent.type, InboxEvent.sender).filter_by(
        recipient_id=recipient_id, sequence_number=head
    )
    values |= connection.execute(labels).one()._asdict()
    connection.execute(text("CREATE TEMPORARY TABLE digit (d INT PRIMARY KEY)"))
    digits = ",".join(f"({d})" for d in range(DIGITS))
    connection.execute(text(f"INSERT INTO digit VALUES {digits}"))
    connection.execute(text("CREATE TEMPORARY TABLE thousand AS SELECT d FROM digit"))
    connection.commit()
    key = f"UNHEX(SHA2(CONCAT('key', n % {KEYS}), 256))"
    claimable = {
        # the first thousand are the heads of the keys that others wait for
        "key_hash": f"IF(n < {KEYS}, {key}, NULL)",
        "ordering_sequence": f"IF(n < {KEYS}, 1, NULL)",
        "fence_base": f"IF(n < {KEYS}, 0, NULL)",
    }
    waiting = {"key_hash": key, "ordering_sequence": f"2 + n DIV {KEYS}"}
    delayed = dict.fromkeys(("not_before", "due_at"), "UTC_TIMESTAMP(6) + INTERVAL 1 DAY")
    for state, count, columns in (
        (State.COMPLETED, amounts.completed, {"finished_at": "UTC_TIMESTAMP(6)"}),
        (State.CLAIMABLE, amounts.claimable, claimable),
        (State.WAITING, amounts.waiting, waiting),
        (State.CLAIMABLE, amounts.elsewhere, {"project_id": f"X'{elsewhere_id.hex()}'"}),
        (State.DELAYED, amounts.delayed, delayed),
    ):
        _events(connection, values, state, head, count, columns)
        if state is State.WAITING:
            _keys(connection, values, head, head - amounts.claimable)
        head += count
    insert_missing_entries(connection, InboxEvent.recipient_id == recipient_id)
    _scheduled(connection, values, amounts.scheduled)
    connection.execute(
        text(
            "UPDATE restante_inbox SET head = :head, unsettled_bound = :bound WHERE recipient_id = :r"
        ),
        {**values, "head": head, "bound": head - amounts.completed + amounts.scheduled},
    )
    connection.commit()
    for table in (
        "restante_agent_inbox",
        "restante_queue_entry",
        "restante_timer_entry",
        "restante_event_content",
        "restante_scheduled_event",
        "restante_blocked_event",
    ):
        connection.execute(text(f"ANALYZE TABLE {table}")).all()


def _events(
    connection: Connection,
    values: dict[str, Any],
    state: State,
    head: int,
    count: int,
    columns: dict[str, str],
) -> None:
    chosen = {
        "recipient_id": ":r",
        "sequence_number": f"{head + 1} + n",
        "event_id": f"UNHEX(LPAD(HEX({head} + n), 32, '0'))",
        "project_id": ":p",
        **_LABELS,
        "state": str(state.value),
        "`rank`": "n % 3 - 1",
        "payload_bytes": "300",
        "max_attempts": "5",
        "claim_generation": "1" if state is State.COMPLETED else "0",
        "available_at": "UTC_TIMESTAMP(6)",
        **columns,
    }
    payload = "NULL" if state is State.COMPLETED else ":y"
    content = {
        "recipient_id": ":r",
        "sequence_number": f"{head + 1} + n",
        "envelope": ":e",
        "payload": payload,
    }
    _many(connection, "restante_agent_inbox", chosen, values, count)
    _many(connection, "restante_event_content", content, values, count)


def _keys(connection: Connection, values: dict[str, Any], waiting: int, heads: int) -> None:
    """Insert the ordering key rows for the head events and the waiting events."""
    connection.execute(
        text(
            "INSERT INTO restante_ordering_key"
            " (recipient_id, project_id, key_hash, head_sequence, fence, ordering_sequence)"
            " SELECT recipient_id, project_id, key_hash,"
            " MIN(sequence_number), 0, COUNT(*) FROM restante_agent_inbox WHERE recipient_id = :r"
            " AND sequence_number > :heads AND key_hash IS NOT NULL"
            " GROUP BY recipient_id, project_id, key_hash"
        ),
        {**values, "heads": heads},
    )
    connection.execute(
        text(
            "INSERT INTO restante_blocked_event SELECT recipient_id, project_id, key_hash,"
            " ordering_sequence, sequence_number FROM restante_agent_inbox"
            " WHERE recipient_id = :r AND state = 2 AND sequence_number > :waiting"
        ),
        {**values, "waiting": waiting},
    )
    connection.commit()


def _scheduled(connection: Connection, values: dict[str, Any], count: int) -> None:
    chosen = {
        "event_id": "UNHEX(CONCAT('EE', LPAD(HEX(n), 30, '0')))",
        "recipient_id": ":r",
        "project_id": ":p",
        **_LABELS,
        "state": "0",
        "`rank`": "0",
        "payload_bytes": "300",
        "max_attempts": "5",
        "available_at": "UTC_TIMESTAMP(6) + INTERVAL 1 DAY",
        "due_at": "UTC_TIMESTAMP(6) + INTERVAL 1 DAY",
        "envelope": ":e",
        "payload": ":y",
    }
    _many(connection, "restante_scheduled_event", chosen, values, count)


def _many(
    connection: Connection, table: str, columns: dict[str, str], values: dict[str, Any], count: int
) -> None:
    """Insert `count` rows made of expressions over n, which counts from 0."""
    names, expressions = ", ".join(columns), ", ".join(columns.values())
    for first in range(0, count, CHUNK):
        last = min(first + CHUNK, count)
        connection.execute(
            text(
                f"INSERT INTO {table} ({names}) SELECT {expressions} FROM"
                f" (SELECT {first} + a.d * {DIGITS} + b.d AS n FROM digit a JOIN thousand b"
                f" WHERE a.d < {CHUNK // DIGITS}) numbers WHERE n < {last} ORDER BY n"
            ),
            values,
        )
        connection.commit()
