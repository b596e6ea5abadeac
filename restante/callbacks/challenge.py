"""Build the challenges that verify a callback's receiver, and check the responses.

One host is verified at most ten times in any hour, across all tenants and nodes. The relay also
uses challenges to see whether an approved endpoint is up or has room for another request, and
those do not count.
"""

from __future__ import annotations

import hashlib
import hmac
import json
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from enum import StrEnum

from sqlalchemy import insert, select, update
from sqlalchemy.orm import Session

from restante.callbacks.secrets import compute_challenge_response
from restante.egress.client import EgressResponse
from restante.errors import RateLimited
from restante.ids import Prefix, encode_id, new_id
from restante.models.callbacks import CallbackChallenge, CallbackHost
from restante.storage.clock import database_now, format_timestamp
from restante.storage.transaction import retry_on_duplicate
from restante.tokens import new_secret

CHALLENGE_TIMEOUT_SECONDS = 5.0
"""The timeout of a challenge request, from the DNS lookup to the last byte."""
CHALLENGE_LIFETIME = timedelta(seconds=60)
"""How long a result is accepted. After this, the process that sent it is assumed to have died."""


class ChallengeFailure(StrEnum):
    """Why a challenge failed, as reported to the agent. All network failures are `unreachable`."""

    UNREACHABLE = "unreachable"
    STATUS = "status"
    BODY = "body"
    SIGNATURE = "signature"


@dataclass(frozen=True, slots=True)
class Challenge:
    """A challenge to send. The receiver must respond using `secret`, the callback's newest one."""

    callback_id: bytes
    id: bytes
    url: str
    ends_at: datetime
    secret: str = field(repr=False)
    token: str = field(repr=False)
    gateway_headers: Mapping[str, str] = field(repr=False)

    @property
    def body(self) -> bytes:
        """Return the request body."""
        message = {
            "type": "callback_challenge",
            "callback_id": encode_id(Prefix.CALLBACK, self.callback_id),
            "challenge": self.token,
            "expires_at": format_timestamp(self.ends_at),
        }
        return json.dumps(message).encode()


def new_challenge(
    callback_id: bytes,
    *,
    url: str,
    secret: str,
    now: datetime,
    headers: Mapping[str, str] | None = None,
) -> Challenge:
    """Create a challenge with a new random token."""
    return Challenge(
        callback_id, new_id(), url, now + CHALLENGE_LIFETIME, secret, new_secret(), headers or {}
    )


def check_response(challenge: Challenge, answer: EgressResponse) -> ChallengeFailure | None:
    """Return why a response fails the challenge, or None. Only 200 passes. Extra fields are ignored."""
    if answer.status != 200:
        return ChallengeFailure.STATUS
    if answer.truncated:
        return ChallengeFailure.BODY
    try:
        document = json.loads(answer.body)
        received = document["challenge_response"]
    except (ValueError, RecursionError, TypeError, KeyError):
        return ChallengeFailure.BODY
    if not isinstance(document, dict) or not isinstance(received, str):
        return ChallengeFailure.BODY
    expected = compute_challenge_response(challenge.secret, challenge.token)
    same = hmac.compare_digest(received.encode("utf-8", "surrogatepass"), expected.encode())
    return None if same else ChallengeFailure.SIGNATURE


MAX_CHALLENGES_PER_HOST = 10
HOST_LIMIT_WINDOW = timedelta(hours=1)


def count_challenge(
    session: Session, host: str, *, callback_id: bytes, challenge_id: bytes
) -> None:
    """Count a challenge against the host's limit, or raise RateLimited."""
    host_hash = hashlib.sha256(host.encode()).digest()
    is_host = CallbackHost.host_hash == host_hash
    lock = select(CallbackHost.host_hash).where(is_host).with_for_update()
    if session.scalar(lock) is None:
        new_host = {"host_hash": host_hash, "challenged_at": database_now(session)}
        with retry_on_duplicate():
            session.execute(insert(CallbackHost), new_host)
    now = database_now(session)  # Read the time after taking the lock.
    sent_at = CallbackChallenge.sent_at
    sent = select(sent_at).where(CallbackChallenge.host_hash == host_hash)
    recent = sent.where(sent_at > now - HOST_LIMIT_WINDOW).order_by(sent_at.desc())
    sent_times = session.scalars(recent.limit(MAX_CHALLENGES_PER_HOST)).all()
    if len(sent_times) >= MAX_CHALLENGES_PER_HOST:
        remaining = sent_times[-1] + HOST_LIMIT_WINDOW - now
        raise RateLimited(
            f"The callback's host has reached the limit of {MAX_CHALLENGES_PER_HOST} challenges "
            "per hour. Retry later.",
            retry_after_seconds=max(1, round(remaining.total_seconds())),
        )
    ids = {"challenge_id": challenge_id, "callback_id": callback_id, "host_hash": host_hash}
    session.execute(insert(CallbackChallenge).values(**ids, sent_at=now))
    session.execute(update(CallbackHost).where(is_host).values(challenged_at=now))
