"""Test that steps and questions move from their columns into rows, byte for byte."""

from __future__ import annotations

from datetime import datetime

import orjson
from sqlalchemy import select

from restante.ids import new_id
from restante.models.inbox import EventStep, InboxEvent
from restante.storage.engine import make_engine
from restante_server.app_root import MIGRATIONS
from restante_server.migrate import upgrade
from tests.databases.migrations.old_rows import add_row

NOW = datetime(2027, 1, 5, 12, 30, 0, 123456)
RESULTS = {
    'a "b",\n😀\x7f\b\x01/': b'{"n": 1.10, "s":",\\"x\\":"}',
    "second": b"null",
    "second ": b'""',
}
LOG = b"".join(b"," + orjson.dumps([n, len(r), NOW, 2, "laptop"]) for n, r in RESULTS.items())
STORED = b"".join(b",%b:%b" % (orjson.dumps(name), result) for name, result in RESULTS.items())
QUESTION, ANSWER = b'{"text":"Send it?"}', b'{"status":"completed","result":1}'
SHARED = {"recipient_id": new_id(), "project_id": new_id(), "available_at": NOW, "max_attempts": 5}


def add_event(connection, number, state, content, **row):
    row |= {"event_id": new_id(), "sequence_number": number, "rank": 0, "payload_bytes": 2}
    add_row(connection, "agent_inbox", state=state, **row, **SHARED)
    key = {"recipient_id": SHARED["recipient_id"], "sequence_number": number}
    add_row(connection, "event_content", envelope=b"{}", **key, **content)
    return row["event_id"]


def test_steps_and_questions_become_rows(empty_database_url):
    engine, question_id, archived = make_engine(empty_database_url), new_id(), new_id()
    upgrade(engine, MIGRATIONS, "0028")
    both = {"step_log": LOG, "step_results": STORED}
    with engine.begin() as connection:
        asked = both | {"question": QUESTION, "answer": ANSWER}
        waiting = add_event(connection, 1, 1, asked, question_id=question_id)
        kept = add_event(connection, 2, 6, {"step_log": LOG}, finished_at=NOW)
        dropped = add_event(connection, 3, 6, {"step_log": LOG}, finished_at=NOW)
        add_event(connection, 4, 1, {})
        copy = {"recipient_id": SHARED["recipient_id"], "expires_at": NOW, "step_results": STORED}
        add_row(connection, "kept_payload", event_id=kept, **copy)
        ended = {"state": 8, "attempts": 1, "claim_generation": 2, "envelope": b"{}"}
        ended |= {"finished_at": NOW, "archived_at": NOW}
        add_row(connection, "archived_event", event_id=archived, **ended, **both, **SHARED)
    upgrade(engine, MIGRATIONS)
    with engine.connect() as connection:
        rows = connection.execute(select(EventStep.__table__).order_by(EventStep.number)).all()
        counters = select(InboxEvent.steps, InboxEvent.step_bytes)
        counts = connection.execute(counters.order_by(InboxEvent.sequence_number)).all()
    engine.dispose()

    def read_steps(event_id):
        return [(r.name, r.result) for r in rows if r.event_id == event_id and not r.question_id]

    assert [read_steps(each) for each in (waiting, kept, archived)] == [list(RESULTS.items())] * 3
    assert read_steps(dropped) == [(name, None) for name in RESULTS]
    assert {(r.saved_at, r.generation, r.consumer) for r in rows if r.name} == {(NOW, 2, "laptop")}
    (question,) = [row for row in rows if row.question_id]
    assert (question.event_id, question.question_id) == (waiting, question_id)
    assert (question.question, question.result) == (QUESTION, ANSWER)
    size = sum(map(len, RESULTS.values()))
    assert counts == [(3, size + len(QUESTION + ANSWER)), (3, size), (3, 0), (0, 0)]
