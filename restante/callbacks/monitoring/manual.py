"""Send a test delivery, or retry a failing callback at once, at a tenant admin's request.

Both are audited and share a rate limit per callback. A test uses the same signatures and egress
policy as a delivery, but it touches no event and does not change the callback's health.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, replace
from datetime import datetime, timedelta

import orjson
from sqlalchemy import insert
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.audit.entries import Action
from restante.auth.server_keys import ServerKeys
from restante.callbacks import callbacks
from restante.callbacks.delivery.attempt_log import build_attempt
from restante.callbacks.delivery.excerpts import store_excerpt
from restante.callbacks.delivery.rules import decide_without_event
from restante.callbacks.delivery.signed_request import send_signed
from restante.callbacks.delivery.signing import Message, build_message
from restante.callbacks.monitoring.health import event_ids_of, latest_failures, load_recent_attempts
from restante.callbacks.secrets import CallbackSecrets
from restante.egress.client import Egress
from restante.errors import CallbackConflict, RateLimited
from restante.ids import Prefix, encode_id, new_id, parse_id
from restante.inbox.state.timers import end_retry_delays
from restante.models.callbacks import Callback, CallbackAttempt, CallbackStatus
from restante.permissions.roles import Permission
from restante.storage.clock import database_now, format_timestamp
from restante.storage.transaction import Database

TEST_TIMEOUT_SECONDS = 10
"""A test starts no work, and a browser waits for it."""
BURST = 10
REFILL_INTERVAL = timedelta(seconds=30)
"""After a burst of tests and retries, a callback allows one more per interval."""


@dataclass(frozen=True, slots=True)
class PreparedTest:
    """A test delivery that has been counted and audited, but not sent."""

    callback: Callback
    attempt_id: bytes
    message: Message


def prepare_test(
    session: Session,
    admin: AdminCaller,
    public_id: str,
    keys: ServerKeys,
    secrets: CallbackSecrets,
) -> PreparedTest:
    """Count and audit a test delivery. Commit, and then pass the result to `send_test`.

    Raises:
        NotFound: The callback does not exist.
        CallbackConflict: The callback is neither active nor suspended.
        RateLimited: The callback has had too many tests and retries.
    """
    admin.require(Permission.CALLBACKS_DEBUG)
    hook = callbacks.lock_callback(session, admin.tenant_id, parse_id(Prefix.CALLBACK, public_id))
    if not hook.is_approved:
        raise CallbackConflict("Only an approved callback can receive a test delivery.")
    now = database_now(session)
    _count_use(session, hook, now)
    # Unlike an event, the body has no `event_id`.
    body = {
        "type": "callback_test",
        "callback_id": hook.public_id,
        "agent_id": encode_id(Prefix.AGENT, hook.agent_id),
        "timestamp": format_timestamp(now),
    }
    admin.record(session, Action.CALLBACK_TEST, hook.public_id)
    attempt_id = new_id()
    message = replace(
        build_message(session, hook, keys, secrets),
        message_id=encode_id(Prefix.ATTEMPT, attempt_id),
        body=orjson.dumps(body),
        timeout_seconds=min(hook.timeout_seconds, TEST_TIMEOUT_SECONDS),
    )
    return PreparedTest(hook, attempt_id, message)


def send_test(database: Database, egress: Egress, test: PreparedTest) -> None:
    """Send a test delivery and record its attempt. Call it with no transaction open.

    Raises:
        NotFound: The callback was removed in the meantime.
        CallbackConflict: The callback was changed or rejected before the request was sent.
    """
    hook, message = test.callback, test.message

    def check_approval(session: Session) -> None:
        current = callbacks.get_callback(session, hook.tenant_id, hook.public_id)
        if not current.is_approved or current.url != hook.url:
            raise CallbackConflict("The callback changed before the test delivery was sent.")

    reply = send_signed(egress, hook, message, before_send=lambda: database.run(check_approval))

    def store(session: Session) -> None:
        callbacks.lock_callback(session, hook.tenant_id, hook.id)
        outcome = decide_without_event(reply).outcome
        row = build_attempt(test.attempt_id, hook.id, reply, outcome, database_now(session))
        session.execute(insert(CallbackAttempt).values(**row, attempt=1, is_test=True))
        store_excerpt(session, test.attempt_id, hook.id, reply.body)

    database.run(store)


def retry_now(session: Session, admin: AdminCaller, public_id: str) -> bool:
    """End the backoff of a callback and of the events that it last failed to deliver.

    A paused callback must still pass a challenge first. A running lease is left alone.

    Returns:
        Whether anything was waiting. If not, nothing is changed, counted or audited.

    Raises:
        NotFound: The callback does not exist.
        CallbackConflict: The callback is not active.
        RateLimited: The callback has had too many tests and retries.
    """
    admin.require(Permission.CALLBACKS_DEBUG)
    hook = callbacks.get_callback(session, admin.tenant_id, public_id)
    # Events are locked before the callback.
    failures = latest_failures(load_recent_attempts(session, admin, [hook])[hook.id])
    requeued = end_retry_delays(session, event_ids_of(failures))
    hook, now = callbacks.lock_callback(session, admin.tenant_id, hook.id), database_now(session)
    if hook.status is not CallbackStatus.ACTIVE:
        raise CallbackConflict("Only an active callback can be retried.")
    is_waiting = (hook.next_try_at or now) > now
    if not is_waiting and not requeued:
        return False
    _count_use(session, hook, now)
    if is_waiting:
        if hook.due_at == hook.retry_at:  # Otherwise, `due_at` is the end of a lease.
            hook.due_at = now
        hook.retry_at = now
        session.flush()
    admin.record(session, Action.CALLBACK_RETRY, hook.public_id)
    return True


def _count_use(session: Session, hook: Callback, now: datetime) -> None:
    """Count a test or a retry against a locked callback's rate limit, or raise RateLimited."""
    resets_at = max(hook.manual_limit_resets_at or now, now) + REFILL_INTERVAL
    excess = resets_at - now - BURST * REFILL_INTERVAL
    if excess > timedelta(0):
        raise RateLimited(
            "This callback has had too many test deliveries and retries.",
            retry_after_seconds=math.ceil(excess.total_seconds()),
        )
    hook.manual_limit_resets_at = resets_at
    session.flush()
