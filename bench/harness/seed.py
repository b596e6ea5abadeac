"""Fill a database quickly before a measurement."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from sqlalchemy import Connection, text

from bench.harness.tables import CONTENT, EVENTS, GRANTS, INBOX, PRESENCE, PRINCIPAL, QUEUE
from testkit.servers import Server

EVENTS_PER_CLONE = 20
CLONE_BATCH = 1_000

_ID = "UNHEX(CONCAT(LPAD(HEX(n + 1), 8, '0'), LPAD('', 24, 'c')))"  # The id of clone number n.
_CLONE_STATEMENTS = (
    f"""INSERT INTO {PRINCIPAL} (principal_id, tenant_id, kind, name, created_at)
    SELECT {_ID}, tenant_id, kind, CONCAT('one-of-many-', n), created_at
    FROM clones JOIN {PRINCIPAL} ON principal_id = :source""",
    f"""INSERT INTO {GRANTS} (principal_id, scope)
    SELECT {_ID}, scope FROM clones JOIN {GRANTS} ON principal_id = :source""",
    f"""INSERT INTO {INBOX} (recipient_id, tenant_id, epoch, head, changed_at)
    SELECT {_ID}, tenant_id, epoch, :events, changed_at
    FROM clones JOIN {INBOX} ON recipient_id = :source""",
    f"""INSERT INTO {PRESENCE} (recipient_id, tenant_id, last_seen_at)
    SELECT {_ID}, tenant_id, created_at - INTERVAL n SECOND
    FROM clones JOIN {PRINCIPAL} ON principal_id = :source""",
    f"""INSERT INTO {EVENTS} (recipient_id, sequence_number, event_id, project_id, state, `rank`,
        payload_bytes, max_attempts, available_at, tenant_id, type, sender)
    SELECT {_ID}, sequence_number,
        UNHEX(CONCAT('CC', LPAD(HEX(n * :events + sequence_number), 30, '0'))),
        project_id, 1, `rank`, payload_bytes, max_attempts, available_at, tenant_id, type, sender
    FROM clones JOIN {EVENTS} ON recipient_id = :source
    WHERE sequence_number <= :events ORDER BY n""",
    f"""INSERT INTO {QUEUE} (recipient_id, project_id, state, `rank`, sequence_number)
    SELECT {_ID}, project_id, 1, `rank`, sequence_number
    FROM clones JOIN {EVENTS} ON recipient_id = :source
    WHERE sequence_number <= :events ORDER BY n""",
    f"""INSERT INTO {CONTENT} (recipient_id, sequence_number, envelope, payload)
    SELECT {_ID}, sequence_number, envelope, COALESCE(payload, '{{}}')
    FROM clones JOIN {CONTENT} ON recipient_id = :source
    WHERE sequence_number <= :events ORDER BY n""",
)


def clone_agent(connection: Connection, agent_id: bytes, count: int) -> None:
    """Create `count` copies of an agent, each with its grants and its first events."""
    connection.execute(text("CREATE TEMPORARY TABLE clones (n INT PRIMARY KEY)"))
    for first in range(0, count, CLONE_BATCH):
        numbers = ",".join(f"({n})" for n in range(first, min(first + CLONE_BATCH, count)))
        connection.execute(text("DELETE FROM clones"))
        connection.execute(text(f"INSERT INTO clones VALUES {numbers}"))
        for statement in _CLONE_STATEMENTS:
            connection.execute(text(statement), {"source": agent_id, "events": EVENTS_PER_CLONE})
        connection.commit()
    connection.execute(text("DROP TEMPORARY TABLE clones"))
    connection.execute(
        text(f"ANALYZE TABLE {PRINCIPAL}, {INBOX}, {EVENTS}, {QUEUE}, {CONTENT}")
    ).all()


@contextmanager
def without_fsync(server: Server) -> Iterator[None]:
    """Stop the server from flushing at each commit, and restore its settings afterwards."""
    names = ("innodb_flush_log_at_trx_commit", "sync_binlog")
    original = {name: server.execute(f"SELECT @@GLOBAL.{name}")[0][0] for name in names}
    try:
        for name in names:
            server.execute(f"SET GLOBAL {name} = 0")
        yield
    finally:
        for name, value in original.items():
            server.execute(f"SET GLOBAL {name} = {value}")
