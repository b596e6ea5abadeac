"""Check the guarantees of the schema itself, and watch for deletions of quarantined events.

The checks bypass the inbox code and write rows that the database must reject.
"""

from __future__ import annotations

import re
from typing import Any

from sqlalchemy import Engine, Table, event, insert, inspect, update
from sqlalchemy.exc import DBAPIError
from sqlalchemy.orm import Session

from restante.lifecycle import State
from restante.models.inbox import (
    ClaimRecord,
    IdempotencyKey,
    InboxEvent,
    PublicationKey,
    QueueEntry,
)
from restante.storage.clock import database_now
from restante.storage.mysql.batch import SEPARATOR
from restante_server.leak_test.sandbox import Sandbox, expect

CLAIM_INDEX = ["recipient_id", "project_id", "state", "rank", "sequence_number"]
# This also matches the hints and the limit that `storage.mysql.rendering.render_delete` adds.
_DELETE = re.compile(
    r"""\s*(?:SET\ STATEMENT\ \S+\ FOR\ )?DELETE\s+(?:/\*.*?\*/\s+)?
    FROM\s+[`"]?(?P<table>\w+)[`"]?
    (?:\s+WHERE\s(?P<condition>.*?)(?:\sLIMIT\ \d+)?$)?""",
    re.IGNORECASE | re.DOTALL | re.VERBOSE,
)
_TRUNCATE_OR_DROP = re.compile(r"\s*(TRUNCATE|DROP)\b", re.IGNORECASE)
# For each table, the condition that a row belongs to a quarantined event.
_QUARANTINE_CONDITIONS = {
    "restante_agent_inbox": "restante_agent_inbox.state = {state}",
    "restante_event_content": "EXISTS (SELECT 1 FROM restante_agent_inbox q WHERE q.state = {state} AND "
    "q.recipient_id = restante_event_content.recipient_id AND "
    "q.sequence_number = restante_event_content.sequence_number)",
    "restante_event_failure": "EXISTS (SELECT 1 FROM restante_agent_inbox q WHERE q.state = {state} AND "
    "q.event_id = restante_event_failure.event_id)",
}


class _RollBack(Exception):
    """Rolls back a row that the database accepted."""


def check_unique_idempotency(sandbox: Sandbox) -> str:
    """Check that the database rejects a duplicate idempotency key."""
    ids = ("principal_id", "producer_id", "recipient_id", "event_id", "claim_ref")
    hashes = ("key_hash", "request_hash", "body_hash")
    for table in (IdempotencyKey.__table__, PublicationKey.__table__, ClaimRecord.__table__):

        def insert_twice(session: Session, table: Table = table) -> None:
            now = database_now(session)
            values: dict[str, Any] = {"result_ids": b"", "created_at": now, "expires_at": now}
            values |= dict.fromkeys(ids, bytes(16)) | dict.fromkeys(hashes, bytes(32))
            row = {name: value for name, value in values.items() if name in table.c}
            session.execute(insert(table), row)
            session.execute(insert(table), row)

        expect(_is_rejected(sandbox, insert_twice), f"{table.name} accepted a duplicate key")
    return "idempotency_key, publication_key and claim_record reject duplicate keys"


def check_claim_index(sandbox: Sandbox) -> str:
    """Check for the index that lets a claim read and lock only the events it takes."""
    key = inspect(sandbox.database.engine).get_pk_constraint(QueueEntry.__tablename__)
    columns = ", ".join(CLAIM_INDEX)
    expect(
        key["constrained_columns"] == CLAIM_INDEX,
        f"{QueueEntry.__tablename__} has no index on {columns}",
    )
    return f"{QueueEntry.__tablename__} has an index on {columns}"


def check_row_constraints(sandbox: Sandbox) -> str:
    """Check that the database rejects impossible events, such as a claim without a deadline."""
    inbox = sandbox.create_inbox()
    inbox.publish()
    now = inbox.run(database_now)
    row = dict(inbox.rows()[0]._mapping)  # noqa: SLF001 - It is public in SQLAlchemy.
    change = update(InboxEvent).filter_by(event_id=row["event_id"]).values
    invalid = {
        "a duplicate sequence number": insert(InboxEvent).values(row | {"event_id": bytes(16)}),
        "a duplicate event ID": insert(InboxEvent).values(row | {"sequence_number": 2**40}),
        "a claim without a deadline": change(state=State.CLAIMED, consumer="x"),
        "a claim without a consumer": change(state=State.CLAIMED, claim_expires_at=now),
        "a completed event without finished_at": change(state=State.COMPLETED, due_at=None),
        "a completed event with a timer": change(
            state=State.COMPLETED, finished_at=now, due_at=now
        ),
        "an unknown state": change(state=9, finished_at=now),
    }
    for description, statement in invalid.items():
        is_rejected = _is_rejected(sandbox, lambda session, s=statement: session.execute(s))
        expect(is_rejected, f"restante_agent_inbox accepted {description}")
    expect(len(inbox.rows()) == 1, "a rejected row was stored anyway")
    return f"the database rejects {len(invalid)} kinds of invalid rows"


def _is_rejected(sandbox: Sandbox, work: Any) -> bool:
    def run(session: Session) -> None:
        work(session)
        raise _RollBack

    try:
        sandbox.database.run(run)
    except _RollBack:
        return False
    except DBAPIError:
        return True
    return False


class DeletionMonitor:
    """A listener that checks each DELETE, before it runs, for rows of quarantined events.

    Attributes:
        checked: The number of statements that deleted from the event tables.
        violations: The statements that would delete quarantined rows.
    """

    def __init__(self, engine: Engine) -> None:
        self.checked = 0
        self.violations: list[str] = []
        event.listen(engine, "before_cursor_execute", self._check_query)

    def _check_query(
        self,
        connection: Any,
        _cursor: Any,
        sql: str,
        parameters: Any,
        _context: Any,
        executemany: bool,  # noqa: FBT001 - SQLAlchemy defines the signature.
    ) -> None:
        for statement in sql.split(SEPARATOR):
            self._check_statement(
                connection, statement, parameters if executemany else [parameters]
            )

    def _check_statement(self, connection: Any, statement: str, value_sets: Any) -> None:
        if _TRUNCATE_OR_DROP.match(statement):
            self.violations.append(statement[:200])
        match = _DELETE.match(statement)
        if match is None or match["table"] not in _QUARANTINE_CONDITIONS:
            return
        self.checked += 1
        table, is_deleted = match["table"], match["condition"] or "TRUE"
        is_quarantined = _QUARANTINE_CONDITIONS[table].format(state=State.QUARANTINED.value)
        query = f"SELECT COUNT(*) FROM {table} WHERE {is_quarantined} AND ({is_deleted})"  # noqa: S608 - The statement comes from Restante.
        cursor = connection.connection.dbapi_connection.cursor()
        for values in value_sets:
            # Without parameters, the driver does not interpret percent signs.
            cursor.execute(query, values) if values else cursor.execute(query)
            if cursor.fetchone()[0]:
                self.violations.append(statement[:200])
        cursor.close()
