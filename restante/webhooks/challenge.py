"""A challenge: what is posted, and whether the answer is right. Pure but for its randomness."""

from __future__ import annotations

import hashlib
import hmac
import json
import secrets
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from enum import StrEnum

from sqlalchemy import insert, select, update
from sqlalchemy.exc import IntegrityError
from sqlalchemy.orm import Session

from restante.egress.client import Answer
from restante.errors import RateLimited
from restante.inbox.envelope import instant
from restante.storage.clock import database_now
from restante.storage.ids import Prefix, encode_id, new_id
from restante.storage.tables.webhooks import callback_challenge, callback_host
from restante.storage.transaction import Repeat
from restante.webhooks.secrets import response_to

# MERGED restante/webhooks/challenge

CALL_SECONDS = 5.0
"""So long a receiver may take, from the lookup of its name to the last byte."""
LIFE = timedelta(seconds=60)
"""Until then the challenge may be judged; who began it and is not back by then never comes."""


class Reason(StrEnum):
    """Why a challenge failed, as its agent is told. All that the network does is one reason."""

    UNREACHABLE = "unreachable"
    STATUS = "status"
    BODY = "body"
    SIGNATURE = "signature"


@dataclass(frozen=True, slots=True)
class Challenge:
    """One that is to be posted. `secret`: the newest, with which the receiver answers."""

    callback_id: bytes
    id: bytes
    url: str
    ends_at: datetime
    secret: str = field(repr=False)
    token: str = field(repr=False)

    @property
    def body(self) -> bytes:
        """What is posted."""
        told = {
            "type": "callback_challenge",
            "callback_id": encode_id(Prefix.CALLBACK, self.callback_id),
            "challenge": self.token,
            "expires_at": instant(self.ends_at),
        }
        return json.dumps(told).encode()


def new_challenge(callback_id: bytes, *, url: str, secret: str, now: datetime) -> Challenge:
    """Another one; its token is good for itself alone."""
    return Challenge(
        callback_id,
        new_id(),
        url,
        now + LIFE,
        secret=secret,
        token=secrets.token_urlsafe(32),
    )


def judge(challenge: Challenge, answer: Answer) -> Reason | None:
    """Why the answer is not right; None: it is. Only 200 counts, and members beside ours are ignored."""
    if answer.status != 200:
        return Reason.STATUS
    if answer.truncated:
        return Reason.BODY
    try:
        told = json.loads(answer.body)
        response = told["challenge_response"]
    except (ValueError, RecursionError, TypeError, KeyError):
        return Reason.BODY
    if not isinstance(told, dict) or not isinstance(response, str):
        return Reason.BODY
    right = response_to(challenge.secret, challenge.token)
    same = hmac.compare_digest(response.encode("utf-8", "surrogatepass"), right.encode())
    return None if same else Reason.SIGNATURE


# MERGED restante/webhooks/budget
# How many challenges may go to one host: ten in any hour, over all tenants and nodes (contract 5.10).

MOST = 10
WINDOW = timedelta(hours=1)


def spend(session: Session, host: str, *, callback_id: bytes, challenge_id: bytes) -> datetime:
    """Count a challenge that is to be sent; the time. RateLimited where the host has had all of them."""
    connection, host_hash = session.connection(), hashlib.sha256(host.encode()).digest()
    if not _locked(session, host_hash):
        try:
            connection.execute(
                insert(callback_host).values(
                    host_hash=host_hash, challenged_at=database_now(session)
                )
            )
        except IntegrityError:
            raise Repeat from None
    now = database_now(session)  # after the lock
    sent = connection.execute(
        select(callback_challenge.c.sent_at)
        .where(
            callback_challenge.c.host_hash == host_hash,
            callback_challenge.c.sent_at > now - WINDOW,
        )
        .order_by(callback_challenge.c.sent_at.desc())
        .limit(MOST)
    )
    at = list(sent.scalars())
    if len(at) >= MOST:
        left = at[-1] + WINDOW - now
        raise RateLimited(
            f"This host has had {MOST} challenges within an hour.",
            retry_after_seconds=max(1, round(left.total_seconds())),
        )
    connection.execute(
        insert(callback_challenge).values(
            challenge_id=challenge_id, callback_id=callback_id, host_hash=host_hash, sent_at=now
        )
    )
    connection.execute(
        update(callback_host)
        .where(callback_host.c.host_hash == host_hash)
        .values(challenged_at=now)
    )
    return now


def _locked(session: Session, host_hash: bytes) -> bool:
    row = session.connection().execute(
        select(callback_host.c.host_hash)
        .where(callback_host.c.host_hash == host_hash)
        .with_for_update()
    )
    return row.first() is not None
