"""Send one request of a delivery loop, and decide on its reply."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from datetime import timedelta
from functools import partial
from typing import TypeVar

from sqlalchemy.orm import Session

from restante.auth.server_keys import ServerKeys
from restante.callbacks.challenge import new_challenge
from restante.callbacks.delivery import rules, scheduler
from restante.callbacks.delivery.outcome_header import OutcomeReader
from restante.callbacks.delivery.reply import Reply
from restante.callbacks.delivery.requests import TRANSIT_SECONDS, Ending, Request
from restante.callbacks.delivery.scheduler import CallbackLease
from restante.callbacks.delivery.signed_request import send_signed
from restante.callbacks.headers import hide_values
from restante.callbacks.registration.challenger import Challenger
from restante.callbacks.secrets import CallbackSecrets
from restante.egress.client import Egress
from restante.errors import OutcomeUnknown, Overloaded
from restante.models.callbacks import Callback
from restante.semaphore import FairSemaphore, Owner
from restante.storage.transaction import Database

T = TypeVar("T")

MAX_TRANSACTIONS = 4
"""The limit on concurrent transactions, which leaves database connections for other work."""
TRANSACTION_WAIT_SECONDS = 10.0

Tracing = Callable[[Callback, Request], AbstractContextManager[str | None]]
"""A hook around a delivery. It yields the W3C `traceparent` header to send, if any."""


def untraced(_hook: Callback, request: Request) -> AbstractContextManager[str | None]:
    """Record no span, and pass on the event's `traceparent`."""
    return nullcontext(request.event.traceparent if request.event else None)


class _LeaseEnded(Exception):
    """The callback was changed or taken over while a request was connecting."""


@dataclass(eq=False, repr=False)
class Sender:
    """The database, the HTTP client and the keys that the delivery loops of a process share."""

    database: Database
    egress: Egress
    secrets: CallbackSecrets
    keys: ServerKeys
    tracing: Tracing = untraced

    def __post_init__(self) -> None:
        self.challenger = Challenger(self.database, self.egress, self.secrets)
        self.clock = self.egress.clock
        self._transactions = FairSemaphore(MAX_TRANSACTIONS)

    def run_transaction(self, work: Callable[[Session], T], tenant_id: bytes = b"") -> T:
        """Run `work` like `Database.run`, when it is the tenant's turn."""
        owner, message = Owner(tenant_id, None), "All transactions for callbacks are in use."
        with self._transactions.hold(owner, timeout=TRANSACTION_WAIT_SECONDS, message=message):
            return self.database.run(work, delivery=True)

    def send(self, lease: CallbackLease, request: Request) -> None:
        """Send a request, and store its results in it. No transaction may be open."""
        send_challenge = partial(self._challenge, lease.callback, request)
        if request.is_challenge:
            send_challenge()
            return
        with self.tracing(lease.callback, request) as traceparent:
            try:
                reply = self._post(lease, request, traceparent)
            except (_LeaseEnded, Overloaded, OutcomeUnknown):
                return  # The lease could not be confirmed, so nothing was sent.
            if reply.has_outcome_header:
                # The lease's other requests see this at once, and its next exchange stores it.
                lease.callback.sends_outcome_header = True
            if request.event is None:
                decision = rules.decide_without_event(reply)
            else:
                decision = rules.decide(
                    reply,
                    send_challenge,
                    has_free_failure=request.event.has_free_failure,
                    expects_outcome_header=lease.callback.sends_outcome_header,
                )
            request.ending = self.build_ending(request, reply, decision)

    def build_ending(self, request: Request, reply: Reply, decision: rules.Decision) -> Ending:
        """Return the ending of a request, with the time that an unanswered handler has left."""
        deadline = request.sent_at + TRANSIT_SECONDS + request.message.timeout_seconds
        return Ending(
            reply, decision, max(0, deadline - self.clock()) if reply.is_unanswered else 0
        )

    def _post(self, lease: CallbackLease, request: Request, traceparent: str | None) -> Reply:
        def check_lease() -> None:
            if not self.run_transaction(lambda s: scheduler.is_current(s, lease), lease.tenant_id):
                raise _LeaseEnded
            request.sent_at = self.clock()

        reader = None
        if event := request.event:
            hide = partial(hide_values, headers=request.message.gateway_headers)
            max_bytes = self.database.context.limits.max_payload_bytes
            reader = OutcomeReader(event.event_id, event.generation, max_bytes, hide)
        return send_signed(
            self.egress,
            lease.callback,
            request.message,
            before_send=check_lease,
            reader=reader,
            traceparent=traceparent,
            keep_alive=True,
        )

    def _challenge(self, hook: Callback, request: Request) -> bool:
        message = request.message
        challenge = new_challenge(
            hook.id,
            url=hook.url,
            secrets=message.signer.secrets,
            now=message.now + timedelta(seconds=self.clock() - request.sent_at),
            headers=message.gateway_headers,
        )
        request.challenge = self.challenger.post(hook.tenant_id, challenge, keep_alive=True)
        return request.challenge.reason is None
