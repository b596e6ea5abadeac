"""Factories that create tenants, agents and events in a real database.

Tests of the engine use `make_tenant`, which only inserts rows. Tests of the API and of real servers
use `enroll_tenant`, whose clients have secrets, default projects and audit entries.

Each helper call runs in its own transaction. Tests advance time with `pass_time` and never sleep.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field, replace
from datetime import timedelta
from secrets import token_hex
from typing import Any, TypeVar

import orjson
from sqlalchemy import insert, select, update
from sqlalchemy.orm import Session

from restante import models
from restante.accounts.admin import AdminCaller
from restante.accounts.agents import create_agent
from restante.accounts.enrollment import EnrolledClient, add_client_secret
from restante.accounts.projects import create_project
from restante.accounts.services import create_service
from restante.accounts.tenants import create_tenant
from restante.audit.entries import Actor, ActorKind, AuditContext
from restante.ids import Prefix, decode_id, encode_id, new_id
from restante.inbox.events.failures import Failure
from restante.inbox.events.publication import Publication, Published
from restante.inbox.leasing.claim import ClaimOptions, ClaimResult, claim
from restante.inbox.leasing.resume import ClaimRuns, resume_claim
from restante.inbox.leasing.settle import (
    Ack,
    Reject,
    Release,
    Renew,
    Settlement,
    settle_many,
    settle_one,
)
from restante.inbox.publishing.publish import publish
from restante.inbox.reading.read import ReadRequest, ReadResult, read_event, read_page
from restante.inbox.state import cancel, retention, timers
from restante.lifecycle import State
from restante.models.accounts import Client, ClientStatus, GrantedScope, PrincipalKind, Project
from restante.models.inbox import Inbox, InboxEvent, ScheduledEvent
from restante.operations.offboarding import set_status
from restante.permissions.principal import CachedProject, Principal
from restante.permissions.scopes import ProjectScope, Scope, ScopeAction, TenantScope
from restante.quarantine import redrive
from restante.storage.clock import database_now
from restante.storage.transaction import Database

T = TypeVar("T")
PAYLOAD = b'{"a": 1,"b":"\xc3\xa9"}'


def pass_time(database: Database, seconds: float = 0, *, days: float = 0) -> None:
    """Advance the database clock."""
    database.clock_offset += timedelta(days=days, seconds=seconds)


def set_rules(database: Database, **limits: Any) -> None:
    """Override the default limits."""
    database.context.limits = replace(database.context.limits, **limits)


@dataclass(frozen=True)
class Event:
    """An event returned by a claim or a read, with its parsed JSON."""

    id: bytes
    generation: int
    json: dict[str, Any] = field(repr=False)

    @classmethod
    def of(cls, text: bytes) -> Event:
        body = orjson.loads(text)
        return cls(
            decode_id(Prefix.EVENT, body["event_id"]) or b"", body.get("claim_generation", 0), body
        )


@dataclass(frozen=True)
class EnrolledTenant:
    """A tenant whose clients are created as the commands create them. Default names are unique."""

    database: Database
    id: bytes

    @property
    def public_id(self) -> str:
        return encode_id(Prefix.TENANT, self.id)

    def agent(self, *grants: str, name: str = "") -> EnrolledClient:
        name = name or f"agent-{token_hex(6)}"
        return self.database.run(lambda s: create_agent(s, self.id, name=name, grants=grants))

    def service(self, *scopes: str, name: str = "") -> EnrolledClient:
        name = name or f"service-{token_hex(6)}"
        return self.database.run(lambda s: create_service(s, self.id, name=name, scopes=scopes))


def enroll_tenant(
    database: Database, *slugs: str, name: str = "", require_signatures: bool = False
) -> EnrolledTenant:
    """Create a tenant with the given projects, as the commands do. The default name is unique."""
    name = name or f"tenant-{token_hex(6)}"

    def work(session: Session) -> bytes:
        tenant = create_tenant(session, name, require_signatures=require_signatures)
        for slug in slugs:
            create_project(session, tenant.id, slug)
        return tenant.id

    return EnrolledTenant(database, database.run(work))


@dataclass
class Tenant:
    """A tenant with projects, and a service that may publish, read and cancel everything in it."""

    database: Database
    id: bytes
    projects: dict[str, CachedProject]
    service: Principal

    @property
    def admin(self) -> AdminCaller:
        """The tenant's service, with every administrative scope."""
        by = AuditContext(Actor(ActorKind.SERVICE, self.service.public_id))
        return AdminCaller(self.id, by, scopes=frozenset(TenantScope))

    def principal(self, kind: PrincipalKind, scopes: Iterable[Scope]) -> Principal:
        """Create an agent or service with the given scopes."""
        scopes = frozenset(scopes)
        new_principal = Principal(
            self.id, kind, new_id(), f"{kind}-{new_id().hex()}", scopes, self.projects
        )
        self.database.run(lambda session: _write_principal(session, new_principal))
        return new_principal

    def agent(
        self,
        *slugs: str,
        verbs: Iterable[ScopeAction] = (ScopeAction.READ, ScopeAction.CLAIM, ScopeAction.PUBLISH),
    ) -> AgentInbox:
        """Create an agent that may perform `verbs` in the given projects (default: all)."""
        scopes = [ProjectScope(s, verb) for s in slugs or self.projects for verb in verbs]
        return AgentInbox(self.database, self, self.principal(PrincipalKind.AGENT, scopes))


def make_tenant(database: Database, *slugs: str, on_quarantine: str = "skip") -> Tenant:
    """Create a tenant with the given projects (default: `p` and `q`)."""
    tenant_id, slugs = new_id(), slugs or ("p", "q")
    projects = {s: CachedProject(new_id(), s) for s in slugs}

    def work(session: Session) -> None:
        now, connection = database_now(session), session.connection()
        row = {"tenant_id": tenant_id, "name": tenant_id.hex(), "created_at": now}
        connection.execute(insert(models.accounts.Tenant), row | {"require_signatures": False})
        connection.execute(
            insert(Project),
            [
                {
                    "project_id": p.id,
                    "tenant_id": tenant_id,
                    "slug": p.slug,
                    "on_quarantine": on_quarantine,
                    "keep_payload_seconds": p.keep_payload_seconds,
                    "created_at": now,
                }
                for p in projects.values()
            ],
        )

    database.run(work)
    new_tenant = Tenant(database, tenant_id, projects, None)  # type: ignore[arg-type]  # set next
    new_tenant.service = new_tenant.principal(
        PrincipalKind.SERVICE,
        [TenantScope.EVENTS_PUBLISH, TenantScope.EVENTS_READ, TenantScope.EVENTS_CANCEL],
    )
    return new_tenant


def _write_principal(session: Session, new_principal: Principal) -> None:
    now, connection = database_now(session), session.connection()
    connection.execute(
        insert(Client),
        {
            "principal_id": new_principal.id,
            "tenant_id": new_principal.tenant_id,
            "kind": new_principal.kind,
            "name": new_principal.name,
            "created_at": now,
        },
    )
    if new_principal.scopes:
        rows = [
            {"principal_id": new_principal.id, "scope": str(scope)}
            for scope in new_principal.scopes
        ]
        connection.execute(insert(GrantedScope), rows)
    if new_principal.kind is PrincipalKind.AGENT:
        add_client_secret(session, new_principal.id)
        row = {
            "recipient_id": new_principal.id,
            "tenant_id": new_principal.tenant_id,
            "epoch": new_id(),
        }
        connection.execute(insert(Inbox), row)


@dataclass
class AgentInbox:
    """One agent's inbox; each method is one committed unit of work on `database`."""

    database: Database
    tenant: Tenant
    agent: Principal

    @property
    def id(self) -> bytes:
        return self.agent.id

    def run(self, work: Callable[[Session], T]) -> T:
        return self.database.run(work)

    def deliver(self, work: Callable[[Session], T]) -> T:
        """Run a publish, claim or settlement in the session that the server uses for it."""
        return self.database.run(work, delivery=True)

    def only(self, *slugs: str) -> AgentInbox:
        """Return the same agent with a token limited to the given projects."""
        scopes = {
            s for s in self.agent.scopes if isinstance(s, ProjectScope) and s.project in slugs
        }
        return replace(self, agent=replace(self.agent, scopes=frozenset(scopes)))

    def on(self, database: Database) -> AgentInbox:
        """Return the same inbox on another `Database` instance."""
        return replace(self, database=database)

    def set_limits(self, **columns: Any) -> None:
        """Update the agent's row: `paused`, `max_in_flight`, `max_pending` or `status`."""
        statement = update(Client).where(Client.principal_id == self.id).values(columns)
        self.run(lambda session: session.execute(statement))

    def removing(self) -> Callable[[Session], object]:
        """Return the work that removes the agent. A bulk job then cancels its events."""
        admin, removed = self.tenant.admin, ClientStatus.REMOVED
        return lambda s: set_status(s, admin, PrincipalKind.AGENT, self.agent.public_id, removed)

    def publication(self, **fields: Any) -> Publication:
        defaults = {"recipients": (self.id,), "project": "p", "type": "t", "payload": PAYLOAD}
        values: dict[str, Any] = defaults | fields
        return Publication(**values)

    def publish(self, *, producer: Principal | None = None, **fields: Any) -> Published:
        """Publish one event to this inbox."""
        return self.publish_many([self.publication(**fields)], producer=producer)[0]

    def publish_many(
        self, publications: Iterable[Publication], *, producer: Principal | None = None
    ) -> list[Published]:
        by, listed = producer or self.tenant.service, list(publications)
        # Allow tests to publish the reserved type `work_assignment`.
        return self.deliver(lambda s: publish(s, by, listed, server_type="work_assignment"))

    def claim(self, *slugs: str, **fields: Any) -> ClaimResult:
        """Claim in the given projects (default: all that the token allows)."""
        covered = self.agent.require_any(ScopeAction.CLAIM)
        projects = tuple(p for p in covered if not slugs or p.slug in slugs)
        request = ClaimOptions(projects=projects, **fields)
        return self.deliver(lambda session: claim(session, self.agent, request))

    def take(self, *slugs: str, **fields: Any) -> list[Event]:
        """Claim and return the parsed events."""
        return [Event.of(text) for text in self.claim(*slugs, **fields).events]

    def take_one(self, *slugs: str, **fields: Any) -> Event:
        (event,) = self.take(*slugs, limit=1, **fields)
        return event

    def resume(
        self,
        claim_id: str,
        *held: Event,
        running: Sequence[Event] = (),
        failed: Sequence[Event] = (),
        **fields: Any,
    ) -> list[Event]:
        """Resume a claim of which the worker still holds these events, and return its leases."""
        projects = self.agent.require_any(ScopeAction.CLAIM)
        request = ClaimOptions(projects=tuple(projects), claim_id=claim_id, **fields)
        runs = ClaimRuns(
            {event.id: event.generation for event in held},
            [event.id for event in running],
            {event.id: Failure("late", "it broke") for event in failed},
        )
        result = self.deliver(lambda session: resume_claim(session, self.agent, request, runs))
        return [Event.of(text) for text in result.events]

    def settle(self, *settlements: Settlement) -> list[Any]:
        return self.deliver(lambda session: settle_many(session, self.agent, settlements))

    def order(self, order: Settlement) -> dict[str, Any]:
        return dict(self.deliver(lambda session: settle_one(session, self.agent, order)))

    def ack(self, event: Event, result: bytes | None = None) -> dict[str, Any]:
        return self.order(Ack(event.id, event.generation, result))

    def release(
        self, event: Event, *, delay: float | None = None, error: Failure | None = None
    ) -> dict[str, Any]:
        return self.order(Release(event.id, event.generation, delay, error))

    def fail(self, event: Event, *, delay: float | None = 0) -> dict[str, Any]:
        """Release with an error. A `delay` of None uses the backoff."""
        return self.release(event, delay=delay, error=Failure("boom", "it broke"))

    def reject(self, event: Event, reason: str = "never") -> dict[str, Any]:
        return self.order(Reject(event.id, event.generation, reason))

    def renew(self, event: Event, **fields: Any) -> dict[str, Any]:
        return self.order(Renew(event.id, event.generation, **fields))

    def cancel(
        self, event_id: bytes, reason: str = "no longer", by: Principal | None = None
    ) -> str:
        actor = by or self.tenant.service
        return self.run(lambda session: cancel.cancel(session, actor, event_id, reason))

    def redrive(self, event_id: bytes, **fields: Any) -> None:
        defaults: dict[str, Any] = {"actor": "opr_x", "reason": "fixed"} | fields
        self.run(lambda s: redrive.redrive(s, self.tenant.id, event_id, **defaults))

    def discard(self, event_id: bytes, reason: str = "useless") -> None:
        defaults = {"actor": "opr_x", "reason": reason}
        self.run(lambda s: redrive.discard(s, self.tenant.id, event_id, **defaults))

    def run_due(self) -> int:
        return self.run(lambda session: timers.run_due(session, self.id))

    def retain(self) -> int:
        """Run retention to completion and return the number of archived events."""
        moved = 0
        for _ in range(100):
            floor = self.run(lambda session: retention.advance_oldest_cursor(session, self.id))
            now = self.run(lambda session: retention.archive(session, self.id))
            moved += now
            if floor is None and not now:
                return moved
        raise AssertionError("retention does not come to an end")

    def page(self, *slugs: str, **fields: Any) -> ReadResult:
        covered = self.agent.require_any(ScopeAction.READ)
        projects = tuple(p for p in covered if not slugs or p.slug in slugs)
        request = ReadRequest(projects=projects, **fields)
        return self.run(lambda session: read_page(session, self.agent, request))

    def read(self, event_id: bytes) -> dict[str, Any]:
        text = self.run(lambda session: read_event(session, self.agent, event_id))
        event: dict[str, Any] = orjson.loads(text)
        return event

    def row(self, event_id: bytes) -> Any:
        """Return the event's inbox row, or None."""
        query = select(InboxEvent.__table__).where(InboxEvent.event_id == event_id)
        return self.run(lambda session: session.execute(query).first())

    def state(self, event_id: bytes) -> State | None:
        """Return the stored state of an inbox or scheduled event, or None."""
        row = self.row(event_id)
        if row is None:
            query = select(ScheduledEvent.__table__).where(ScheduledEvent.event_id == event_id)
            row = self.run(lambda session: session.execute(query).first())
        return None if row is None else State(row.state)

    def inbox_row(self) -> Any:
        query = select(Inbox.__table__).where(Inbox.recipient_id == self.id)
        return self.run(lambda session: session.execute(query).one())
