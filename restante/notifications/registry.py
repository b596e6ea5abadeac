"""Store open streams in the database, so that every process knows which agents are connected.

Each server process is a node. The streams of a node count as closed after 30 seconds without a
heartbeat from it. A process that finds too many streams for an agent deletes the oldest
rows. The process that owns those streams notices that the rows are gone and closes them.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta

from sqlalchemy import bindparam, delete, func, insert, select, update
from sqlalchemy.orm import Session

from restante.context import context
from restante.crypto import derive_key
from restante.models.notifications import Node, OpenStream
from restante.storage.clock import clock_offset, database_now, utc_now_plus
from restante.storage.loading import change_rows, insert_many

MAX_STREAMS_PER_AGENT = 200
"""One process notifies this many streams of an agent in four seconds."""
NODE_TIMEOUT = timedelta(seconds=30)
"""A stream counts as open while the process that serves it was seen within this time."""
NODE_RETENTION = timedelta(seconds=60)


@dataclass(frozen=True, slots=True)
class StreamRegistration:
    """A stream to register. `age_seconds` is how long it has been open."""

    stream_id: bytes
    recipient_id: bytes
    age_seconds: float


def write_changes(
    session: Session,
    node_id: bytes,
    opened: Sequence[StreamRegistration],
    closed: Collection[bytes],
) -> None:
    """Insert the opened streams and delete the closed ones."""
    if opened:
        now = database_now(session)
        insert_many(
            session,
            OpenStream,
            [
                {
                    "stream_id": stream.stream_id,
                    "recipient_id": stream.recipient_id,
                    "node_id": node_id,
                    "opened_at": now - timedelta(seconds=stream.age_seconds),
                }
                for stream in opened
            ],
        )
    if closed:
        session.execute(_DELETE, {"streams": sorted(closed)})


def delete_excess_streams(session: Session, recipient_ids: Collection[bytes]) -> list[bytes]:
    """Delete the rows of each agent's oldest streams beyond the limit, and return their ids."""
    rows = session.execute(_STREAMS_BY_AGENT, {"recipients": sorted(recipient_ids)}).all()
    counts: dict[bytes, int] = {}
    surplus: list[bytes] = []
    for row in rows:
        counts[row.recipient_id] = counts.get(row.recipient_id, 0) + 1
        if counts[row.recipient_id] > MAX_STREAMS_PER_AGENT:
            surplus.append(row.stream_id)
    if surplus:
        session.execute(_DELETE, {"streams": sorted(surplus)})
    return surplus


def replace_streams(
    session: Session, node_id: bytes, streams: Sequence[StreamRegistration]
) -> None:
    """Replace all of a node's stream rows."""
    session.execute(delete(OpenStream).where(OpenStream.node_id == node_id))
    write_changes(session, node_id, streams, ())


def record_heartbeat(session: Session, node_id: bytes, *, count: bool = True) -> int | None:
    """Record that a node is alive, and return how many streams it has registered.

    Returns None if the node is new or had been removed, and otherwise 0 if `count` is false.
    """
    now = utc_now_plus(clock_offset(session) // timedelta(microseconds=1))
    changed = change_rows(session, update(Node).where(Node.node_id == node_id).values(seen_at=now))
    if not changed:
        schedule = context(session).key_schedule
        key_id = None if schedule is None else _identify_key(schedule.secret_keys[0])
        session.execute(insert(Node).values(node_id=node_id, seen_at=now, secret_key_id=key_id))
        return None
    query = select(func.count()).select_from(OpenStream).where(OpenStream.node_id == node_id)
    return session.execute(query).scalar_one() if count else 0


def list_stream_ids(session: Session, node_id: bytes) -> set[bytes]:
    """Return the ids of a node's registered streams."""
    rows = session.execute(select(OpenStream.stream_id).where(OpenStream.node_id == node_id))
    return set(rows.scalars())


def remove_node(session: Session, node_id: bytes) -> None:
    """Delete a node and its streams."""
    session.execute(delete(OpenStream).where(OpenStream.node_id == node_id))
    session.execute(delete(Node).where(Node.node_id == node_id))


def count_live_nodes(session: Session) -> int:
    """Return the number of server processes that are using this database."""
    return len(load_heartbeats(session))


def load_heartbeats(session: Session, *, without_key: str | None = None) -> dict[bytes, datetime]:
    """Return the last heartbeat of each live node, or only of those with another current key."""
    query = select(Node.node_id, Node.seen_at)
    query = query.where(Node.seen_at > database_now(session) - NODE_TIMEOUT)
    if without_key is not None:
        query = query.where(Node.secret_key_id != _identify_key(without_key))
    return {row.node_id: row.seen_at for row in session.execute(query)}


def _identify_key(secret_key: str) -> bytes:
    return derive_key(secret_key, "key id")[:16]


def prune_nodes(session: Session) -> int:
    """Delete up to 100 nodes not seen for a minute, with their streams. Return how many."""
    dead = sorted(
        session.scalars(
            select(Node.node_id)
            .where(Node.seen_at < database_now(session) - NODE_RETENTION)
            .limit(100)
        )
    )
    for node_id in dead:
        remove_node(session, node_id)
    return len(dead)


_DELETE = delete(OpenStream).where(OpenStream.stream_id.in_(bindparam("streams", expanding=True)))
_STREAMS_BY_AGENT = (
    select(OpenStream.stream_id, OpenStream.recipient_id)
    .where(OpenStream.recipient_id.in_(bindparam("recipients", expanding=True)))
    .order_by(OpenStream.recipient_id, OpenStream.opened_at.desc(), OpenStream.stream_id.desc())
)
