"""The fixtures of the leak test: a new tenant on a disposable database, inboxes and assertions."""

from __future__ import annotations

import json
import random
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, TypeVar

from sqlalchemy import Engine, inspect, select
from sqlalchemy.orm import Session

from restante.accounts.agents import create_agent
from restante.accounts.projects import create_project, load_projects
from restante.accounts.services import create_service
from restante.accounts.tenants import create_tenant
from restante.errors import RestanteError
from restante.ids import Prefix, decode_id
from restante.inbox.events.publication import Publication, Published
from restante.inbox.leasing.claim import ClaimOptions, claim
from restante.inbox.leasing.settle import Settlement, SettleResult, settle_one
from restante.inbox.publishing.publish import publish
from restante.inbox.reading.read import ReadRequest, ReadResult, read_event, read_page
from restante.models.accounts import PrincipalKind, Tenant
from restante.models.inbox import InboxEvent
from restante.models.members import Member
from restante.notifications.registry import count_live_nodes
from restante.operations import copy
from restante.permissions.principal import Principal
from restante.permissions.scopes import ProjectScope, Scope, ScopeAction, TenantScope
from restante.storage import migrate as schema
from restante.storage.transaction import Database
from restante_server import migrate

T = TypeVar("T")
TENANT_PREFIX = "leak-test-"
PROJECT = "p"
AGENT_SCOPES: frozenset[Scope] = frozenset(
    ProjectScope(PROJECT, v) for v in (ScopeAction.READ, ScopeAction.CLAIM)
)
SERVICE_SCOPES: frozenset[Scope] = frozenset({TenantScope.EVENTS_PUBLISH})


class NotDisposable(RestanteError):
    """The database holds other data or is in use."""


@dataclass(frozen=True, slots=True)
class SandboxEvent:
    """An event as a claim returned it. `fields` is the parsed JSON."""

    id: bytes
    generation: int
    fields: dict[str, Any] = field(repr=False)


@dataclass(frozen=True, slots=True)
class SandboxInbox:
    """An agent's inbox and the service that publishes to it. Each method is one transaction."""

    database: Database
    service: Principal
    agent: Principal

    def run(self, work: Callable[[Session], T]) -> T:
        """Run `work` in a transaction."""
        return self.database.run(work)

    def publish(self, **overrides: Any) -> Published:
        """Publish one event to this inbox. Keyword arguments are fields of `Publication`."""
        own = Publication(recipients=(self.agent.id,), project=PROJECT, type="t", payload=b"{}")
        publication = replace(own, **overrides)
        return self.run(lambda session: publish(session, self.service, [publication]))[0]

    def claim(self, *, limit: int = 1, lease_seconds: int = 60) -> list[SandboxEvent]:
        """Claim up to `limit` events."""
        projects = self.agent.require_any(ScopeAction.CLAIM)
        request = ClaimOptions(projects=projects, limit=limit, lease_seconds=lease_seconds)
        claimed = self.run(lambda session: claim(session, self.agent, request)).events
        return [parse_event(text) for text in claimed]

    def settle(self, settlement: Settlement) -> SettleResult:
        """Ack or release an event and return the result. Raises `StaleClaim` if the lease was lost."""
        return self.run(lambda session: settle_one(session, self.agent, settlement))

    def read_page(self, after: int, limit: int) -> ReadResult:
        """Read the page of events after a cursor."""
        projects = self.agent.require_any(ScopeAction.READ)
        request = ReadRequest(projects=projects, after_cursor=after, limit=limit)
        return self.run(lambda session: read_page(session, self.agent, request))

    def read(self, event_id: bytes) -> dict[str, Any]:
        """Read an event as its agent sees it."""
        text = self.run(lambda session: read_event(session, self.agent, event_id))
        fields: dict[str, Any] = json.loads(text)
        return fields

    def rows(self) -> list[Any]:
        """Return the inbox's rows, ordered by sequence number."""
        query = select(InboxEvent.__table__).where(InboxEvent.recipient_id == self.agent.id)
        ordered = query.order_by(InboxEvent.sequence_number)
        return list(self.run(lambda session: session.execute(ordered).all()))


@dataclass(frozen=True, slots=True)
class Sandbox:
    """A new tenant, in which each check creates its own inboxes."""

    database: Database
    tenant_id: bytes
    service: Principal
    rng: random.Random

    def create_inbox(self) -> SandboxInbox:
        """Create an agent and return its inbox."""
        name = f"agent-{self.rng.getrandbits(48):012x}"
        grants = sorted(str(scope) for scope in AGENT_SCOPES)
        created = self.database.run(
            lambda session: create_agent(session, self.tenant_id, name=name, grants=grants)
        )
        kind = PrincipalKind.AGENT
        agent = replace(self.service, id=created.id, kind=kind, name=name, scopes=AGENT_SCOPES)
        return SandboxInbox(self.database, self.service, agent)


def parse_event(text: bytes) -> SandboxEvent:
    """Parse one event from the result of a claim."""
    fields = json.loads(text)
    return SandboxEvent(
        decode_id(Prefix.EVENT, fields["event_id"]) or b"", fields["claim_generation"], fields
    )


def create_sandbox(engine: Engine, migrations: Path, seed: int) -> Sandbox:
    """Create the tables and a new tenant. Raises `NotDisposable` if the database is in use."""
    database = Database(engine)
    present = set(inspect(engine).get_table_names())
    if others := sorted(present - schema.TABLE_NAMES):
        raise NotDisposable(
            f"The database contains another application's tables ({', '.join(others[:3])}). The "
            "leak test needs a disposable database. Create an empty database for the test."
        )
    if present:
        database.run(_require_unused)
    migrate.upgrade(engine, migrations)
    rng = random.Random(seed)  # noqa: S311 - It only generates test data.
    return database.run(lambda session: _create_tenant(session, database, rng))


def _require_unused(session: Session) -> None:
    connection = session.connection()
    tables = set(inspect(connection).get_table_names())
    names = (
        connection.execute(select(Tenant.name)).scalars() if Tenant.__tablename__ in tables else ()
    )
    foreign_names = [name for name in names if not name.startswith(TENANT_PREFIX)]
    if Member.__tablename__ in tables:
        foreign_names += list(connection.execute(select(Member.email).limit(1)).scalars())
    if foreign_names or ("restante_node" in tables and count_live_nodes(session)):
        raise NotDisposable(
            f"The database is in use ({', '.join(foreign_names[:3]) or 'a server is running'}). "
            "The leak test needs a disposable database. Create an empty database for the test."
        )


def _create_tenant(session: Session, database: Database, rng: random.Random) -> Sandbox:
    name = f"{TENANT_PREFIX}{rng.getrandbits(32):08x}-{copy.checksum_table(session, Tenant.__table__).rows}"
    created = create_tenant(session, name, require_signatures=False)
    create_project(session, created.id, PROJECT)
    scopes = sorted(str(scope) for scope in SERVICE_SCOPES)
    enrolled = create_service(session, created.id, name="publisher", scopes=scopes)
    projects = load_projects(session, created.id)
    service = Principal(
        created.id, PrincipalKind.SERVICE, enrolled.id, "publisher", SERVICE_SCOPES, projects
    )
    return Sandbox(database, created.id, service, rng)


class GuaranteeViolated(Exception):
    """A guarantee was violated. The message says which one, and what was observed."""


def expect(condition: object, message: str) -> None:
    """Raise `GuaranteeViolated` with `message` unless `condition` is true."""
    if not condition:
        raise GuaranteeViolated(message)
