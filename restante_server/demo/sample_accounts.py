"""Create the accounts that `sample_agents.py` uses. That program creates all of their events.

They are in the demo's own project, because a second project would make the quickstart's commands
ambiguous.
"""

from __future__ import annotations

from typing import TypedDict

from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.accounts.agents import add_agent
from restante.accounts.clients import find_client
from restante.accounts.grants import change_grants
from restante.accounts.names import find_agent_id_by_name
from restante.accounts.projects import load_projects
from restante.accounts.tenants import get_tenant
from restante.auth.credentials import rotate_secret
from restante.callbacks.registration.manage import remove_agent_callbacks
from restante.callbacks.secrets import generate_secret
from restante.models.accounts import ClientStatus, PrincipalKind
from restante.models.members import Member
from restante.models.types import not_null
from restante.permissions.scopes import parse_scopes
from restante.questions.inboxes import create_question_inbox
from restante_server.demo import PROJECT, TENANT

_QUESTION_INBOX = "sample-questions"
_AGENTS = {
    # Each agent's granted actions and description.
    "shop": (["read", "publish", "memory"], "Sends work to the other sample agents."),
    "mailer": (["read", "claim"], "Stays connected and works steadily."),
    "translator": (["read", "claim"], "Sleeps for most of each minute, and then catches up."),
    "billing": (["read", "claim"], "Had three bugs. They are fixed, so a redrive succeeds."),
    "indexer": (["read"], "Starts to work when you grant it the claim scope."),
    "reviewer": (["read", "claim", "publish"], "Asks you to approve each review."),
    "shipping": (["read", "claim", "callback"], "Gets its events when you approve its callback."),
}


class AgentCredentials(TypedDict):
    """The credentials of one sample agent."""

    client_id: str
    client_secret: str


class SampleAccounts(TypedDict):
    """The sample agents' credentials by name, and the secret of their callback."""

    agents: dict[str, AgentCredentials]
    callback_secret: str


def is_demo_member(session: Session, member: Member) -> bool:
    """Return whether the member belongs to the demo's tenant, and that still has its project."""
    return member.tenant_name == TENANT and PROJECT in load_projects(
        session, not_null(member.tenant_id)
    )


def create_sample_accounts(session: Session, admin: AdminCaller, member: Member) -> SampleAccounts:
    """Create the agents, and an inbox for their questions to `member`."""
    agents = {name: _prepare_agent(session, admin, name) for name in _AGENTS}
    if find_agent_id_by_name(session, admin.tenant_id, _QUESTION_INBOX) is None:
        create_question_inbox(
            session,
            admin,
            name=_QUESTION_INBOX,
            description=None,
            project=PROJECT,
            emails=[member.email],
        )
    return {"agents": agents, "callback_secret": generate_secret()}


def _prepare_agent(session: Session, admin: AdminCaller, short_name: str) -> AgentCredentials:
    """Create an agent, or give new credentials to the agent that earlier sample data left."""
    actions, description = _AGENTS[short_name]
    name, grants = f"sample-{short_name}", [f"agent:{PROJECT}:{action}" for action in actions]
    agent = find_client(session, admin.tenant_id, PrincipalKind.AGENT, name)
    if agent is None:
        created = add_agent(session, admin, name=name, grants=grants, description=description)
        return {"client_id": created.public_id, "client_secret": created.client_secret}
    if agent.status is ClientStatus.REMOVED:
        # The server refuses it like an agent that is removed later, and the others still work.
        return {"client_id": agent.public_id, "client_secret": "removed"}
    change_grants(session, admin, agent.public_id, added=parse_scopes(grants))
    remove_agent_callbacks(session, admin.tenant_id, agent.id)  # Their secrets are lost.
    _, secret, _ = rotate_secret(session, admin, agent.kind, agent.public_id, keep_old=False)
    return {"client_id": agent.public_id, "client_secret": secret}


def are_in_database(session: Session, accounts: SampleAccounts) -> bool:
    """Return whether the accounts exist. The database may have been deleted or restored."""
    tenant_id, shop_id = get_tenant(session, TENANT).id, accounts["agents"]["shop"]["client_id"]
    return find_client(session, tenant_id, PrincipalKind.AGENT, shop_id) is not None
