"""Create the tenant, project, agents and producer for a run."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from sqlalchemy.orm import Session

from restante.accounts.agents import create_agent
from restante.accounts.enrollment import EnrolledClient
from restante.accounts.projects import create_project
from restante.accounts.services import create_service
from restante.accounts.tenants import create_tenant
from restante.ids import Prefix, encode_id
from restante.permissions.scopes import TenantScope
from restante.storage.engine import make_engine
from restante.storage.transaction import Database
from tests.end_to_end.acceptance.system import SystemUnderTest


@dataclass(frozen=True, slots=True)
class Credentials:
    """Client credentials. An agent's `client_id` is its agent ID."""

    client_id: str
    client_secret: str


@dataclass(frozen=True, slots=True)
class Accounts:
    agents: list[Credentials]
    producer: Credentials


def create_accounts(system: SystemUnderTest, project: str, agents: int) -> Accounts:
    """Create the clients in the system's database."""
    engine = make_engine(system.url)
    try:
        return create_accounts_in(Database(engine), project, agents)
    finally:
        engine.dispose()


def create_accounts_in(
    database: Database,
    project: str,
    agents: int,
    *,
    verbs: Sequence[str] = ("read", "claim"),
    service_scopes: Sequence[str] = (TenantScope.EVENTS_PUBLISH.value,),
) -> Accounts:
    """Create the tenant, project and clients directly, without running the CLI."""
    grants = [f"agent:{project}:{verb}" for verb in verbs]

    def work(session: Session) -> Accounts:
        tenant = create_tenant(session, "acceptance", require_signatures=False)
        create_project(session, tenant.id, project)
        made = [
            create_agent(session, tenant.id, name=f"agent-{i}", grants=grants)
            for i in range(agents)
        ]
        producer = create_service(session, tenant.id, name="producer", scopes=list(service_scopes))
        return Accounts(
            [_member(Prefix.AGENT, one) for one in made], _member(Prefix.SERVICE, producer)
        )

    return database.run(work)


def _member(prefix: Prefix, made: EnrolledClient) -> Credentials:
    return Credentials(encode_id(prefix, made.id), made.client_secret)
