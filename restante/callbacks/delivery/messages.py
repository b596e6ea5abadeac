"""Prepare deliveries, classify responses and compute the backoff after failures.

The claim's transaction commits first, and then posted with no transaction open.
`restante.callbacks.monitoring.attempts` records the results. If a relay dies in between, the events' leases
expire and they are delivered again with the same `webhook-id`. The events' rows are locked before
the callback's row.
"""

from __future__ import annotations

import random
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from email.utils import parsedate_to_datetime
from http import HTTPStatus
from typing import Any, NamedTuple

import orjson
from sqlalchemy import func
from sqlalchemy.orm import Session

from restante.auth.server_keys import ServerKeys
from restante.callbacks.access import list_callback_projects, load_active_agents
from restante.callbacks.delivery.bad_events import EventChooser, Evidence
from restante.callbacks.delivery.outcomes import HandlerOutcome
from restante.callbacks.delivery.scheduler import CallbackLease, find_leased_callback, is_current
from restante.callbacks.delivery.signing import Message, WebhookKeys
from restante.callbacks.secrets import CallbackSecrets
from restante.context import context
from restante.egress.client import EgressResponse
from restante.ids import Prefix, parse_id
from restante.inbox.events import indexes
from restante.inbox.leasing.claim import ClaimOptions, claim
from restante.inbox.leasing.live_claims import claimed_by
from restante.instrumentation import read_traceparent
from restante.models.callbacks import Callback, CallbackMode, DeliveryOutcome, NetworkCause
from restante.models.inbox import LeaseEntry
from restante.permissions.principal import Principal
from restante.storage.clock import database_now

MAX_BACKOFF = timedelta(minutes=14)
"""Leaves a minute to deliver within 15 minutes of an endpoint's return."""
BASE_BACKOFF = timedelta(seconds=2)
PAUSES_SECONDS = (2, 6, 20, 36)
"""The pause after each consecutive failure, before another event is tried. The last one repeats."""
POSITIONS_PER_LEASE = 1_000_000
"""The limit on the deliveries of one lease, so that positions only grow."""
_EVENT_ERROR_STATUSES = frozenset({400, 409, 413, 422})
_UNAVAILABLE_STATUSES = frozenset({429, 502, 503})
_SECONDS = re.compile(r"[0-9]+")


def classify_status(status: int, *, carried_event: bool = True) -> DeliveryOutcome:
    """Classify the HTTP status of a receiver's response.

    Statuses such as 401, 403 and 404 often come from a proxy and would be the same for every event,
    so they count against the endpoint until `bad_events` has evidence against the event. Every error
    for a notification counts against the endpoint.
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


def compute_pause(failures: int) -> timedelta:
    """Return how long a callback sends nothing after this many consecutive failures."""
    seconds = PAUSES_SECONDS[min(failures, len(PAUSES_SECONDS)) - 1]
    return timedelta(seconds=seconds * random.uniform(0.8, 1))  # noqa: S311 - Jitter needs no secure randomness.


def compute_backoff(failures: int, requested: timedelta | None) -> timedelta:
    """Return the wait before the same request is repeated: full jitter, but at least `requested`."""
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
    """One callback request. If `event_id` is None, it is a notification of events up to `cursor`.

    `position` is an event's place in the order in which the callback's requests are sent.
    """

    agent: Principal
    cursor: int
    event_id: bytes | None = None
    generation: int = 0
    attempt: int = 1
    has_ordering_key: bool = False
    traceparent: str | None = None
    project_id: bytes | None = None
    position: int = 0
    max_result_bytes: int = 0
    evidence: Evidence = field(default_factory=Evidence)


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
        reports_outage: Whether the response has the header `Restante-Outcome: outage`.
        reported: The outcome that the endpoint put in its response.
        stopped_endpoint: Whether the endpoint answered neither this request nor a challenge after it.
    """

    outcome: DeliveryOutcome
    status: int | None
    seconds: float
    retry_after: timedelta | None = None
    cause: NetworkCause | None = None
    request_headers: Mapping[str, str] = field(default_factory=dict, repr=False)
    response_body: bytes = field(default=b"", repr=False)
    reports_outage: bool = False
    reported: HandlerOutcome | None = field(default=None, repr=False)
    stopped_endpoint: bool = False

    @property
    def is_rate_limited(self) -> bool:
        """Return whether the receiver asked for fewer requests (RFC 6585, section 4)."""
        return self.status == HTTPStatus.TOO_MANY_REQUESTS

    @property
    def is_rejection(self) -> bool:
        """Return whether the response itself says that the event is at fault."""
        is_explicit = self.reported is not None or self.status in _EVENT_ERROR_STATUSES
        return self.outcome is DeliveryOutcome.REFUSED and is_explicit

    @property
    def is_timeout(self) -> bool:
        """Return whether the relay or a gateway stopped waiting for the receiver."""
        return self.cause is NetworkCause.TIMEOUT or self.status == HTTPStatus.GATEWAY_TIMEOUT

    @property
    def is_unanswered(self) -> bool:
        """Return whether the receiver may have got the request, but sent no response of its own."""
        is_broken = self.cause is NetworkCause.PROTOCOL or self.status == HTTPStatus.BAD_GATEWAY
        return is_broken or self.is_timeout

    @property
    def is_unavailable(self) -> bool:
        """Return whether the endpoint was down or turned the request away, so that no work ran."""
        if self.status is None:
            return not self.is_unanswered
        return self.outcome is DeliveryOutcome.FAILED and self.status in _UNAVAILABLE_STATUSES

    @property
    def is_ambiguous(self) -> bool:
        """Return whether this is a failure that either the event or an outage may have caused."""
        if (
            self.outcome is not DeliveryOutcome.FAILED
            or self.is_rate_limited
            or self.reports_outage
        ):
            return False
        return self.status is not None or self.is_unanswered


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
    sent: int = 0,
    running: Sequence[Delivery] = (),
) -> DeliveryBatch:
    """Claim up to `limit` events, or build a notification, and return the deliveries.

    The agent's grants and status and the callback's status are checked for every batch. The batch
    is empty if there is nothing to send. `sent` counts the lease's earlier deliveries, and `running`
    has those that are still open.

    Raises:
        LeaseEnded: The lease is no longer current.
    """
    hook = find_leased_callback(session, lease)
    if hook is None:
        raise LeaseEnded
    agent = load_active_agents(session, [hook.agent_id]).get(hook.agent_id)
    if agent is None or not list_callback_projects(agent, hook):
        return EMPTY_BATCH
    if hook.mode is CallbackMode.NOTIFY:
        notice = {"type": "inbox_updated", "agent_id": agent.public_id, "cursor_hint": lease.head}
        notification = replace(
            _build_template(session, lease, hook, agent, keys, secrets),
            message_id=f"{hook.public_id}_{lease.generation}",
            body=orjson.dumps(notice),
        )
        return DeliveryBatch([notification], is_last=True)
    events, remaining = _claim_events(session, lease, hook, agent, limit, running)
    if not events:
        return EMPTY_BATCH
    template = _build_template(session, lease, hook, agent, keys, secrets)
    deliveries = [
        _build_delivery(template, event, position)
        for position, event in enumerate(events, lease.generation * POSITIONS_PER_LEASE + sent)
    ]
    # Acking an event with an ordering key makes the key's next event claimable.
    return DeliveryBatch(
        deliveries, is_last=not remaining and not any(item.has_ordering_key for item in deliveries)
    )


class _ClaimedEvent(NamedTuple):
    body: bytes
    fields: dict[str, Any]
    evidence: Evidence


def _claim_events(
    session: Session,
    lease: CallbackLease,
    hook: Callback,
    agent: Principal,
    limit: int,
    running: Sequence[Delivery],
) -> tuple[list[_ClaimedEvent], int]:
    """Claim events within the callback's `max_in_flight`. Returns them and the number still claimable."""
    in_flight = count_in_flight(session, lease)
    available = min(limit, hook.max_in_flight - in_flight)
    if available <= 0:
        return [], 0
    chooser = EventChooser(session, hook, running=[item.evidence for item in running])
    request = ClaimOptions(
        projects=list_callback_projects(agent, hook),
        limit=available,
        probe=chooser.is_probing or chooser.skips_unanswered,
        choose=chooser.choose,
        lease_seconds=EVENT_LEASE_SECONDS,
        consumer=consumer_name(lease),
    )
    claimed = claim(session, agent, request)
    is_only_event = len(claimed.events) + claimed.claimable + in_flight == 1
    events = []
    for body in claimed.events:
        fields = orjson.loads(body)
        event_id = parse_id(Prefix.EVENT, fields["event_id"])
        evidence = chooser.get_evidence(event_id, is_only_event=is_only_event)
        events.append(_ClaimedEvent(body, fields, evidence))
    return events, claimed.claimable


def _build_template(
    session: Session,
    lease: CallbackLease,
    hook: Callback,
    agent: Principal,
    keys: ServerKeys,
    secrets: CallbackSecrets,
) -> Delivery:
    """Lock the callback, and return the part of a delivery that a batch shares. Raises LeaseEnded."""
    if not is_current(session, lease, locked=True):
        raise LeaseEnded
    now = database_now(session)
    kid, key = keys.get_signing_key(session, now)
    return Delivery(
        message_id="",
        body=b"",
        signer=WebhookKeys(kid, key, secrets.load_live(session, hook.id, now)),
        now=now,
        agent=agent,
        cursor=lease.head,
        timeout_seconds=hook.timeout_seconds,
        gateway_headers=secrets.read_headers(hook),
        max_result_bytes=context(session).limits.max_payload_bytes,
    )


def _build_delivery(template: Delivery, event: _ClaimedEvent, position: int) -> Delivery:
    fields = event.fields
    return replace(
        template,
        message_id=fields["event_id"],
        body=event.body,
        event_id=parse_id(Prefix.EVENT, fields["event_id"]),
        generation=fields["claim_generation"],
        attempt=fields["attempts"],
        has_ordering_key=fields["ordering_key"] is not None,
        traceparent=read_traceparent(fields["traceparent"]),
        project_id=template.agent.projects[fields["project"]].id,
        position=position,
        evidence=event.evidence,
    )


def count_in_flight(session: Session, lease: CallbackLease) -> int:
    """Count the callback's claimed events, including those that its receiver settles later."""
    is_held = LeaseEntry.recipient_id == lease.callback.agent_id, claimed_by(consumer_name(lease))
    query = indexes.select_events(LeaseEntry.__table__, func.count())
    return session.scalar(query.where(*is_held)) or 0
