"""The one transaction of a delivery loop: settle the finished requests, and claim the next ones.

The callback's row is read first without a lock, and locked last, after the events' rows. If the
lease has ended in between, the transaction runs again and only settles.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from typing import NamedTuple

import orjson
from sqlalchemy import update
from sqlalchemy.orm import Session

from restante.audit.chain import record
from restante.audit.entries import SERVER, Action
from restante.auth.server_keys import ServerKeys
from restante.callbacks.access import list_callback_projects, load_active_agents
from restante.callbacks.delivery import pacing, scheduler, settling
from restante.callbacks.delivery.attempt_log import record_attempts
from restante.callbacks.delivery.requests import HeldEvent, Request
from restante.callbacks.delivery.rules import Effect
from restante.callbacks.delivery.scheduler import CallbackLease
from restante.callbacks.delivery.signing import Message, build_message
from restante.callbacks.secrets import CallbackSecrets
from restante.callbacks.suspension import suspend
from restante.ids import Prefix, parse_id
from restante.inbox.leasing.claim import ClaimOptions, claim
from restante.instrumentation import read_traceparent
from restante.models.callbacks import Callback, CallbackMode
from restante.models.types import not_null
from restante.permissions.principal import Principal
from restante.storage.clock import database_now
from restante.storage.transaction import RetryTransaction

RENEWALS_PER_LEASE = 4
POLL_SECONDS = 1.0
"""How often to claim while events wait at a limit, because nothing announces another's ack."""


class NextStep(NamedTuple):
    """The requests to start, and the longest wait until the next exchange.

    Attributes:
        is_full: Whether no new event can start before a request or the wait ends.
    """

    requests: Sequence[Request] = ()
    wait_seconds: float = math.inf
    is_full: bool = True


@dataclass(frozen=True, slots=True)
class Exchange:
    """One turn of a delivery loop.

    Attributes:
        requests: The finished and the open requests, oldest first. No thread changes them.
        allowance: The most requests that this process lets the callback start now.
    """

    lease: CallbackLease
    keys: ServerKeys
    secrets: CallbackSecrets
    requests: Sequence[Request]
    allowance: int

    def run(self, session: Session) -> NextStep:
        """Run the exchange. It ends the lease if no request is open afterwards."""
        hook, now = scheduler.find_leased_callback(session, self.lease), database_now(session)
        finished = [request for request in self.requests if request.is_finished]
        lease_end = now + scheduler.LEASE_DURATION
        interval = scheduler.LEASE_DURATION / RENEWALS_PER_LEASE
        renews = hook is None or not_null(hook.due_at) <= lease_end - interval
        settled_ids = settling.settle_requests(session, self.requests if renews else finished, now)
        step = NextStep()
        if hook is not None:
            now = database_now(session)  # A pause must not end before its event's equal delay.
            for request in finished:
                pacing.apply_request(hook, request, now)
            is_gone = any(r.ending and r.ending.decision.effect is Effect.SUSPEND for r in finished)
            if not is_gone:
                step = self._plan(session, hook, now)
            if not step.requests and len(finished) == len(self.requests):
                pacing.apply_idle(hook, now)
                scheduler.end_lease(hook, now)
            elif renews:
                hook.due_at = lease_end
            self._save(session, hook)
            if is_gone:
                _suspend(session, hook, now)
        if self.lease.callback.sends_outcome_header and not (hook and hook.sends_outcome_header):
            _remember_outcome_header(session, self.lease.callback)
        record_attempts(session, hook or self.lease.callback, finished, settled_ids, now)
        return step._replace(wait_seconds=min(step.wait_seconds, interval.total_seconds()))

    def _plan(self, session: Session, hook: Callback, now: datetime) -> NextStep:
        """Choose what to send. The agent's status and grants are checked each time."""
        if wait_seconds := pacing.compute_wait(hook, now):
            return NextStep(wait_seconds=wait_seconds)
        still_open = [request for request in self.requests if not request.is_finished]
        if self.allowance <= 0 or any(request.event is None for request in still_open):
            return NextStep()
        agent = load_active_agents(session, [hook.agent_id]).get(hook.agent_id)
        if agent is None or not list_callback_projects(agent, hook):
            return NextStep(is_full=False)
        if hook.is_paused:
            return NextStep([Request(build_message(session, hook, self.keys, self.secrets), agent)])
        if hook.mode is CallbackMode.NOTIFY:
            return NextStep(self._build_notification(session, hook, agent, now))
        room = min(self.allowance, hook.request_limit - len(still_open))
        return self._claim(session, hook, agent, room, now) if room > 0 else NextStep()

    def _claim(
        self, session: Session, hook: Callback, agent: Principal, room: int, now: datetime
    ) -> NextStep:
        limit = min(room, scheduler.count_free_places(session, hook, now))
        if limit <= 0:
            return NextStep(wait_seconds=POLL_SECONDS)
        # If deliveries keep failing without a failed challenge, try other events first, as a
        # worker does. Take turns between both ends of the queue, until the callback has recovered.
        start = self.lease.callback
        tries_others = start.failures > 1 and start.challenge_reason is None
        options = ClaimOptions(
            projects=list_callback_projects(agent, hook),
            limit=limit,
            probe=tries_others and bool(hook.failures or hook.reduced_limit),
            probe_from_end=start.failures % 2 == 1,
            probe_within_priority=not hook.failures,
            lease_seconds=settling.EVENT_LEASE_SECONDS,
            hold_seconds=settling.compute_hold(hook.timeout_seconds),
            consumer=hook.consumer,
            count_cap=1,
        )
        claimed, requests = claim(session, agent, options), []
        if claimed.events:
            message = build_message(session, hook, self.keys, self.secrets)
            requests = [_build_delivery(session, message, agent, body) for body in claimed.events]
        if len(requests) == room:
            return NextStep(requests)
        return NextStep(requests, POLL_SECONDS if claimed.claimable else math.inf, is_full=False)

    def _build_notification(
        self, session: Session, hook: Callback, agent: Principal, now: datetime
    ) -> list[Request]:
        """Return a notification if one is due. A lease sends at most one."""
        if any(request.cursor is not None for request in self.requests):
            return []
        head = scheduler.load_backlog_heads(session, [hook], {agent.id: agent}, now).get(hook.id)
        if head is None:
            return []
        notice = {"type": "inbox_updated", "agent_id": agent.public_id, "cursor_hint": head}
        message = replace(
            build_message(session, hook, self.keys, self.secrets),
            message_id=f"{hook.public_id}_{self.lease.generation}",
            body=orjson.dumps(notice),
        )
        return [Request(message, agent, cursor=head)]

    def _save(self, session: Session, hook: Callback) -> None:
        if not scheduler.is_current(session, self.lease, locked=True):
            raise RetryTransaction
        session.add(hook)
        session.flush()


def _build_delivery(session: Session, message: Message, agent: Principal, body: bytes) -> Request:
    fields = orjson.loads(body)
    event_id = parse_id(Prefix.EVENT, fields["event_id"])
    event = HeldEvent(
        event_id,
        agent.projects[fields["project"]].id,
        fields["claim_generation"],
        fields["attempts"],
        fields["ordering_key"] is not None,
        read_traceparent(fields["traceparent"]),
        settling.has_free_failure(session, event_id, fields["claim_generation"]),
    )
    return Request(replace(message, message_id=fields["event_id"], body=body), agent, event)


def _remember_outcome_header(session: Session, hook: Callback) -> None:
    """Store that an endpoint sends the header, even if the lease has ended, unless the URL is new."""
    same_endpoint = update(Callback).filter_by(callback_id=hook.id, url=hook.url)
    session.execute(same_endpoint.values(sends_outcome_header=True))


def _suspend(session: Session, hook: Callback, now: datetime) -> None:
    reason = "the endpoint returned 410 Gone"
    suspend(session, hook, reason, now)
    record(session, hook.tenant_id, SERVER, Action.CALLBACK_SUSPEND, hook.public_id, reason=reason)
