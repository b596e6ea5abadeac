"""Limit the challenges that one host gets, across all tenants and nodes."""

from __future__ import annotations

import hashlib
from datetime import timedelta

from sqlalchemy import insert, select, update
from sqlalchemy.orm import Session

from restante.errors import RateLimited
from restante.models.callbacks import CallbackChallenge, CallbackHost
from restante.storage.clock import database_now
from restante.storage.transaction import retry_on_duplicate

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
