"""What the schema itself promises, whatever the engine does: tried by rows that must be refused."""

from __future__ import annotations

import re
from typing import Any

from sqlalchemy import Engine, Table, event, insert, inspect, update
from sqlalchemy.exc import DBAPIError
from sqlalchemy.orm import Session

from restante.lifecycle import Gate
from restante.storage.clock import database_now
from restante.storage.tables.inbox import (
    agent_inbox,
    claim_record,
    idempotency_key,
    publication_key,
)
from restante_server.leak_test.sandbox import Ground, expect

# MERGED workers/leak_test/tables

CLAIM_INDEX = ["recipient_id", "project_id", "state", "rank", "sequence_number"]


class _Undo(Exception):
    """The row was taken; it is not to stay."""


def unique_idempotency(ground: Ground) -> str:
    """The same key twice, whoever asks, is refused by the database."""
    key = {"key_hash": bytes(32)}
    ids = {"principal_id": bytes(16), "producer_id": bytes(16), "recipient_id": bytes(16)}
    rest = {
        "request_hash": bytes(32),
        "body_hash": bytes(32),
        "result_ids": b"",
        "claim_ref": bytes(16),
    }
    for table in (idempotency_key, publication_key, claim_record):

        def twice(session: Session, table: Table = table) -> None:
            now = database_now(session)
            values: dict[str, Any] = key | ids | rest | {"event_id": bytes(16)}
            values |= {"created_at": now, "expires_at": now}
            row = {name: value for name, value in values.items() if name in table.c}
            session.connection().execute(insert(table), row)
            session.connection().execute(insert(table), row)

        expect(_is_refused(ground, twice), f"{table.name} takes the same key twice")
    return "idempotency_key, publication_key and claim_record refuse a key that is there"


def claim_index(ground: Ground) -> str:
    """A claim reads what it takes, and locks nothing else."""
    indexes = inspect(ground.database.engine).get_indexes(agent_inbox.name)
    columns = [index["column_names"] for index in indexes]
    expect(CLAIM_INDEX in columns, f"restante_agent_inbox has no index on {', '.join(CLAIM_INDEX)}")
    return f"restante_agent_inbox has the index {', '.join(CLAIM_INDEX)}"


def checked_rows(ground: Ground) -> str:
    """Rows that no event can be are refused: a place or an id twice, a claim without an end."""
    box = ground.box()
    box.publish()
    now = box.run(database_now)
    row = dict(box.rows()[0]._mapping)  # noqa: SLF001 - SQLAlchemy's public name for it
    wrong = {
        "the same sequence number twice": insert(agent_inbox).values(row | {"event_id": bytes(16)}),
        "the same event twice": insert(agent_inbox).values(row | {"sequence_number": 2**40}),
        "a claim without a deadline": _set(row, state=Gate.CLAIMED, consumer="x"),
        "a claim without a holder": _set(row, state=Gate.CLAIMED, claim_expires_at=now),
        "an end without an instant": _set(row, state=Gate.COMPLETED, due_at=None),
        "an end with a timer": _set(row, state=Gate.COMPLETED, finished_at=now, due_at=now),
        "a state that there is none of": _set(row, state=9, finished_at=now),
    }
    for what, statement in wrong.items():
        refused = _is_refused(ground, lambda session, s=statement: session.connection().execute(s))
        expect(refused, f"restante_agent_inbox takes {what}")
    expect(len(box.rows()) == 1, "a refused row is there")
    return f"{len(wrong)} kinds of impossible rows are refused"


def _is_refused(ground: Ground, work: Any) -> bool:
    def run(session: Session) -> None:
        work(session)
        raise _Undo

    try:
        ground.database.run(run)
    except _Undo:
        return False
    except DBAPIError:
        return True
    return False


def _set(row: dict[str, Any], **values: Any) -> Any:
    return update(agent_inbox).where(agent_inbox.c.event_id == row["event_id"]).values(**values)


# MERGED workers/leak_test/deletions
# Every DELETE that the engine sends is looked at first, for quarantined events that it would take.

_DELETE = re.compile(r"\s*DELETE\s+FROM\s+[`\"]?(\w+)[`\"]?\s*(.*)", re.IGNORECASE | re.DOTALL)
_WHOLE = re.compile(r"\s*(TRUNCATE|DROP)\b", re.IGNORECASE)
# how a row of these belongs to an event in quarantine
_BELONGS = {
    "restante_agent_inbox": "restante_agent_inbox.state = {state}",
    "restante_event_content": "EXISTS (SELECT 1 FROM restante_agent_inbox q WHERE q.state = {state} AND "
    "q.recipient_id = restante_event_content.recipient_id AND "
    "q.sequence_number = restante_event_content.sequence_number)",
    "restante_event_failure": "EXISTS (SELECT 1 FROM restante_agent_inbox q WHERE q.state = {state} AND "
    "q.event_id = restante_event_failure.event_id)",
}


class Deletions:
    """Watches an engine. `seen`: deletions from the tables above; `wrong`: those of quarantined rows."""

    def __init__(self, engine: Engine) -> None:
        self.seen = 0
        self.wrong: list[str] = []
        event.listen(engine, "before_cursor_execute", self._look)

    def _look(
        self,
        connection: Any,
        _cursor: Any,
        statement: str,
        parameters: Any,
        _context: Any,
        executemany: bool,  # noqa: FBT001 - SQLAlchemy's
    ) -> None:
        if _WHOLE.match(statement):
            self.wrong.append(statement[:200])
        found = _DELETE.match(statement)
        if found is None or found[1] not in _BELONGS:
            return
        self.seen += 1
        belongs = _BELONGS[found[1]].format(state=Gate.QUARANTINED.value)
        rest = found[2].strip()
        where = f"WHERE {belongs}"
        if rest[:5].upper() == "WHERE":
            where += f" AND ({rest[5:]})"
        asked = f"SELECT COUNT(*) FROM {found[1]} {where}"  # noqa: S608 - the engine's own statement
        cursor = connection.connection.dbapi_connection.cursor()
        for each in parameters if executemany else [parameters]:
            # without values a driver leaves percent signs alone
            cursor.execute(asked, each) if each else cursor.execute(asked)
            if cursor.fetchone()[0]:
                self.wrong.append(statement[:200])
        cursor.close()
