"""Seed a realistic tenant for the console scenario: events in every state, and related rows.

One million events take about four minutes. Agents beyond the first 300 are clones with 20 events each.
"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import timedelta
from hashlib import sha256
from itertools import islice
from typing import Any

import orjson
from sqlalchemy import Connection, Table, insert, select, text, update

from bench.harness.seed import EVENTS_PER_CLONE, clone_agent
from bench.harness.tables import CONTENT, EVENTS, FAILURES, INBOX, PROJECTS, SCHEDULED
from restante.accounts.agents import create_agent
from restante.accounts.names import find_agent_id_by_name
from restante.accounts.operators import Operator
from restante.audit.chain import entry_hash
from restante.coordination.assignments import AssignmentState
from restante.lifecycle import Status
from restante.session import Session
from restante.storage.clock import database_now
from restante.storage.engine import make_engine
from restante.storage.ids import Prefix, decode_id, encode_id, new_ids
from restante.storage.tables.accounts import principal
from restante.storage.tables.audit import audit_chain, audit_entry
from restante.storage.tables.coordination import assignment, room, room_post
from restante.storage.tables.inbox import agent_inbox, event_content, event_correlation, inbox
from restante.storage.tables.questions import answer, answerer
from restante.storage.tables.stats import arrival_mark
from restante.storage.tables.webhooks import callback_attempt
from testkit.entries import insert_missing_entries
from tests.blueprints.console.support.questions import ask
from tests.blueprints.support.resources import Resources
from tests.blueprints.support.route_requests import ALL_VERBS
from tests.blueprints.support.world import Caller, World, verbs
from tests.support.sample_history import write_sample_history

AGENTS = 300
INSERT_BATCH = 5_000
FULL_PAGE = 30
"""Enough rows to fill a page, so that the small tenant renders as much as the large one."""
PER_THOUSAND = {"scheduled": 10, "audit": 500, "attempts": 50, "assignments": 60, "posts": 60}
"""Related rows per 1,000 events."""
SPIKE_SIGNATURE = sha256(b"1").hexdigest()[:32]
"""The failure signature that most quarantined events share."""
ACTIONS = ("event.redrive", "event.cancel", "agent.pause", "grant.assign", "callback.approve")

_NOW = "UTC_TIMESTAMP(6)"
_RANDOM = "CRC32(CONCAT(:agent, '-', n)) % 1000"
_STATE = (
    f"CASE WHEN n >= 0.84 * :count THEN IF({_RANDOM} < 900, 1, 3) WHEN n >="
    " LEAST(0.80 * :count, 0.84 * :count - IF(:agent = 0, 30, 0)) THEN 4"
    f" WHEN :agent < 4 AND n < {FULL_PAGE} THEN 5"
    f" WHEN {_RANDOM} < 42 THEN 5 WHEN {_RANDOM} < 54 THEN 7 WHEN {_RANDOM} < 66 THEN 8 ELSE 6 END"
)
"""The state of event n. Old events are mostly completed, and recent ones pending or claimed."""
_FAILED_LAST = f"SUBSTR(a.event_id, 7, 2) < X'7004' AND a.sequence_number <= {FULL_PAGE}"
"""The first events of the four largest inboxes, so that links lead to full pages in any tenant."""
_MESSAGE = (
    "ELT(cause, 'E_SCHEMA: no currency', 'E_TIMEOUT: no answer', 'E_LIMIT', 'E_MODEL', 'E_X')"
)
_IS_RARE = ":agent = 0 AND sequence_number BETWEEN 40 AND 69"
_TYPE = f"IF({_IS_RARE}, 'rare.type', CONCAT('type.', sequence_number % 8))"
_SENDER = f"IF({_IS_RARE}, 'rare-sender', CONCAT('sender-', sequence_number % 3))"
_ENVELOPE = (
    "REPLACE(REPLACE(REPLACE(REPLACE(:e, '@type', {type}), '@sender', {sender}), '@correlation',"
    " IF({rare}, 'rare-thread', CONCAT('order-', :agent, '-', {n} DIV 4))), '@key',"
    " IF({rare}, 'rare-key', CONCAT('account-', {n} % 5)))"
).format(rare=_IS_RARE, type=_TYPE, sender=_SENDER, n="sequence_number")
"""Fills the placeholders of an envelope. Thirty old events have rare values, in a tenant of any size."""
_EVENT_FILTERS = (
    *("type=rare.type", "type=type.1", "type=none", "sender=rare-sender", "sender=sender-1"),
    *("correlation_id=rare-thread", "ordering_key=rare-key", "inbox={agent_id}", "project=other"),
    *("cause={signature}", "since=2020-01-01&until=2100-01-01", "hours=168"),
    *(f"state={status}" for status in Status),
    *("type=rare.type&state=completed&project=main", "inbox={agent_id}&state=completed"),
)
_QUERIES = ("worker-1", "rare", "order-", "account-", "e_schema", "nothing")
SEARCHES = (
    *(f"/events?{query}" for query in _EVENT_FILTERS),
    *(f"/search?q={text}" for text in _QUERIES),
    "/conversations?correlation_id=rare-thread",
)
"""Searches that are measured whether or not a page links to them."""


def seed_tenant(world: World, home: Resources, events: int, *, agents: int = AGENTS) -> None:
    """Fill the tenant. The agent of `home` gets the largest inbox."""
    run = world.state.database.run
    counts = {name: max(FULL_PAGE, events * share // 1_000) for name, share in PER_THOUSAND.items()}
    clones = max(0, agents - AGENTS)
    events -= clones * EVENTS_PER_CLONE
    tenant_id = world.tenants["acme"]
    first = decode_id(Prefix.AGENT, home.agent.id)
    others = run(lambda s: [_create_agent(s, tenant_id, number) for number in range(1, AGENTS)])
    engine = make_engine(world.state.settings.database_url, read_timeout_seconds=900)
    with engine.connect() as connection:
        connection.execute(text("CREATE TABLE numbers (n INT PRIMARY KEY)"))
        sizes = list(_inbox_sizes(events))
        numbers = (f"({n})" for n in range(sizes[0]))
        while batch := ",".join(islice(numbers, INSERT_BATCH)):
            connection.execute(text(f"INSERT INTO numbers VALUES {batch}"))
        inboxes = list(enumerate(zip([first, *others], sizes, strict=True)))
        # Fill the largest inbox last, so that it has the most recent activity.
        for number, (agent_id, count) in reversed(inboxes):
            _insert_events(connection, number, agent_id, count, first)
        _insert_failures(connection, tenant_id)
        _insert_correlations(connection, tenant_id, first)
        _insert_scheduled(connection, first, counts["scheduled"])
        connection.execute(text("DROP TABLE numbers"))
        connection.commit()
        clone_agent(connection, first, clones)
        # The sample history stands for these arrivals, so the sampler need not count them.
        counted = f"REPLACE INTO {arrival_mark.name} SELECT recipient_id, head FROM {INBOX}"
        connection.execute(text(counted))
        connection.commit()
    engine.dispose()
    _insert(run, callback_attempt, _attempt_rows(run(database_now), home, counts["attempts"]))
    _insert(run, assignment, _assignment_rows(run, home, counts["assignments"]))
    _insert(run, room_post, _post_rows(run(database_now), home, counts["posts"]))
    _insert(run, audit_entry, _audit_rows(run, tenant_id, home, counts["audit"]))
    run(lambda s: write_sample_history(s, tenant_id))
    room_id = decode_id(Prefix.ROOM, home.ids.room_id)
    posts = update(room).where(room.c.room_id == room_id).values(last_number=counts["posts"])
    run(lambda s: s.execute(posts))
    with world.state.database.engine.connect() as connection:
        names = connection.execute(text("SHOW TABLES")).scalars().all()
        connection.execute(text(f"ANALYZE TABLE {', '.join(names)}")).all()


def seed_questions(world: World, person: Operator) -> str:
    """Let a person answer the second largest inbox, and return the id of a question in it."""
    run = world.state.database.run
    agent_id = run(lambda s: find_agent_id_by_name(s, world.tenants["acme"], "worker-001"))
    statements = (
        f"INSERT INTO {answerer.name} (agent_id, operator_id) VALUES (:r, :o)",
        f"UPDATE {principal.name} SET answered_by_people = TRUE WHERE principal_id = :r",
        (
            f"INSERT INTO {answer.name} SELECT event_id, :r, :o, :email, 'accept', 'Deploy?',"
            f" available_at, UNHEX(SHA2(event_id, 256)) FROM {EVENTS}"
            " WHERE recipient_id = :r AND state = 6"
        ),
    )
    values = {"r": agent_id, "o": person.id, "email": person.email}
    run(lambda s: [s.execute(text(statement), values) for statement in statements])
    asker = world.service("acme", "asker", ["tenant:events:publish"])
    recipient = Caller(world.client, encode_id(Prefix.AGENT, agent_id), secret="")
    ids = [ask(asker, recipient, report=[]) for _ in range(FULL_PAGE)]
    return ids[0]


def _create_agent(session: Session, tenant_id: bytes, number: int) -> bytes:
    grants = tuple(verbs("main", *ALL_VERBS))
    return create_agent(session, tenant_id, name=f"worker-{number:03}", grants=grants).id


def _inbox_sizes(events: int) -> Iterator[int]:
    """Yield each agent's event count. It follows Zipf's law, so the first has about a sixth."""
    weights = [1 / (number + 1) for number in range(AGENTS)]
    total, assigned, cumulative = sum(weights), 0, 0.0
    for weight in weights:
        cumulative += weight / total * events
        yield round(cumulative) - assigned
        assigned = round(cumulative)


def _insert_events(
    connection: Connection, number: int, recipient_id: bytes, count: int, template: bytes
) -> None:
    head = connection.execute(
        select(inbox.c.head).where(inbox.c.recipient_id == recipient_id)
    ).scalar_one()
    envelope, payload = connection.execute(
        select(event_content.c.envelope, event_content.c.payload)
        .where(event_content.c.recipient_id == template, event_content.c.payload.is_not(None))
        .order_by(event_content.c.sequence_number)
        .limit(1)
    ).one()
    fields = orjson.loads(envelope)
    fields |= {"type": "@type", "correlation_id": "@correlation", "ordering_key": "@key"}
    fields["producer"]["name"] = "@sender"
    envelope = orjson.dumps(fields)
    values = {"r": recipient_id, "e": envelope, "y": payload, "agent": number, "count": count}
    connection.execute(
        text(
            f"INSERT INTO {EVENTS} (recipient_id, sequence_number, event_id, project_id, state,"
            " `rank`, payload_bytes, max_attempts, attempts, claim_generation, consumer, claimed_at,"
            " first_claimed_at, claim_expires_at, available_at, not_before, due_at, finished_at,"
            " tenant_id, type, sender)"
            f" SELECT :r, {head + 1} + n, UNHEX(CONCAT(LPAD(HEX(FLOOR("
            f"UNIX_TIMESTAMP(created) * 1000)), 12, '0'), LPAD(HEX({0x7000 + number}), 4, '0'), '8',"
            " LPAD(HEX(n), 15, '0'))), project_id, state, IF(n % 50 = 0, -5, 0), 300, 5,"
            " IF(state IN (4, 5, 6), 1, 0), IF(state IN (4, 5, 6), 1, 0), IF(state = 4, 'loop-1', NULL),"
            f" IF(state = 4, {_NOW}, NULL), IF(state IN (4, 5, 6), created, NULL),"
            f" IF(state = 4, {_NOW} + INTERVAL 12 HOUR, NULL), created,"
            f" IF(state = 3, {_NOW} + INTERVAL 1 DAY, NULL), IF(state IN (3, 4),"
            f" {_NOW} + INTERVAL IF(state = 3, 24, 12) HOUR, NULL), IF(state > 5, {_NOW}, NULL),"
            f" tenant_id, {_TYPE}, {_SENDER} FROM"
            f" (SELECT n, i.tenant_id, {head + 1} + n AS sequence_number,"
            f" {_STATE} AS state, {_NOW} - INTERVAL FLOOR((:count - n) / :count * 2500000)"
            " SECOND AS created, IF(n % 4, p.project_id, o.project_id) AS project_id FROM numbers"
            f" JOIN {INBOX} i ON i.recipient_id = :r"
            f" JOIN {PROJECTS} p ON p.tenant_id = i.tenant_id AND p.slug = 'main'"
            f" JOIN {PROJECTS} o ON o.tenant_id = i.tenant_id AND o.slug = 'other'"
            " WHERE n < :count ORDER BY n) source"
        ),
        values,
    )
    connection.execute(
        text(
            f"INSERT INTO {CONTENT} (recipient_id, sequence_number, envelope, payload)"
            f" SELECT recipient_id, sequence_number, {_ENVELOPE}, IF(state = 6, NULL, :y)"
            f" FROM {EVENTS}"
            f" WHERE recipient_id = :r AND sequence_number > {head}"
        ),
        values,
    )
    insert_missing_entries(connection, agent_inbox.c.recipient_id == recipient_id)
    connection.execute(
        text(
            f"UPDATE {INBOX} SET head = head + :count, changed_at = UTC_TIMESTAMP(6),"
            " unsettled_bound = unsettled_bound + :count DIV 5 WHERE recipient_id = :r"
        ),
        values,
    )
    connection.commit()


def _insert_failures(connection: Connection, tenant_id: bytes) -> None:
    """Record why events are quarantined: 70% by one cause in the last ten minutes."""
    connection.execute(
        text(
            f"INSERT INTO {FAILURES} (event_id, tenant_id, recipient_id, project_id, code, message,"
            " outcome, failed_at, attempt, failure_signature, quarantined_at, quarantine_reason)"
            f" SELECT event_id, :t, recipient_id, project_id, SUBSTRING_INDEX({_MESSAGE}, ':', 1),"
            f" {_MESSAGE}, 'none', failed, 1, LEFT(SHA2(cause, 256), 32), failed, 'rejected' FROM"
            " (SELECT a.*, IF(CRC32(a.event_id) % 10 < 7, 1, 2 + CRC32(a.event_id) % 4) AS cause,"
            f" {_NOW} - INTERVAL IF({_FAILED_LAST}, 0,"
            " 1 + CRC32(a.event_id) % IF(CRC32(a.event_id) % 10 < 7, 600, 600000))"
            f" SECOND AS failed FROM {EVENTS} a LEFT JOIN {FAILURES} f USING (event_id)"
            " WHERE a.state = 5 AND f.event_id IS NULL) source"
        ),
        {"t": tenant_id},
    )
    connection.commit()


def _insert_correlations(connection: Connection, tenant_id: bytes, recipient_id: bytes) -> None:
    """Make the events of one inbox part of conversations."""
    value = "JSON_UNQUOTE(JSON_EXTRACT(CONVERT(envelope USING utf8mb4), '$.correlation_id'))"
    connection.execute(
        text(
            f"INSERT IGNORE INTO {event_correlation.name} (tenant_id, correlation_hash, event_id)"
            f" SELECT :t, UNHEX(SHA2({value}, 256)), event_id"
            f" FROM {EVENTS} JOIN {CONTENT} USING (recipient_id, sequence_number)"
            f" WHERE recipient_id = :r AND {value} <> 'null'"
        ),
        {"t": tenant_id, "r": recipient_id},
    )
    connection.commit()


def _insert_scheduled(connection: Connection, recipient_id: bytes, count: int) -> None:
    connection.execute(
        text(
            f"INSERT INTO {SCHEDULED} (event_id, recipient_id, project_id, state, `rank`,"
            " payload_bytes, max_attempts, available_at, due_at, envelope, payload,"
            " tenant_id, type, sender)"
            " SELECT UNHEX(CONCAT('EE', LPAD(HEX(n), 30, '0'))), :r, a.project_id, 0, 0, 2, 5,"
            f" {_NOW} + INTERVAL 1 + n % 20 DAY, {_NOW} + INTERVAL 1 + n % 20 DAY, c.envelope,"
            " '{}', a.tenant_id, a.type, a.sender"
            f" FROM numbers JOIN {EVENTS} a ON a.recipient_id = :r AND a.sequence_number = 1"
            f" JOIN {CONTENT} c ON c.recipient_id = :r AND c.sequence_number = 1"
            f" WHERE n < {count}"
        ),
        {"r": recipient_id},
    )
    connection.commit()


def _attempt_rows(now: Any, home: Resources, count: int) -> Iterator[dict[str, Any]]:
    callback_id = decode_id(Prefix.CALLBACK, home.ids.callback_id)
    for number, attempt_id in enumerate(new_ids(count)):
        yield {
            "attempt_id": attempt_id,
            "callback_id": callback_id,
            "event_id": None,
            "at": now - timedelta(seconds=count - number),
            "outcome": "delivered",
            "status": 204,
            "duration_ms": 40,
            "attempt": 1,
            "next_at": None,
        }


def _assignment_rows(run: Any, home: Resources, count: int) -> Iterator[dict[str, Any]]:
    """Yield finished copies of the existing assignment. One in fifty is unroutable."""
    query = select(assignment).where(
        assignment.c.assignment_id == decode_id(Prefix.ASSIGNMENT, home.ids.assignment_id)
    )
    template = dict(run(lambda s: s.execute(query).mappings().one()))
    for number, assignment_id in enumerate(new_ids(count)):
        state = AssignmentState.COMPLETED if number % 50 else AssignmentState.UNROUTABLE
        yield template | {
            "assignment_id": assignment_id,
            "state": state.value,
            "ended_at": template["created_at"],
            "due_at": None,
        }


def _post_rows(now: Any, home: Resources, count: int) -> Iterator[dict[str, Any]]:
    room_id = decode_id(Prefix.ROOM, home.ids.room_id)
    for number, post_id in enumerate(new_ids(count), 1):
        yield {
            "room_id": room_id,
            "number": number,
            "post_id": post_id,
            "author": home.agent.id,
            "content": b'"Who takes the Lisbon case?"',
            "created_at": now - timedelta(seconds=count - number),
        }


def _audit_rows(
    run: Any, tenant_id: bytes, home: Resources, count: int
) -> Iterator[dict[str, Any]]:
    """Yield valid entries for the tenant's audit chain, then move the head of the chain."""
    is_chain = audit_chain.c.chain_id == tenant_id
    chain = run(lambda s: s.execute(select(audit_chain).where(is_chain)).one())
    previous, now = chain.last_hash, run(database_now)
    for number, entry_id in enumerate(new_ids(count)):
        row = {
            "chain_id": tenant_id,
            "number": chain.last_number + 1 + number,
            "entry_id": entry_id,
            "at": now,
            "actor_kind": "service",
            "actor_id": home.admin_service.id,
            "action": ACTIONS[number % len(ACTIONS)],
            "target": home.agent.id if number % 7 == 0 else encode_id(Prefix.EVENT, entry_id),
            "outcome": "done",
            "reason": "routine request",
            "address": "192.0.2.7",
            "request_id": None,
            "previous_hash": previous,
        }
        previous = row["entry_hash"] = entry_hash(row)
        yield row
    last = {"last_number": chain.last_number + count, "last_hash": previous}
    run(lambda s: s.execute(update(audit_chain).where(is_chain).values(**last)))


def _insert(run: Any, table: Table, rows: Iterator[dict[str, Any]]) -> None:
    while batch := list(islice(rows, INSERT_BATCH)):
        run(lambda s, batch=batch: s.execute(insert(table), batch))
