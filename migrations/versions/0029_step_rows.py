"""Give each step and each question a row of its own, and count them in the event's row."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterator
from datetime import datetime
from typing import Any

import sqlalchemy as sa
from alembic import op
from sqlalchemy.dialects import mysql

revision = "0029"
down_revision = "0028"

ID = sa.BINARY(16)
INSTANT = sa.DateTime().with_variant(mysql.DATETIME(fsp=6), "mysql", "mariadb")
BLOB = sa.LargeBinary().with_variant(mysql.MEDIUMBLOB(), "mysql", "mariadb")
EVENTS, STEPS = "restante_agent_inbox", "restante_event_step"
COUNTERS = {
    "steps": sa.SmallInteger,
    "step_bytes": sa.Integer,
    "forgiven_attempts": sa.SmallInteger,
}
COMPLETED = 6


def _describe(name: str, *columns: str) -> sa.TableClause:
    return sa.table(name, *map(sa.column, columns))


KEY, OLD_COLUMNS = ("recipient_id", "sequence_number"), ("step_log", "step_results")
events = _describe(
    EVENTS, *KEY, *COUNTERS, "event_id", "state", "question_id", "claim_generation", "available_at"
)
contents = _describe("restante_event_content", *KEY, *OLD_COLUMNS, "question", "answer")
archive = _describe("restante_archived_event", "event_id", *OLD_COLUMNS)
kept = _describe("restante_kept_payload", "event_id", "step_results")
live = events.join(contents, sa.and_(*(events.c[name] == contents.c[name] for name in KEY)))


def upgrade() -> None:
    for name, kind in COUNTERS.items():
        op.add_column(EVENTS, sa.Column(name, kind, nullable=False, server_default="0"))
    steps = op.create_table(
        STEPS,
        sa.Column("event_id", ID, primary_key=True),
        sa.Column("name_hash", sa.BINARY(32), primary_key=True),
        sa.Column("name", sa.String(100), nullable=False),
        sa.Column("number", sa.SmallInteger, nullable=False),
        sa.Column("size", sa.Integer, nullable=False),
        sa.Column("saved_at", INSTANT, nullable=False),
        sa.Column("generation", sa.BigInteger, nullable=False),
        sa.Column("consumer", sa.String(128)),
        sa.Column("question_id", ID),
        sa.Column("addressee", sa.String(190)),
        sa.Column("asked_in", sa.String(100)),
        sa.Column("question", BLOB),
        sa.Column("result", BLOB),
        mysql_engine="InnoDB",
        mysql_default_charset="utf8mb4",
        mysql_collate="utf8mb4_bin",
    )
    _copy_steps(steps, live, events.c.event_id, contents)
    _copy_steps(steps, archive, archive.c.event_id, archive)
    own = sa.select().where(steps.c.event_id == events.c.event_id)
    count = own.add_columns(sa.func.count()).scalar_subquery()
    op.execute(events.update().where(count > 0).values(steps=count))
    _copy_questions(steps)
    size = own.add_columns(sa.func.sum(steps.c.size)).scalar_subquery()
    op.execute(events.update().where(size > 0).values(step_bytes=size))


def _copy_steps(
    steps: sa.Table, source: sa.FromClause, event_id: sa.ColumnClause[Any], old: sa.TableClause
) -> None:
    """Split the columns of one event at a time, because they can be large."""
    connection = op.get_bind()
    with_steps = sa.select(event_id).select_from(source).where(old.c.step_log.is_not(None))
    results = sa.func.coalesce(old.c.step_results, kept.c.step_results)
    columns = sa.select(old.c.step_log, results).select_from(
        source.outerjoin(kept, kept.c.event_id == event_id)
    )
    for each in connection.scalars(with_steps.order_by(event_id)).all():
        log, stored = connection.execute(columns.where(event_id == each)).one()
        connection.execute(steps.insert(), list(_split(each, log, stored)))


def _split(event_id: bytes, log: bytes, results: bytes | None) -> Iterator[dict[str, Any]]:
    """Yield an event's rows. Each item of both columns starts with a comma."""
    end = 0
    for number, entry in enumerate(json.loads(b"[%b]" % log[1:]), start=1):
        name, size, saved_at, generation, consumer = entry
        end += len(f",{json.dumps(name, ensure_ascii=False)}:".encode()) + size
        yield {
            "event_id": event_id,
            "name_hash": _hash(f"step:{name}"),
            "name": name,
            "number": number,
            "size": size if results else 0,
            "saved_at": datetime.fromisoformat(saved_at),
            "generation": generation,
            "consumer": consumer,
            "result": results[end - size : end] if results else None,
        }


def _copy_questions(steps: sa.Table) -> None:
    """Copy the latest question of each event, which has no name."""
    question, answer = contents.c.question, contents.c.answer
    values = {
        "event_id": events.c.event_id,
        "name_hash": sa.literal(_hash("question:")),
        "name": sa.literal(""),
        "number": events.c.steps,
        "size": sa.func.coalesce(sa.func.length(question), 0)
        + sa.func.coalesce(sa.func.length(answer), 0),
        "saved_at": events.c.available_at,
        "generation": events.c.claim_generation,
        "question_id": events.c.question_id,
        "question": question,
        "result": answer,
    }
    asked = sa.select(*values.values()).select_from(live)
    asked = asked.where(events.c.question_id.is_not(None), events.c.state != COMPLETED)
    op.execute(steps.insert().from_select(list(values), asked))


def _hash(key: str) -> bytes:
    return hashlib.sha256(key.encode()).digest()


def downgrade() -> None:
    op.drop_table(STEPS)
    for name in reversed(COUNTERS):
        op.drop_column(EVENTS, name)
