"""Turns: which callbacks have something to be sent, and which relay has them for the moment.

A turn is a number in the callback's row: whoever took it may send until another one has been taken,
a delivery has failed, or an administrator or the agent has changed the callback.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any, Protocol, TypeVar

from sqlalchemy import select, update
from sqlalchemy.orm import Session

from restante.accounts.projects import projects_of
from restante.notifications.tailer import Waiting, waiting
from restante.permissions.principal import Principal, PrincipalKind, Project
from restante.permissions.scopes import ProjectScope, Scope, Verb, parse_scope
from restante.permissions.token_scopes import still_given
from restante.storage.clock import database_now
from restante.storage.tables.accounts import granted_scope, principal
from restante.storage.tables.webhooks import callback
from restante.webhooks.callbacks import Callback, Mode, Status, callback_of
from restante.webhooks.circuit_breaker import STEPS, Circuit, Sign, ails

# MERGED restante/webhooks/room
# What a relay has room for: so many turns at once, few of them for receivers that ail. Pure.
#
# So receivers that hang fill their own places and no others, and no tenant fills them all.

PLACES = 64
AILING_PLACES = 16
TENANT_PLACES = 32


class Wanting(Protocol):
    """A callback that wants a turn."""

    @property
    def tenant_id(self) -> bytes:
        """Whose it is."""

    @property
    def ails(self) -> bool:
        """Whether its deliveries may well take long."""


T = TypeVar("T", bound=Wanting)


@dataclass(frozen=True, slots=True)
class Room:
    """`free`: turns that may begin now; `ailing`: of them, by receivers that ail; `held`: by tenants."""

    free: int = PLACES
    ailing: int = AILING_PLACES
    held: Mapping[bytes, int] = field(default_factory=dict)

    @classmethod
    def beside(cls, running: Iterable[Wanting]) -> Room:
        """What is left beside these."""
        turns = list(running)
        return cls(
            PLACES - len(turns),
            AILING_PLACES - sum(turn.ails for turn in turns),
            Counter(turn.tenant_id for turn in turns),
        )

    def choose(self, wanting: Sequence[T]) -> tuple[list[T], list[T]]:
        """Those that have a turn now, tenants in turn; and those for which their own places are full.

        Of the others the first come first once there is room.
        """
        chosen: list[T] = []
        full: list[T] = []
        ailing = self.ailing
        for turn in self._in_turn(wanting):
            held = self.held.get(turn.tenant_id, 0)
            theirs = held + sum(one.tenant_id == turn.tenant_id for one in chosen)
            if theirs >= TENANT_PLACES or (turn.ails and ailing <= 0):
                full.append(turn)
            elif len(chosen) < self.free:
                chosen.append(turn)
                ailing -= turn.ails
        return chosen, full

    def _in_turn(self, wanting: Sequence[T]) -> list[T]:
        """The first of each tenant, then the second of each, and so on; those who hold places later."""
        seen = dict(self.held)
        ranked = []
        for turn in wanting:
            rank = seen[turn.tenant_id] = seen.get(turn.tenant_id, 0) + 1
            ranked.append((rank, turn))
        return [turn for _, turn in sorted(ranked, key=lambda one: one[0])]


# MERGED restante/webhooks/standing
# What an agent may be sent by a callback now: by its grants, its status, and its callback's projects.


@dataclass(frozen=True, slots=True)
class Standing:
    """An active agent with all that its grants give it; no token narrows it here."""

    agent: Principal

    def projects(self, mode: Mode, named: Collection[str] | None) -> tuple[Project, ...]:
        """Those whose events a callback may be given or told of."""
        verbs = (Verb.CLAIM,) if mode is Mode.DELIVER else (Verb.READ, Verb.CLAIM)
        reachable = {project for verb in verbs for project in self.agent.covered(verb)}
        return tuple(
            project
            for project in self.agent.covered(Verb.CALLBACK)
            if project in reachable and (named is None or project.slug in named)
        )


def standings(session: Session, agent_ids: Collection[bytes]) -> dict[bytes, Standing]:
    """Those of these agents that are active."""
    if not agent_ids:
        return {}
    connection = session.connection()
    grants: defaultdict[bytes, set[Scope]] = defaultdict(set)
    granted = connection.execute(
        select(granted_scope.c.principal_id, granted_scope.c.scope).where(
            granted_scope.c.principal_id.in_(sorted(agent_ids))
        )
    )
    for row in granted:
        if (parsed := parse_scope(row.scope)) is not None:
            grants[row.principal_id].add(parsed)
    rows = connection.execute(
        select(principal.c.principal_id, principal.c.tenant_id, principal.c.name).where(
            principal.c.principal_id.in_(sorted(agent_ids)), principal.c.status == "active"
        )
    ).all()
    projects = {t: projects_of(session, t) for t in {row.tenant_id for row in rows}}
    return {
        row.principal_id: Standing(
            Principal(
                row.tenant_id,
                PrincipalKind.AGENT,
                row.principal_id,
                row.name,
                still_given(
                    [
                        ProjectScope(slug, verb)
                        for slug in projects[row.tenant_id]
                        for verb in (Verb.READ, Verb.CLAIM, Verb.CALLBACK)
                    ],
                    grants=grants[row.principal_id],
                    slugs=projects[row.tenant_id].keys(),
                ),
                projects[row.tenant_id],
            )
        )
        for row in rows
    }


# MERGED restante/webhooks/turns

TURN = timedelta(seconds=60)
"""So long a relay has a callback to itself; after a kill another goes on then."""
IDLE = timedelta(seconds=1)
WITHOUT_RIGHTS = timedelta(seconds=30)
TOLD_AGAIN = timedelta(seconds=60)
"""So long after the last one a `notify` is repeated where something is still claimable."""
LOOKED_AT = 200


@dataclass(frozen=True, slots=True)
class Turn:
    """A callback that has something to send. `head`: of the inbox, when it was looked at.

    `concurrency`: how many deliveries it begins with. `ails`: they may well take long.
    """

    callback: Callback
    number: int
    head: int
    concurrency: int
    circuit: Circuit
    ails: bool

    @property
    def tenant_id(self) -> bytes:
        """Whose it is."""
        return self.callback.tenant_id


@dataclass(frozen=True, slots=True)
class Taken:
    """`more`: there may be others that are due and were not looked at."""

    turns: list[Turn]
    more: bool


def take_turns(session: Session, room: Room) -> Taken:
    """Turns of callbacks that are due, as there is room; idle ones are looked at again in a second."""
    connection, now = session.connection(), database_now(session)
    locked = connection.execute(
        select(callback.c.callback_id)
        .where(callback.c.due_at <= now)
        .order_by(callback.c.due_at)
        .limit(LOOKED_AT)
        .with_for_update(skip_locked=True)
    )
    ids = list(locked.scalars())
    if not ids:
        return Taken([], more=False)
    rows = connection.execute(
        select(callback, principal.c.name)
        .join(principal, principal.c.principal_id == callback.c.agent_id)
        .where(callback.c.callback_id.in_(ids))
        .order_by(callback.c.due_at)
    ).all()
    standing = standings(session, {row.agent_id for row in rows})
    found = [(row, callback_of(row)) for row in rows]
    pairs = {
        (one.agent_id, project.id)
        for _, one in found
        for project in _projects(standing.get(one.agent_id), one)
    }
    stand = waiting(session, pairs)
    idle, without, wanting = [], [], []
    for row, one in found:
        projects = _projects(standing.get(one.agent_id), one)
        stands = [stand[one.agent_id, p.id] for p in projects if (one.agent_id, p.id) in stand]
        if not stands:
            without.append(one.id)
        elif _has_something(row, one, stands, now):
            wanting.append(_turn(row, one, stands[0].head))
        else:
            idle.append(one.id)
    taken, full = room.choose(wanting)
    # those whose own places are full step back, lest they stand before all others
    _set_due(session, idle + [turn.callback.id for turn in full], now + IDLE)
    _set_due(session, without, now + WITHOUT_RIGHTS)
    for circuit in Circuit:
        of_it = [turn.callback.id for turn in taken if turn.circuit is circuit]
        values = {"lease_generation": callback.c.lease_generation + 1, "circuit": circuit.value}
        _set_due(session, of_it, now + TURN, **values)
    return Taken(taken, more=len(ids) == LOOKED_AT and len(taken) < room.free)


def is_current(session: Session, turn: Turn, *, locked: bool = False) -> bool:
    """Whether the callback is active and the turn is still this one."""
    query = select(callback.c.lease_generation).where(
        callback.c.callback_id == turn.callback.id, callback.c.status == Status.ACTIVE.value
    )
    found = session.connection().execute(query.with_for_update() if locked else query).scalar()
    return found == turn.number


def _turn(row: Any, one: Callback, head: int) -> Turn:
    took = None if row.last_duration_ms is None else row.last_duration_ms / 1000
    ailing = ails(one.circuit, took)
    return Turn(
        one, row.lease_generation + 1, head, row.concurrency, STEPS[one.circuit, Sign.TURN], ailing
    )


def _projects(standing: Standing | None, one: Callback) -> tuple[Any, ...]:
    return () if standing is None else standing.projects(one.mode, one.projects)


def _has_something(row: Any, one: Callback, stands: Sequence[Waiting], now: datetime) -> bool:
    if not any(stand.waits for stand in stands):
        return False
    if one.mode is Mode.DELIVER:
        return True
    told = row.notified_cursor
    newer = told is None or stands[0].head > told
    return newer or one.delivered_at is None or one.delivered_at <= now - TOLD_AGAIN


def _set_due(session: Session, ids: Sequence[bytes], due_at: datetime, **values: Any) -> None:
    if ids:
        session.connection().execute(
            update(callback)
            .where(callback.c.callback_id.in_(ids), callback.c.status == Status.ACTIVE.value)
            .values(due_at=due_at, **values)
        )
