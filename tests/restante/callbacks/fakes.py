"""Active test callbacks and a dispatcher whose receivers use no network."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any

from sqlalchemy import select, update
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.audit.entries import IN_PROCESS
from restante.callbacks.callbacks import CallbackTransition, lock_callback
from restante.callbacks.delivery.capacity import Capacity
from restante.callbacks.delivery.dispatcher import Dispatcher
from restante.callbacks.delivery.loop import DeliveryLoop
from restante.callbacks.delivery.scheduler import CallbackLease, lease_callbacks
from restante.callbacks.registration.approval import ApprovalTerms, apply_decision
from restante.callbacks.registration.challenger import Challenger
from restante.callbacks.registration.manage import (
    DEFAULT_IN_FLIGHT,
    CallbackConfig,
    check_callback_url,
)
from restante.callbacks.secrets import CallbackSecrets
from restante.egress.client import Egress
from restante.egress.policy import Policy
from restante.models.callbacks import Callback, CallbackAttempt, CallbackMode
from restante.models.members import Role
from restante.notifications.hub import Hub
from restante.permissions.principal import Principal
from restante.permissions.scopes import ScopeAction
from restante.storage.transaction import Database
from tests.blueprints.support.callbacks import (
    SECRET,
    URL,
    WebhookReceiver,
    deliveries_get,
    dispatch_once,
    http,
    make_dispatcher,
    right,
)
from tests.restante.egress.canned import PUBLIC, FakeResolver
from tests.support.clock import FakeClock
from tests.support.factories import AgentInbox
from tests.support.serving import SECRET_KEY

VERBS = (ScopeAction.READ, ScopeAction.CLAIM, ScopeAction.PUBLISH, ScopeAction.CALLBACK)


@dataclass
class Hooks:
    """Test callbacks on one database. One fake receiver serves all hosts."""

    database: Database
    receiver: WebhookReceiver = field(default_factory=WebhookReceiver)
    names: FakeResolver = field(default_factory=lambda: FakeResolver([[PUBLIC]]))
    clock: FakeClock = field(default_factory=FakeClock)
    policy: Policy = field(default_factory=Policy)

    def __post_init__(self) -> None:
        self.secrets = CallbackSecrets([SECRET_KEY])
        self.egress = Egress(
            self.policy, resolver=self.names, connect=self.receiver, clock=self.clock
        )
        self.challenger = Challenger(
            self.database, self.egress, self.secrets, sleep=lambda _: None, clock=self.clock
        )

    def dispatcher(self, hub: Hub | None = None) -> Dispatcher:
        """Return a new dispatcher that starts no threads."""
        return make_dispatcher(self.database, self.egress, hub)

    def lease(self, *callbacks: Callback, capacity: Capacity | None = None) -> list[CallbackLease]:
        """Lease those of the callbacks that have work."""
        ids = [callback.id for callback in callbacks]
        return self.database.run(lambda s: lease_callbacks(s, ids, capacity or Capacity())).leases

    def run_lease(self, lease: CallbackLease) -> int:
        """Run a lease's loop, and return the number of deliveries."""
        loop = DeliveryLoop(lease, self.dispatcher().sender, lambda task: task(), lambda _: 1_000)
        loop.run()
        return loop.sent

    def active(
        self,
        inbox: AgentInbox | Principal,
        *,
        mode: CallbackMode = CallbackMode.DELIVER,
        projects: Iterable[str] | None = None,
        url: str = URL,
        max_in_flight: int = DEFAULT_IN_FLIGHT,
        **settings: Any,
    ) -> Callback:
        """Create a callback that has passed its challenge and is approved."""
        answering, self.receiver.answering = self.receiver.answering, right()
        wanted = CallbackConfig(
            check_callback_url(url, self.policy),
            mode,
            None if projects is None else tuple(projects),
            max_in_flight,
            **settings,
        )
        agent = inbox if isinstance(inbox, Principal) else inbox.agent
        made, _ = self.challenger.register(agent, wanted, secret=SECRET, audit=IN_PROCESS)
        self.receiver.answering = answering
        self.receiver.requests.clear()
        return self.decide(made, CallbackTransition.APPROVE)

    def decide(self, one: Callback, step: CallbackTransition) -> Callback:
        """Apply a tenant administrator's decision."""
        return self.database.run(lambda s: self.decide_in(s, one, step))

    def decide_in(self, session: Session, one: Callback, step: CallbackTransition) -> Callback:
        """Apply a decision in an existing transaction."""
        who = AdminCaller(one.tenant_id, IN_PROCESS, role=Role.TENANT_ADMIN, sudo=True)
        return apply_decision(
            session, who, one.public_id, step, reason="agreed", terms=ApprovalTerms.of(one)
        )

    def now(self, one: Callback) -> Callback:
        """Reload the callback."""
        return self.database.run(lambda s: lock_callback(s, one.tenant_id, one.id))

    def row(self, one: Callback) -> Any:
        """Return the callback's database row."""
        found = select(Callback.__table__).where(Callback.callback_id == one.id)
        return self.database.run(lambda s: s.execute(found).one())

    def attempts(self, one: Callback) -> list[tuple[str, int | None]]:
        """Return (outcome, status) for each delivery attempt, in order."""
        found = (
            select(CallbackAttempt.outcome, CallbackAttempt.status)
            .where(CallbackAttempt.callback_id == one.id)
            .order_by(CallbackAttempt.attempt_id)
        )
        rows = self.database.run(lambda s: s.execute(found).all())
        return [(row.outcome, row.status) for row in rows]

    def make_due(self, one: Callback) -> None:
        """End the callback's backoff."""
        statement = update(Callback).where(Callback.callback_id == one.id)
        row = self.row(one)
        times = {"due_at": row.created_at, "retry_at": row.retry_at and row.created_at}
        self.database.run(lambda s: s.execute(statement.values(times)))

    def pass_once(self) -> int:
        """Send everything that is due, and return the number of deliveries."""
        return dispatch_once(self.dispatcher())


def answer_with(hooks: Hooks, status: int, fields: str = "") -> None:
    hooks.receiver.answering = lambda _: http(b"", status=status, fields=fields)


def answer_deliveries_with(hooks: Hooks, status: int, fields: str = "") -> None:
    """Like `answer_with`, but the endpoint passes challenges."""
    hooks.receiver.answering = deliveries_get(http(b"", status=status, fields=fields))
