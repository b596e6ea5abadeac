"""What is to be delivered, claimed and committed before it is posted with no transaction open.

What came of it is written by settling.py. A relay that ends between the two leaves leases that run
out: the events are delivered again, with the same `webhook-id`. Lock order: the events' rows, then the
callback's.
"""

from __future__ import annotations

import random
import re
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from email.utils import parsedate_to_datetime
from enum import StrEnum
from typing import Any

import orjson
from sqlalchemy import func, select
from sqlalchemy.orm import Session

from restante.auth.server_keys import ServerKeys
from restante.egress.client import Answer
from restante.inbox.leasing.claim import ClaimRequest, claim
from restante.inbox.leasing.claim_id import held_by
from restante.instrumentation import read_traceparent
from restante.lifecycle import Gate
from restante.permissions.principal import Principal
from restante.storage.clock import database_now
from restante.storage.ids import Prefix, decode_id
from restante.storage.tables.inbox import agent_inbox
from restante.webhooks.callbacks import Mode
from restante.webhooks.scheduler import Standing, Turn, is_current, standings
from restante.webhooks.secrets import Secrets
from restante.webhooks.signing import Signer

# MERGED restante/webhooks/outcomes
# What an answer to a delivery means, and how long a callback then waits (contract 5.10). Pure.

LONGEST = timedelta(minutes=15)
FIRST = timedelta(seconds=2)
MOST_FAILURES = 10
SURVIVED_OUTAGE = timedelta(minutes=10)
"""An outage this short never suspends a callback, however short its random pauses were."""
FAILING = timedelta(hours=24)
_ABOUT_THE_EVENT = frozenset({400, 409, 413, 422})
_SECONDS = re.compile(r"[0-9]+")


class Outcome(StrEnum):
    """What became of a delivery."""

    DELIVERED = "delivered"  # 2xx
    ACCEPTED = "accepted"  # 202: the receiver settles itself
    GONE = "gone"  # 410: the callback is suspended
    REFUSED = "refused"  # 400, 409, 413, 422: an attempt of the event has failed
    FAILED = "failed"  # any other status, or no response: counts against the callback alone
    BLOCKED = "blocked"  # the URL is not allowed any more


def outcome_of(status: int, *, carried_event: bool = True) -> Outcome:
    """Classify the HTTP status of a receiver's response.

    Statuses such as 401, 403 and 404 often come from a proxy and would be the same for every event,
    so they count against the endpoint. So does every error for a notification, which has no event.
    """
    if status == 202:
        return Outcome.ACCEPTED
    if 200 <= status < 300:
        return Outcome.DELIVERED
    if status == 410:
        return Outcome.GONE
    if carried_event and status in _ABOUT_THE_EVENT:
        return Outcome.REFUSED
    return Outcome.FAILED


def pause(failures: int, asked: timedelta | None) -> timedelta:
    """How long to wait after so many transport failures in a row: full jitter, or as the receiver asked."""
    ceiling: timedelta = min(LONGEST, FIRST * 2 ** min(failures, 20))
    jittered: timedelta = ceiling * random.uniform(0, 1)  # noqa: S311 - jitter
    return jittered if asked is None else max(jittered, asked)


def retry_after(answer: Answer, now: datetime) -> timedelta | None:
    """What Retry-After says (RFC 9110, 10.2.3), at most a day; None: nothing that can be read."""
    text = _field(answer.fields, "retry-after")
    if _SECONDS.fullmatch(text):
        digits = text.lstrip("0")
        asked = FAILING if len(digits) > 9 else timedelta(seconds=int(digits or "0"))
    else:
        try:
            when = parsedate_to_datetime(text)
            asked = when.astimezone(UTC).replace(tzinfo=None) - now
        except (ValueError, TypeError, OverflowError):
            return None
    return min(max(asked, timedelta(0)), FAILING)


def _field(fields: Mapping[str, str], name: str) -> str:
    return fields.get(name, "").strip()


# MERGED restante/webhooks/delivery

LEASE_SECONDS = 60


class TurnOver(Exception):
    """The callback is no longer this relay's: what was begun is undone."""


@dataclass(frozen=True, slots=True)
class Parcel:
    """What is to be posted. `event_id` None: it says only that something is there, up to `cursor`."""

    message_id: str
    body: bytes
    signer: Signer
    now: datetime
    agent: Principal
    cursor: int
    event_id: bytes | None = None
    generation: int = 0
    attempt: int = 1
    is_keyed: bool = False
    traceparent: str | None = None


@dataclass(frozen=True, slots=True)
class Round:
    """Parcels that go out side by side. `is_last`: nothing else was claimable, nor will be by their acks."""

    parcels: list[Parcel]
    is_last: bool


NOTHING = Round([], is_last=True)


@dataclass(frozen=True, slots=True)
class Result:
    """What came of it. `asked`: how long the receiver asked to wait."""

    outcome: Outcome
    status: int | None
    seconds: float
    asked: timedelta | None = None


def consumer_of(turn: Turn) -> str:
    """As whom a callback claims."""
    return f"callback:{turn.callback.public_id}"


def prepare(
    session: Session, turn: Turn, keys: ServerKeys, secrets: Secrets, *, most: int = 1
) -> Round:
    """The next parcels, at most so many, their events claimed; none: nothing is to be sent now.

    Grants, the agent's status and the callback's are looked at here, at every delivery. Raises TurnOver.
    """
    one = turn.callback
    if not is_current(session, turn):
        raise TurnOver
    standing = standings(session, [one.agent_id]).get(one.agent_id)
    if standing is None:
        return NOTHING
    delivers = one.mode is Mode.DELIVER
    bodies, left = _claimed(session, turn, standing, most) if delivers else _told(turn, standing)
    if not bodies:
        return NOTHING
    if not is_current(session, turn, locked=True):
        raise TurnOver
    now = database_now(session)
    kid, key = keys.signer(session, now)
    signer = Signer(kid, key, secrets.live(session, one.id, now))
    parcels = [_parcel(turn, standing.agent, body, signer, now) for body in bodies]
    # the ack of an event with an ordering key makes the next one of the key claimable
    return Round(parcels, is_last=not left and not any(one.is_keyed for one in parcels))


def _claimed(
    session: Session, turn: Turn, standing: Standing, most: int
) -> tuple[list[bytes], int]:
    """Events as they are claimed, so many as the callback may hold besides those that it holds.

    And how many are claimable besides.
    """
    one = turn.callback
    projects = standing.projects(one.mode, one.projects)
    room = min(most, one.max_in_flight - _held(session, turn))
    if not projects or room <= 0:
        return [], 0
    request = ClaimRequest(
        projects=projects, limit=room, lease_seconds=LEASE_SECONDS, consumer=consumer_of(turn)
    )
    claimed = claim(session, standing.agent, request)
    return claimed.events, claimed.claimable


def _told(turn: Turn, standing: Standing) -> tuple[list[bytes], int]:
    """That something is there; nothing else is to be said."""
    if not standing.projects(turn.callback.mode, turn.callback.projects):
        return [], 0
    agent_id = standing.agent.public_id
    told = {"type": "inbox_updated", "agent_id": agent_id, "cursor_hint": turn.head}
    return [orjson.dumps(told)], 0


def _parcel(turn: Turn, agent: Principal, body: bytes, signer: Signer, now: datetime) -> Parcel:
    if turn.callback.mode is Mode.NOTIFY:
        message_id = f"{turn.callback.public_id}_{turn.number}"
        return Parcel(message_id, body, signer, now, agent, turn.head)
    told: dict[str, Any] = orjson.loads(body)
    return Parcel(
        told["event_id"],
        body,
        signer,
        now,
        agent,
        turn.head,
        event_id=decode_id(Prefix.EVENT, told["event_id"]),
        generation=told["claim_generation"],
        attempt=told["attempts"],
        is_keyed=told["ordering_key"] is not None,
        traceparent=read_traceparent(told["traceparent"]),
    )


def _held(session: Session, turn: Turn) -> int:
    """How many events the callback holds, those among them that its receiver settles itself."""
    count = session.connection().execute(
        select(func.count())
        .select_from(agent_inbox)
        .where(
            agent_inbox.c.recipient_id == turn.callback.agent_id,
            agent_inbox.c.state == Gate.CLAIMED.value,
            held_by(consumer_of(turn)),
        )
    )
    return int(count.scalar() or 0)
