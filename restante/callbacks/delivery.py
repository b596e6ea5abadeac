"""Prepare deliveries, classify responses and compute the backoff after failures.

The claim's transaction commits first, and then posted with no transaction open.
`restante.callbacks.attempts` records the results. If a relay dies in between, the events' leases
expire and they are delivered again with the same `webhook-id`. The events' rows are locked before
the callback's row.
"""

from __future__ import annotations

import random
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from email.utils import parsedate_to_datetime
from typing import Any

import orjson
from sqlalchemy import func
from sqlalchemy.orm import Session

from restante.auth.server_keys import ServerKeys
from restante.callbacks.scheduler import (
    CallbackLease,
    is_current,
    list_callback_projects,
    load_active_agents,
)
from restante.callbacks.secrets import CallbackSecrets
from restante.callbacks.signing import Message, WebhookKeys
from restante.egress.client import EgressResponse
from restante.ids import Prefix, decode_id
from restante.inbox import indexes
from restante.inbox.leasing.claim import ClaimOptions, claim
from restante.inbox.leasing.claim_id import claimed_by
from restante.instrumentation import read_traceparent
from restante.models.callbacks import CallbackMode, DeliveryOutcome, NetworkCause
from restante.models.inbox import LeaseEntry
from restante.permissions.principal import Principal
from restante.storage.clock import database_now

MAX_BACKOFF = timedelta(minutes=14)
"""Leaves a minute to deliver within 15 minutes of an endpoint's return."""
BASE_BACKOFF = timedelta(seconds=2)
_EVENT_ERROR_STATUSES = frozenset({400, 409, 413, 422})
_SECONDS = re.compile(r"[0-9]+")


def classify_status(status: int, *, carried_event: bool = True) -> DeliveryOutcome:
    """Classify the HTTP status of a receiver's response.

    Statuses such as 401, 403 and 404 often come from a proxy and would be the same for every event,
    so they count against the endpoint. So does every error for a notification, which has no event.
    """
    if status == 202:
        return DeliveryOutcome.ACCEPTED
    if 200 <= status < 300:
        return DeliveryOutcome.DELIVERED
    if status == 410:
        return DeliveryOutcome.GONE
    if carried_event and status in _EVENT_ERROR_STATUSES:
        return DeliveryOutcome.REFUSED
    return DeliveryOutcome.FAILED


def compute_backoff(failures: int, requested: timedelta | None) -> timedelta:
    """Return the backoff after consecutive failures: full jitter, but at least `requested`."""
    ceiling: timedelta = min(MAX_BACKOFF, BASE_BACKOFF * 2 ** min(failures, 20))
    jittered: timedelta = ceiling * random.uniform(0, 1)  # noqa: S311 - Jitter needs no secure randomness.
    return jittered if requested is None else max(jittered, requested)


def parse_retry_after(response: EgressResponse, now: datetime) -> timedelta | None:
    """Parse Retry-After (RFC 9110, section 10.2.3), up to `MAX_BACKOFF`. Returns None if invalid."""
    text = response.headers.get("retry-after", "").strip()
    if _SECONDS.fullmatch(text):
        digits = text.lstrip("0")
        delay = MAX_BACKOFF if len(digits) > 9 else timedelta(seconds=int(digits or "0"))
    else:
        try:
            when = parsedate_to_datetime(text)
            delay = when.astimezone(UTC).replace(tzinfo=None) - now
        except (ValueError, TypeError, OverflowError):
            return None
    return min(max(delay, timedelta(0)), MAX_BACKOFF)


EVENT_LEASE_SECONDS = 60


class LeaseEnded(Exception):
    """The relay no longer holds the lease on the callback, so the current work must be undone."""


@dataclass(frozen=True, slots=True)
class Delivery(Message):
    """One callback request. If `event_id` is None, it is a notification of events up to `cursor`."""

    agent: Principal
    cursor: int
    event_id: bytes | None = None
    generation: int = 0
    attempt: int = 1
    has_ordering_key: bool = False
    traceparent: str | None = None
    project_id: bytes | None = None


@dataclass(frozen=True, slots=True)
class DeliveryBatch:
    """Deliveries to send in parallel. `is_last` means that nothing is claimable after their acks."""

    deliveries: list[Delivery]
    is_last: bool


EMPTY_BATCH = DeliveryBatch([], is_last=True)


@dataclass(frozen=True, slots=True)
class DeliveryResult:
    """The result of a delivery.

    Attributes:
        retry_after: The delay that the receiver requested.
        cause: Why there was no response.
        request_headers: The headers that were signed and sent, including the signatures.
        response_body: The first 4 KiB of the response.
    """

    outcome: DeliveryOutcome
    status: int | None
    seconds: float
    retry_after: timedelta | None = None
    cause: NetworkCause | None = None
    request_headers: Mapping[str, str] = field(default_factory=dict, repr=False)
    response_body: bytes = field(default=b"", repr=False)


def consumer_name(lease: CallbackLease) -> str:
    """Return the consumer name under which a callback claims events."""
    return f"callback:{lease.callback.public_id}"


def prepare_batch(
    session: Session,
    lease: CallbackLease,
    keys: ServerKeys,
    secrets: CallbackSecrets,
    *,
    limit: int = 1,
) -> DeliveryBatch:
    """Claim up to `limit` events, or build a notification, and return the deliveries.

    The agent's grants and status and the callback's status are checked for every batch. The batch
    is empty if there is nothing to send.

    Raises:
        LeaseEnded: The lease is no longer current.
    """
    hook = lease.callback
    if not is_current(session, lease):
        raise LeaseEnded
    agent = load_active_agents(session, [hook.agent_id]).get(hook.agent_id)
    if agent is None or not list_callback_projects(agent, hook):
        return EMPTY_BATCH
    if hook.mode is CallbackMode.DELIVER:
        bodies, remaining = _claim_events(session, lease, agent, limit)
    else:
        notice = {"type": "inbox_updated", "agent_id": agent.public_id, "cursor_hint": lease.head}
        bodies, remaining = [orjson.dumps(notice)], 0
    if not bodies:
        return EMPTY_BATCH
    if not is_current(session, lease, locked=True):
        raise LeaseEnded
    now = database_now(session)
    kid, key = keys.get_signing_key(session, now)
    signer = WebhookKeys(kid, key, secrets.load_live(session, hook.id, now))
    deliveries = [_build_delivery(lease, agent, body, signer, now) for body in bodies]
    # Acking an event with an ordering key makes the key's next event claimable.
    return DeliveryBatch(
        deliveries, is_last=not remaining and not any(item.has_ordering_key for item in deliveries)
    )


def _claim_events(
    session: Session, lease: CallbackLease, agent: Principal, limit: int
) -> tuple[list[bytes], int]:
    """Claim events within the callback's `max_in_flight`. Returns them and the number still claimable."""
    available = min(limit, lease.callback.max_in_flight - _count_in_flight(session, lease))
    if available <= 0:
        return [], 0
    request = ClaimOptions(
        projects=list_callback_projects(agent, lease.callback),
        limit=available,
        lease_seconds=EVENT_LEASE_SECONDS,
        consumer=consumer_name(lease),
    )
    claimed = claim(session, agent, request)
    return claimed.events, claimed.claimable


def _build_delivery(
    lease: CallbackLease, agent: Principal, body: bytes, signer: WebhookKeys, now: datetime
) -> Delivery:
    if lease.callback.mode is CallbackMode.NOTIFY:
        message_id = f"{lease.callback.public_id}_{lease.generation}"
        return Delivery(message_id, body, signer, now, agent, lease.head)
    event: dict[str, Any] = orjson.loads(body)
    return Delivery(
        event["event_id"],
        body,
        signer,
        now,
        agent,
        lease.head,
        event_id=decode_id(Prefix.EVENT, event["event_id"]),
        generation=event["claim_generation"],
        attempt=event["attempts"],
        has_ordering_key=event["ordering_key"] is not None,
        traceparent=read_traceparent(event["traceparent"]),
        project_id=agent.projects[event["project"]].id,
    )


def _count_in_flight(session: Session, lease: CallbackLease) -> int:
    """Count the callback's claimed events, including those that its receiver settles later."""
    is_held = LeaseEntry.recipient_id == lease.callback.agent_id, claimed_by(consumer_name(lease))
    query = indexes.select_events(LeaseEntry.__table__, func.count())
    return session.scalar(query.where(*is_held)) or 0
