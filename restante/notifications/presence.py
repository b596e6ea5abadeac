"""Record when agents and services were last seen, and when they were last refused.

Requests only add to a buffer. A background job writes it, as a best effort. A refusal lasts until a
later success, and different processes may write the two in any order, so both keep their exact times.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Collection, Mapping
from datetime import datetime, timedelta
from enum import IntEnum
from functools import cache
from typing import Any, Generic, NamedTuple, TypeVar

from sqlalchemy import ColumnElement, bindparam, case, select, update
from sqlalchemy.dialects import mysql, sqlite
from sqlalchemy.orm import Session

from restante.ids import is_self_test
from restante.models.accounts import Client, PrincipalKind
from restante.models.inbox import AgentRefusal, Presence, RefusalCause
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
REFUSAL_MINUTES = 5
"""The number of minutes for which it is known whether a service's publishes were refused."""
CREDENTIAL_CAUSES = (
    RefusalCause.REVOKED_SECRET,
    RefusalCause.REVOKED_KEY,
    RefusalCause.REVOKED_TOKEN,
    RefusalCause.ENDED_LOGIN,
    RefusalCause.ASSERTION,
)

T = TypeVar("T")


class Activity(IntEnum):
    """How an agent was seen. Each value implies the lower ones."""

    STREAM = 0  # Its stream is open.
    REQUEST = 1


class RefusedPublish(NamedTuple):
    """The error of a publish request, and its idempotency key or an empty string."""

    key: str
    error: str
    is_rate_limit: bool


class Refusal(NamedTuple):
    """Why the server has refused an agent or a service. `detail` is as in `AgentRefusal`."""

    client_id: bytes
    cause: RefusalCause
    detail: str = ""


class _Throttle(Generic[T]):
    """Holds the latest value of each client, and lets one through every `WRITE_INTERVAL_SECONDS`."""

    def __init__(self) -> None:
        self.pending: dict[bytes, T] = {}
        self._taken_at: dict[bytes, float] = {}

    def take(self, now: float) -> dict[bytes, T]:
        self._taken_at = {
            id_: at for id_, at in self._taken_at.items() if at + WRITE_INTERVAL_SECONDS > now
        }
        due = [id_ for id_ in self.pending if id_ not in self._taken_at][:MAX_ROWS]
        self._taken_at |= dict.fromkeys(due, now)
        return {id_: self.pending.pop(id_) for id_ in due}


class PresenceBuffer:
    """What this process has seen but not yet written. Each `take…` method removes up to `MAX_ROWS`."""

    def __init__(self, *, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._lock = threading.Lock()
        self._seen = _Throttle[Activity]()
        self._claims = _Throttle[float]()
        self._successes = _Throttle[float]()
        self._refusals = _Throttle[tuple[Refusal, float]]()
        self._refused_publishes: dict[bytes, RefusedPublish] = {}

    def record(self, recipient_id: bytes, activity: Activity = Activity.REQUEST) -> None:
        """Record that the agent was seen."""
        if is_self_test(recipient_id):
            return
        with self._lock:
            seen = self._seen.pending
            seen[recipient_id] = max(activity, seen.get(recipient_id, activity))

    def record_claim(self, agent_id: bytes) -> None:
        """Record a successful request to claim or settle, which ends any refusal."""
        if is_self_test(agent_id):
            return
        with self._lock:
            self._claims.pending[agent_id] = time.monotonic()
            self._refusals.pending.pop(agent_id, None)

    def record_success(self, client_id: bytes) -> None:
        """Record any other successful request. `write_successes` says which refusals it ends."""
        if is_self_test(client_id):
            return
        with self._lock:
            self._successes.pending[client_id] = time.monotonic()

    def record_refusal(self, refusal: Refusal) -> None:
        """Record that the server has refused a client, in place of any earlier refusal."""
        if is_self_test(refusal.client_id):
            return
        with self._lock:
            self._refusals.pending[refusal.client_id] = refusal, time.monotonic()

    def record_refused_publish(
        self, service_id: bytes, key: str, error: str, *, is_rate_limit: bool = False
    ) -> None:
        """Record a service's refused publish. A rate limit does not replace another refusal."""
        if is_self_test(service_id):
            return
        refusal = RefusedPublish(_fit_column(key), _fit_column(error), is_rate_limit)
        with self._lock:
            if not is_rate_limit or service_id not in self._refused_publishes:
                self._refused_publishes[service_id] = refusal

    def take(self) -> dict[bytes, Activity]:
        """Return the agents that were seen, each with its highest activity."""
        with self._lock:
            return self._seen.take(self._clock())

    def take_claims(self) -> dict[bytes, float]:
        """Return the monotonic time of each agent's last claim."""
        with self._lock:
            return self._claims.take(self._clock())

    def take_successes(self) -> dict[bytes, float]:
        """Return the monotonic time of each client's last successful request that was no claim."""
        with self._lock:
            return self._successes.take(self._clock())

    def take_refusals(self) -> dict[Refusal, float]:
        """Return the clients' last refusals with their monotonic times."""
        with self._lock:
            return dict(self._refusals.take(self._clock()).values())

    def take_refused_publishes(self) -> dict[bytes, RefusedPublish]:
        """Return the last refused publish of each service."""
        with self._lock:
            pending = self._refused_publishes
            return {id_: pending.pop(id_) for id_ in list(pending)[:MAX_ROWS]}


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
    row = {"last_seen_at": now} | dict.fromkeys(
        ("woke_at", "requested_at"), now if activity else None
    )
    _upsert_if_later(session, Presence, dict.fromkeys(recipient_ids, row), "last_seen_at")


def write_claims(session: Session, times: Mapping[bytes, float]) -> None:
    """Advance `polled_at` of these agents to the given monotonic times."""
    to_datetime = _build_time_converter(session)
    rows = {
        agent_id: dict.fromkeys(("last_seen_at", "polled_at"), to_datetime(at))
        for agent_id, at in times.items()
    }
    _upsert_if_later(session, Presence, rows, "polled_at")


def write_refusals(session: Session, times: Mapping[Refusal, float]) -> None:
    """Store refusals with their monotonic times. A refused client does not count as seen."""
    to_datetime = _build_time_converter(session)
    rows = {
        client_id: {"refused_at": to_datetime(at), "cause": cause, "detail": _fit_column(detail)}
        for (client_id, cause, detail), at in times.items()
    }
    _upsert_if_later(session, AgentRefusal, rows, "refused_at", "cause", "detail")


def write_successes(session: Session, times: Mapping[bytes, float]) -> None:
    """End the refusals that these clients' requests, at the given monotonic times, have disproved.

    Any success shows that a credential works. An agent's reads are not signed and need another scope,
    so only a claim ends its other refusals.
    """
    if not (client_ids := session.scalars(_ENDED_BY_SUCCESS, {"clients": list(times)}).all()):
        return
    to_datetime, ended_at = _build_time_converter(session), AgentRefusal.ended_at
    for client_id in client_ids:
        at, own = to_datetime(times[client_id]), AgentRefusal.recipient_id == client_id
        is_later = ended_at.is_(None) | (ended_at < at)
        session.execute(update(AgentRefusal).where(own, is_later).values(ended_at=at))


def end_scope_refusal(session: Session, client_id: bytes) -> None:
    """End a client's refusal if its cause was a missing scope."""
    own = update(AgentRefusal).filter_by(recipient_id=client_id, cause=RefusalCause.SCOPE)
    session.execute(own.values(ended_at=database_now(session)))


def write_refused_publishes(session: Session, refusals: Mapping[bytes, RefusedPublish]) -> None:
    """Store the last refused publish of these services, which also counts as a request."""
    write_presence(session, list(refusals))
    now = database_now(session)
    for stored in session.execute(_REFUSED_MINUTES, {"services": list(refusals)}).all():
        key, error, is_rate_limit = refusals[stored.recipient_id]
        minutes = read_refused_minutes(stored, now)
        if is_rate_limit and minutes:
            continue  # The alert about the other refusals quotes their error.
        statement = update(Presence).filter_by(recipient_id=stored.recipient_id)
        statement = statement.values(refused_at=now, refused_key=key, refused_error=error)
        session.execute(statement.values(refused_minutes=0 if is_rate_limit else minutes | 1))


def read_refused_minutes(presence: Any, now: datetime) -> int:
    """Return a row's `refused_minutes` as of now, for the last `REFUSAL_MINUTES` minutes."""
    if presence.refused_at is None:
        return 0
    elapsed = now - presence.refused_at.replace(second=0, microsecond=0)
    shift = min(max(elapsed // timedelta(minutes=1), 0), REFUSAL_MINUTES)
    return int(presence.refused_minutes << shift) % (1 << REFUSAL_MINUTES)


def _fit_column(text: str) -> str:
    """Shorten a text, and replace any lone surrogates, which a database cannot store."""
    return text[:MAX_REFUSAL_CHARACTERS].encode(errors="replace").decode()


def _build_time_converter(session: Session) -> Callable[[float], datetime]:
    """Return a function that converts a monotonic time to the database's clock."""
    now, monotonic_now = database_now(session), time.monotonic()
    return lambda at: now - timedelta(seconds=monotonic_now - at)


def _upsert_if_later(
    session: Session,
    model: type[Presence | AgentRefusal],
    rows: Mapping[bytes, Mapping[str, Any]],
    time_column: str,
    *other_columns: str,
) -> None:
    """Insert a row for each client. In an existing row with an earlier time, update the named columns."""
    clients = select(Client.principal_id, Client.tenant_id).where(Client.principal_id.in_(rows))
    values = [
        {"recipient_id": client_id, "tenant_id": tenant_id, **rows[client_id]}
        for client_id, tenant_id in sorted(session.execute(clients))
    ]
    if values:
        dialect = session.connection().dialect.name
        session.execute(_build_upsert(dialect, model, time_column, other_columns), values)


@cache
def _build_upsert(
    dialect: str, model: Any, time_column: str, other_columns: tuple[str, ...]
) -> Any:
    def list_updates(new: Any) -> list[tuple[str, ColumnElement[Any]]]:
        old = model.__table__.c
        is_outdated = old[time_column] >= new[time_column]
        names = (*other_columns, time_column)  # MySQL assigns in order, so the time comes last.
        return [(name, case((is_outdated, old[name]), else_=new[name])) for name in names]

    if dialect == "sqlite":
        statement = sqlite.insert(model)
        updates = dict(list_updates(statement.excluded))
        return statement.on_conflict_do_update(index_elements=["recipient_id"], set_=updates)
    insert = mysql.insert(model)
    return insert.on_duplicate_key_update(list_updates(insert.inserted))


_ENDED_BY_SUCCESS = (
    select(AgentRefusal.recipient_id)
    .join(Client, Client.principal_id == AgentRefusal.recipient_id)
    .where(AgentRefusal.recipient_id.in_(bindparam("clients", expanding=True)))
    .where(AgentRefusal.cause.in_(CREDENTIAL_CAUSES) | (Client.kind == PrincipalKind.SERVICE))
    .order_by(AgentRefusal.recipient_id)
)
_REFUSED_MINUTES = select(
    Presence.recipient_id, Presence.refused_at, Presence.refused_minutes
).where(Presence.recipient_id.in_(bindparam("services", expanding=True)))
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
}
