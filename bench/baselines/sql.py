"""The raw SQL baseline: Restante's statements on Restante's tables, sent directly with PyMySQL.

Each operation is one transaction, as in Restante. The statements are those for one recipient and one
project. There is no authentication or validation. Update them when Restante's statements change.
"""

from __future__ import annotations

import os
import time
from collections.abc import Sequence

import pymysql
from sqlalchemy.engine import make_url

from bench.harness.tables import (
    CONTENT,
    EVENTS,
    GRANTS,
    INBOX,
    NODE,
    NOTIFICATIONS,
    PRINCIPAL,
    PROJECTS,
    SCHEDULED,
    STREAMS,
    TENANT,
)
from restante.storage.engine import make_engine
from restante.storage.tables import metadata

Connection = pymysql.connections.Connection

PROJECT = "bench"
TENANT_ID, PROJECT_ID = f"{6:032x}", f"{7:032x}"
SCOPES = tuple(f"agent:{slug}:{verb}" for slug in (PROJECT, "*") for verb in ("read", "claim"))
PENDING, CLAIMED, COMPLETED = 1, 4, 6
MAX_PENDING = 100_000
ENVELOPE = (
    b'{"project":"bench","type":"bench","priority":0,"correlation_id":null,"causation_id":null,'
    b'"reply_to":null,"ordering_key":null,"producer":{"kind":"service","id":'
    b'"svc_01a22c322e5f7b9b8cd0c9fcb588b42f","name":"producer","signed":false},'
    b'"created_at":"2026-11-30T11:23:35.958952Z","corrects":null,"traceparent":null}'
).hex()


def connect(url: str) -> Connection:
    """Connect with Restante's settings: READ COMMITTED, and no TLS on loopback."""
    parts = make_url(url)
    return pymysql.connect(
        host=parts.host,
        port=parts.port,
        user="root",
        database=parts.database,
        charset="utf8mb4",
        ssl_disabled=True,
        init_command="SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED",
    )


def create_tables(url: str) -> str:
    """Create Restante's tables in an empty database, and return its URL."""
    engine = make_engine(url, slots=1)
    metadata.create_all(engine)
    engine.dispose()
    return url


def create_tenant(url: str) -> None:
    """Create the tenant and the project that the statements in this module refer to."""
    with connect(url) as connection, connection.cursor() as cursor:
        cursor.execute(
            f"INSERT INTO {TENANT} (tenant_id, name, require_signatures, created_at)"
            f" VALUES (x'{TENANT_ID}', 'bench', 0, UTC_TIMESTAMP(6))"
        )
        cursor.execute(
            f"INSERT INTO {PROJECTS} (project_id, tenant_id, slug, created_at)"
            f" VALUES (x'{PROJECT_ID}', x'{TENANT_ID}', '{PROJECT}', UTC_TIMESTAMP(6))"
        )
        connection.commit()


def create_agents(url: str, recipients: Sequence[bytes]) -> None:
    """Create agents that have empty inboxes and may read and claim in the project."""
    with connect(url) as connection, connection.cursor() as cursor:
        for recipient in recipients:
            to = recipient.hex()
            cursor.execute(
                f"INSERT INTO {PRINCIPAL} (principal_id, tenant_id, kind, name, created_at)"
                f" VALUES (x'{to}', x'{TENANT_ID}', 'agent', '{to}', UTC_TIMESTAMP(6))"
            )
            grants = ",".join(f"(x'{to}','{scope}')" for scope in SCOPES[:2])
            cursor.execute(f"INSERT INTO {GRANTS} (principal_id, scope) VALUES {grants}")
            cursor.execute(
                f"INSERT INTO {INBOX} (recipient_id, tenant_id, epoch, changed_at)"
                f" VALUES (x'{to}', x'{TENANT_ID}', x'{to}', UTC_TIMESTAMP(6))"
            )
        connection.commit()


def publish(
    connection: Connection, recipient: bytes, payloads: Sequence[bytes]
) -> list[tuple[str, int]]:
    """Append events to an inbox, and return the (event id, sequence number) of each."""
    to, count = recipient.hex(), len(payloads)
    with connection.cursor() as cursor:
        cursor.execute(
            f"SELECT {PRINCIPAL}.principal_id, {PRINCIPAL}.max_pending, {TENANT}.max_pending,"
            f" {GRANTS}.scope, UTC_TIMESTAMP(6) FROM {PRINCIPAL}"
            f" INNER JOIN {TENANT} ON {TENANT}.tenant_id = {PRINCIPAL}.tenant_id"
            f" LEFT OUTER JOIN {GRANTS} ON {GRANTS}.principal_id = {PRINCIPAL}.principal_id"
            f" AND {GRANTS}.scope IN {SCOPES} WHERE {PRINCIPAL}.principal_id IN (x'{to}')"
            f" AND {PRINCIPAL}.tenant_id = x'{TENANT_ID}' AND {PRINCIPAL}.kind = 'agent'"
            f" AND {PRINCIPAL}.status != 'removed'"
        )
        now = cursor.fetchall()[0][4]
        cursor.execute(
            f"UPDATE {INBOX} SET head=last_insert_id(head + {count}),"
            f" unsettled_bound=unsettled_bound + {count}, changed_at='{now}'"
            f" WHERE recipient_id = x'{to}' AND unsettled_bound <= {MAX_PENDING - count}"
        )
        last = cursor.lastrowid
        created = [(_new_event_id(), number) for number in range(last - count + 1, last + 1)]
        events = ",".join(
            f"(x'{to}',{number},x'{event_id}',x'{PROJECT_ID}',{PENDING},0,{len(body)},5,'{now}')"
            for (event_id, number), body in zip(created, payloads, strict=True)
        )
        cursor.execute(
            f"INSERT INTO {EVENTS} (recipient_id, sequence_number, event_id, project_id, state,"
            f" `rank`, payload_bytes, max_attempts, available_at) VALUES {events}"
        )
        contents = ",".join(
            f"(x'{to}',{number},x'{ENVELOPE}',NULL,x'{body.hex()}')"
            for (_, number), body in zip(created, payloads, strict=True)
        )
        cursor.execute(
            f"INSERT INTO {CONTENT} (recipient_id, sequence_number, envelope, options, payload)"
            f" VALUES {contents}"
        )
        cursor.execute(
            f"INSERT INTO {NOTIFICATIONS} (recipient_id, project_id, head)"
            f" VALUES (x'{to}', x'{PROJECT_ID}', {last})"
        )
    connection.commit()
    return created


def claim(
    connection: Connection, recipient: bytes, limit: int
) -> list[tuple[bytes, int, int, bytes]]:
    """Lease events, and return the (event id, sequence number, generation, payload) of each."""
    to = recipient.hex()
    with connection.cursor() as cursor:
        cursor.execute(_summary_query(to))
        cursor.fetchall()
        cursor.execute(
            "SELECT sequence_number, event_id, payload_bytes, attempts, max_attempts,"
            " claim_generation, ordering_sequence, fence_base, available_at, expires_at, redriven,"
            f" UTC_TIMESTAMP(6) FROM {EVENTS} FORCE INDEX (ix_{EVENTS}_claim)"
            f" WHERE recipient_id=x'{to}' AND project_id=x'{PROJECT_ID}' AND state={PENDING}"
            f" ORDER BY `rank`, sequence_number LIMIT {limit} FOR UPDATE SKIP LOCKED"
        )
        rows = cursor.fetchall()
        bodies: dict[int, bytes] = {}
        if rows:
            where, now = _match_rows(to, [row[0] for row in rows]), rows[0][11]
            lease_end = f"TIMESTAMPADD(SECOND, 60, '{now}')"
            cursor.execute(
                f"UPDATE {EVENTS} FORCE INDEX (PRIMARY) SET state={CLAIMED},"
                " attempts=attempts + 1, claim_generation=claim_generation + 1,"
                f" claim_ref=x'{os.urandom(16).hex()}', consumer='bench', claimed_at='{now}',"
                f" first_claimed_at=coalesce(first_claimed_at, '{now}'), claim_expires_at={lease_end},"
                f" claim_ended_by=0, not_before=NULL, due_at={lease_end} WHERE {where}"
            )
            cursor.execute(
                f"SELECT sequence_number, envelope, payload FROM {CONTENT} WHERE {where}"
            )
            bodies = {number: payload for number, _, payload in cursor.fetchall()}
    connection.commit()
    return [(row[1], row[0], row[5] + 1, bodies[row[0]]) for row in rows]


def ack(connection: Connection, recipient: bytes, leases: Sequence[tuple[bytes, int]]) -> int:
    """Complete the events whose (event id, generation) is still current, and return their count."""
    to, generations = recipient.hex(), dict(leases)
    ids = ",".join(f"x'{event_id.hex()}'" for event_id in generations)
    with connection.cursor() as cursor:
        cursor.execute(
            "SELECT recipient_id, sequence_number, event_id, project_id, state, claim_generation,"
            " claim_expires_at, claim_ended_by, key_hash, fence_base, finished_at, cancel_requested,"
            " available_at, first_claimed_at, claim_only, UTC_TIMESTAMP(6)"
            f" FROM {EVENTS} FORCE INDEX (uq_{EVENTS}_event_id)"
            f" WHERE event_id IN ({ids}) AND recipient_id=x'{to}' FOR UPDATE NOWAIT"
        )
        numbers = [
            row[1]
            for row in cursor.fetchall()
            if row[4] == CLAIMED and row[5] == generations[row[2]] and row[6] > row[15]
        ]
        if numbers:
            where = _match_rows(to, numbers)
            cursor.execute(
                f"UPDATE {EVENTS} FORCE INDEX (PRIMARY) SET state={COMPLETED}, consumer=NULL,"
                " claim_expires_at=NULL, not_before=NULL, due_at=NULL,"
                f" finished_at=UTC_TIMESTAMP(6) WHERE {where}"
            )
            cursor.execute(f"UPDATE {CONTENT} SET payload=NULL WHERE {where}")
    connection.commit()
    return len(numbers)


def _summary_query(to: str) -> str:
    """Build the query that a claim starts with: due timers, open streams and event counts."""
    now = "TIMESTAMPADD(MICROSECOND, 0, UTC_TIMESTAMP(6))"
    return (
        f"SELECT UTC_TIMESTAMP(6), {INBOX}.epoch, {INBOX}.head, {INBOX}.oldest_cursor, {INBOX}.changed_at,"
        f" {PRINCIPAL}.paused, {PRINCIPAL}.max_in_flight,"
        f" (SELECT 1 FROM {EVENTS} FORCE INDEX (ix_{EVENTS}_recipient_id_due_at)"
        f" WHERE recipient_id = x'{to}' AND due_at <= {now} LIMIT 1),"
        f" (SELECT 1 FROM {SCHEDULED}"
        f" FORCE INDEX (ix_{SCHEDULED}_recipient_id_due_at_event_id)"
        f" WHERE recipient_id = x'{to}' AND due_at <= {now} LIMIT 1),"
        f" (SELECT max({NODE}.seen_at) FROM {STREAMS} INNER JOIN {NODE}"
        f" ON {NODE}.node_id = {STREAMS}.node_id WHERE {STREAMS}.recipient_id = x'{to}'),"
        f" (SELECT count(*) FROM (SELECT 1 AS one FROM {PROJECTS} INNER JOIN {EVENTS}"
        f" FORCE INDEX (ix_{EVENTS}_claim) ON {EVENTS}.recipient_id = x'{to}'"
        f" AND {EVENTS}.project_id = {PROJECTS}.project_id AND {EVENTS}.state = {CLAIMED}"
        f" WHERE {PROJECTS}.tenant_id = x'{TENANT_ID}' LIMIT 10000) AS held),"
        f" (SELECT count(*) FROM (SELECT `rank` FROM {EVENTS} FORCE INDEX (ix_{EVENTS}_claim)"
        f" WHERE recipient_id = x'{to}' AND project_id = x'{PROJECT_ID}' AND state = {PENDING}"
        " ORDER BY `rank`, sequence_number LIMIT 102) AS there)"
        f" FROM {INBOX} INNER JOIN {PRINCIPAL} ON {PRINCIPAL}.principal_id = {INBOX}.recipient_id"
        f" WHERE {INBOX}.recipient_id = x'{to}'"
    )


def _match_rows(to: str, numbers: Sequence[int]) -> str:
    return f"recipient_id=x'{to}' AND sequence_number IN ({','.join(map(str, numbers))})"


def _new_event_id() -> str:
    return f"{time.time_ns() // 1_000_000:012x}{os.urandom(10).hex()}"
