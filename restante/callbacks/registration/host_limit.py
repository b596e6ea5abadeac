"""Limit the failed challenges of unapproved callbacks per host, across all tenants and nodes.

A running challenge counts until it passes, so that a burst cannot exceed the limit. One
callback cannot use all of it, so that its wrong secret does not block the others on its host.
"""

from __future__ import annotations

import hashlib
from datetime import timedelta

from sqlalchemy import delete, insert, select, update
from sqlalchemy.orm import Session

from restante.callbacks.challenge import Challenge
from restante.egress.url import parse_url
from restante.errors import RateLimited
from restante.models.callbacks import Callback, CallbackChallenge, CallbackHost
from restante.storage.clock import database_now
from restante.storage.transaction import retry_on_duplicate

MAX_FAILURES_PER_CALLBACK, MAX_FAILURES_PER_HOST = 8, 10
HOST_LIMIT_WINDOW = timedelta(hours=1)


class HostBusy(Exception):
    """The callback or its host would reach its limit if all of its running challenges failed."""


def count_challenge(session: Session, hook: Callback, challenge: Challenge) -> None:
    """Count a challenge if its callback is not approved. Raises RateLimited or HostBusy."""
    target = parse_url(challenge.url)
    if hook.is_approved or target.scheme == "http":  # Only a demo's own receiver can use HTTP.
        return
    host_hash = hashlib.sha256(target.host.encode()).digest()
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
    own = recent.where(CallbackChallenge.callback_id == hook.id)
    for subject, query, limit in (
        ("This callback", own, MAX_FAILURES_PER_CALLBACK),
        (f"The host {target.host}", recent, MAX_FAILURES_PER_HOST),
    ):
        if len(times := session.scalars(query.limit(limit)).all()) >= limit:
            if times[0] > now:
                raise HostBusy
            seconds = max(1, round((times[-1] + HOST_LIMIT_WINDOW - now).total_seconds()))
            raise RateLimited(
                f"{subject} has failed {limit} challenges within an hour, which is the limit before "
                f"approval. Check the endpoint's URL and secret. Retry in {seconds} seconds.",
                retry_after_seconds=seconds,
            )
    ids = {"challenge_id": challenge.id, "callback_id": hook.id, "host_hash": host_hash}
    session.execute(insert(CallbackChallenge).values(**ids, sent_at=challenge.ends_at))
    session.execute(update(CallbackHost).where(is_host).values(challenged_at=now))


def count_result(session: Session, challenge: Challenge, *, has_passed: bool) -> None:
    """Stop counting a challenge that has passed, or count it as failed from now on."""
    fail = update(CallbackChallenge).values(sent_at=database_now(session))
    statement = delete(CallbackChallenge) if has_passed else fail
    session.execute(statement.where(CallbackChallenge.challenge_id == challenge.id))
