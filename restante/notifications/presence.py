"""Record when agents and services were last seen. This is written in the background, as a best effort."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Collection, Mapping
from datetime import timedelta
from enum import IntEnum
from typing import Any, NamedTuple

from sqlalchemy import bindparam, case, func, select, update
from sqlalchemy.dialects import mysql, sqlite
from sqlalchemy.orm import Session

from restante.ids import is_self_test
from restante.models.accounts import Client
from restante.models.inbox import Presence
from restante.models.types import Instant
from restante.storage.clock import database_now
from restante.storage.loading import change_rows

WRITE_INTERVAL_SECONDS = 10.0
"""The minimum time between one process's writes to an agent's row."""
MAX_ROWS = 250
"""The rows per pass. A pass runs every second, so this caps the load that many agents cause."""
SLEEP_GAP = timedelta(minutes=12)
"""An agent without a request for this long has slept. An idle one reopens its stream every 10 minutes."""
MAX_REFUSAL_CHARACTERS = 500


class Activity(IntEnum):
    """How an agent was seen. Each value implies the lower ones."""

    STREAM = 0  # Its stream is open.
    REQUEST = 1
    CLAIM = 2  # A request to claim or settle has succeeded.


class RefusedPublish(NamedTuple):
    """The error of a publish request, and its idempotency key or an empty string."""

    key: str
    error: str


class PresenceBuffer:
    """The clients that this process has seen but not yet written to the database."""

    def __init__(self, *, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._lock = threading.Lock()
        self._seen: dict[bytes, Activity] = {}
        self._written: dict[bytes, float] = {}
        self._refusals: dict[bytes, RefusedPublish] = {}

    def record(self, recipient_id: bytes, activity: Activity = Activity.REQUEST) -> None:
        """Record that the agent was seen."""
        if is_self_test(recipient_id):
            return
        with self._lock:
            self._seen[recipient_id] = max(activity, self._seen.get(recipient_id, activity))

    def record_refusal(self, service_id: bytes, key: str, error: str) -> None:
        """Record a service's refused publish, in place of any earlier one."""
        if is_self_test(service_id):
            return
        with self._lock:
            self._refusals[service_id] = RefusedPublish(_fit_column(key), _fit_column(error))

    def take_refusals(self) -> dict[bytes, RefusedPublish]:
        """Remove and return the last refused publishes of up to `MAX_ROWS` services."""
        with self._lock:
            return {id_: self._refusals.pop(id_) for id_ in list(self._refusals)[:MAX_ROWS]}

    def take(self) -> dict[bytes, Activity]:
        """Remove and return up to `MAX_ROWS` due agents, each with its highest activity."""
        now = self._clock()
        with self._lock:
            self._written = {
                r: at for r, at in self._written.items() if at + WRITE_INTERVAL_SECONDS > now
            }
            due = [r for r in self._seen if r not in self._written][:MAX_ROWS]
            for recipient_id in due:
                self._written[recipient_id] = now
            return {recipient_id: self._seen.pop(recipient_id) for recipient_id in due}


def write_presence(
    session: Session, recipient_ids: Collection[bytes], activity: Activity = Activity.REQUEST
) -> None:
    """Advance `last_seen_at` of these agents to now. Their rows stay locked until the commit."""
    if not recipient_ids:
        return
    now = database_now(session)
    statement = _UPDATES[activity]
    values = {"recipients": sorted(recipient_ids), "now": now, "slept_by": now - SLEEP_GAP}
    if change_rows(session, statement, values) == len(recipient_ids):
        return
    clients = select(Client.principal_id, Client.tenant_id).where(
        Client.principal_id.in_(recipient_ids)
    )
    tenants = {row.principal_id: row.tenant_id for row in session.execute(clients)}
    rows = [
        {"recipient_id": recipient_id, "tenant_id": tenants[recipient_id], "last_seen_at": now}
        | dict.fromkeys(("woke_at", "requested_at"), now if activity else None)
        | {"polled_at": now if activity is Activity.CLAIM else None}
        for recipient_id in sorted(tenants)
    ]
    if rows:
        session.execute(_upsert(session.connection().dialect.name), rows)


def write_refusals(session: Session, refusals: Mapping[bytes, RefusedPublish]) -> None:
    """Store the last refused publish of these services, which also counts as a request."""
    write_presence(session, list(refusals))
    now = database_now(session)
    for service_id, (key, error) in refusals.items():
        statement = update(Presence).filter_by(recipient_id=service_id)
        session.execute(statement.values(refused_at=now, refused_key=key, refused_error=error))


def _fit_column(text: str) -> str:
    """Shorten a text, and replace any lone surrogates, which a database cannot store."""
    return text[:MAX_REFUSAL_CHARACTERS].encode(errors="replace").decode()


def _upsert(dialect: str) -> Any:
    if dialect == "sqlite":
        statement = sqlite.insert(Presence)
        return statement.on_conflict_do_update(
            index_elements=["recipient_id"], set_=_conflict_updates(statement.excluded, func.max)
        )
    insert = mysql.insert(Presence)
    return insert.on_duplicate_key_update(_conflict_updates(insert.inserted, func.greatest))


def _conflict_updates(new: Any, greatest: Any) -> dict[str, Any]:
    latest = greatest(Presence.last_seen_at, new.last_seen_at)
    return {"last_seen_at": latest}


_NOW, _LAST = bindparam("now", type_=Instant), Presence.last_seen_at
_UPDATE = (
    update(Presence)
    .with_hint("FORCE INDEX (PRIMARY)", dialect_name="mysql")
    .where(
        Presence.recipient_id.in_(bindparam("recipients", expanding=True)),
    )
)
_LATEST = case((_LAST < _NOW, _NOW), else_=_LAST)
_STAYED_AWAKE = Presence.requested_at > bindparam("slept_by", type_=Instant)
_REQUESTED = (  # In MySQL, an assignment sees the results of earlier ones.
    ("last_seen_at", _LATEST),
    ("woke_at", case((_STAYED_AWAKE, Presence.woke_at), else_=_NOW)),
    ("requested_at", _LATEST),
)
_UPDATES = {
    Activity.STREAM: _UPDATE.values(last_seen_at=_LATEST),
    Activity.REQUEST: _UPDATE.ordered_values(*_REQUESTED),
    Activity.CLAIM: _UPDATE.ordered_values(*_REQUESTED, ("polled_at", _LATEST)),
}
