"""Find the agents that have an A2A endpoint, and check who may call them."""

from __future__ import annotations

from dataclasses import dataclass

from sqlalchemy import select
from sqlalchemy.orm import Session, joinedload

from restante.accounts.grants import get_grants
from restante.errors import NotFound
from restante.ids import Prefix, decode_id
from restante.models.a2a import A2ATask
from restante.models.accounts import Client, ClientStatus
from restante.permissions.principal import CachedProject, NoSingleScope, Principal
from restante.permissions.scopes import ScopeAction, TenantScope
from restante.storage.tenant_status import not_suspended

_NOT_FOUND = (
    "No A2A agent has this ID, or the agent was removed. Check the ID, or ask an administrator to "
    "turn on the agent's a2a setting."
)


@dataclass(frozen=True, slots=True)
class Channel:
    """A caller's permission to work with one agent.

    Attributes:
        projects: The projects in which the caller may publish and the agent may claim, by slug.
            There is at least one.
        is_closed: The agent was removed. The caller can see how its tasks ended, but not send.
    """

    caller: Principal
    agent_id: bytes
    projects: tuple[CachedProject, ...]
    is_closed: bool = False

    @property
    def project_ids(self) -> list[bytes]:
        """The ids of `projects`."""
        return [project.id for project in self.projects]

    def choose_project(self, slug: str | None) -> CachedProject:
        """Return the named project, the caller's default, or else the first. Raises InsufficientScope."""
        if slug is None:
            default = self.caller.default_project
            return next((p for p in self.projects if p.slug == default), self.projects[0])
        project = self.caller.require(ScopeAction.PUBLISH, slug)
        if project not in self.projects:
            raise NoSingleScope(
                f"The agent may not claim events in the project {slug}. Name another project in "
                f"metadata.project, or ask an administrator to grant it agent:{slug}:claim."
            )
        return project


def get_agent(session: Session, public_id: str, *, or_removed: bool = False) -> Client:
    """Return an agent of any tenant. Raises NotFound if it is unknown, not A2A or (by default) removed."""
    has_id = Client.principal_id == (decode_id(Prefix.AGENT, public_id) or bytes(16))
    query = select(Client).options(joinedload(Client.tenant, innerjoin=True))
    agent = session.scalar(query.where(has_id, Client.a2a, not_suspended(Client)))
    if agent is None or (agent.status is ClientStatus.REMOVED and not or_removed):
        raise NotFound(_NOT_FOUND)
    return agent


def open_channel(session: Session, caller: Principal, public_id: str) -> Channel:
    """Check that a caller may work with an agent.

    Raises:
        NotFound: The caller's tenant has no such A2A agent, or it was removed and the caller has no
            task with it.
        InsufficientScope: The caller may not publish in any project in which the agent may claim.
    """
    allowed = caller.allowed_projects(ScopeAction.PUBLISH)
    if not allowed:
        raise caller.build_action_error(ScopeAction.PUBLISH, TenantScope.EVENTS_PUBLISH)
    agent = get_agent(session, public_id, or_removed=True)
    if agent.tenant_id != caller.tenant_id:
        raise NotFound(_NOT_FOUND)
    if agent.status is ClientStatus.REMOVED:
        tasks = select(A2ATask.task_id).filter_by(caller_id=caller.id, agent_id=agent.id)
        if session.scalar(tasks.limit(1)) is None:
            raise NotFound(_NOT_FOUND)
        return Channel(caller, agent.id, tuple(allowed), is_closed=True)
    grants = set(map(str, get_grants(session, agent.id)))
    projects = tuple(p for p in allowed if grants & {f"agent:{p.slug}:claim", "agent:*:claim"})
    if not projects:
        raise NoSingleScope(
            "The token may not publish in any project in which this agent may claim events. "
            "Request a token with the publish scope for one of the agent's projects."
        )
    return Channel(caller, agent.id, projects)
