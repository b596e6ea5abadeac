"""Endpoints to manage a tenant's agents: their settings, status and grants.

Agents and services are both clients. `blueprints.admin.services` reuses the helpers defined here.
"""

from __future__ import annotations

from typing import Annotated, Any, Literal

from pydantic import Field
from sqlalchemy.orm import Session

from blueprints.admin.blueprint import admin, any_permission
from blueprints.api_common import ApiRequest, Router, schemas
from blueprints.api_common.endpoint import Endpoint
from blueprints.api_common.fields import JSON_INT, ListQuery, RequestModel
from blueprints.api_common.idempotency import reject_idempotency_key
from blueprints.api_common.responses import NextPageToken, PublicId, ResponseModel, UtcTimestamp
from restante.accounts import agents
from restante.accounts.agents import pause_agent as set_agent_paused
from restante.accounts.clients import list_clients, read_client
from restante.accounts.grants import MAX_GRANTS, get_grants, read_grants, replace_grants
from restante.accounts.names import MAX_NAME_LENGTH
from restante.accounts.tenants import MAX_PENDING
from restante.errors import LimitReached
from restante.members.accounts import MAX_EMAIL_LENGTH
from restante.models.accounts import Client, ClientStatus, PrincipalKind
from restante.operations.offboarding import set_status
from restante.permissions.roles import Permission
from restante.questions.answerers import MAX_ANSWERERS, change_agent_and_answerers, list_answerers
from restante.storage.pagination import Page

router = Router(admin, tag="Agents")


Status = Literal["active", "disabled", "removed"]
Name = Annotated[str, Field(min_length=1, max_length=MAX_NAME_LENGTH)]
Grants = Annotated[list[Annotated[str, Field(max_length=96)]], Field(max_length=MAX_GRANTS)]


class ClientsQuery(ListQuery):
    """The query parameters that select a page of agents or services."""

    status: Status | None = Field(
        default=None, description="Filter by status. By default, the list omits removed clients."
    )
    name: Annotated[str, Field(max_length=MAX_NAME_LENGTH)] | None = Field(
        default=None, description="Filter by exact name."
    )

    def load_page(self, session: Session, call: ApiRequest, kind: PrincipalKind) -> Page[Client]:
        """Return the page of agents or services that the parameters select."""
        status = None if self.status is None else ClientStatus(self.status)
        return list_clients(session, call.admin, kind, status=status, name=self.name, **self.paging)


class Agent(ResponseModel):
    """An agent of the tenant."""

    agent_id: PublicId
    name: str
    description: str | None = Field(description="What the agent does. The directory shows it.")
    status: Status
    paused: bool = Field(
        description="Whether the agent is paused. A paused agent cannot claim events."
    )
    capabilities: list[str] = Field(description="Labels that are used to route assignments.")
    a2a: bool = Field(description="Whether A2A clients can call the agent at `/a2a/{agent_id}`.")
    answered_by: list[str] = Field(
        description="The email addresses of the members who answer this inbox in the console, "
        "in sorted order. Empty for an ordinary agent."
    )
    max_in_flight: int | None = Field(
        description="The maximum number of events that the agent can hold at once. Null means "
        "the server's default."
    )
    max_pending: int | None = Field(
        description="The maximum number of pending events in each project of the inbox. Null "
        "means the server's default."
    )
    max_claims_per_hour: int | None = Field(
        description="The number of events that the agent can claim in an hour. Null means no limit."
    )
    max_wait_seconds: int | None = Field(
        description="The wait after which the agent's work is overdue, and members are notified. "
        "Null means that the agent may sleep for three days."
    )
    created_at: UtcTimestamp
    last_seen_at: UtcTimestamp | None = Field(
        description="When the agent was last active, accurate to about 10 seconds."
    )


class AgentDetail(Agent):
    """An agent of the tenant, with its grants."""

    grants: list[str] = Field(description="The scopes that the agent may request, in sorted order.")


AGENT_EXAMPLE: dict[str, Any] = {
    "agent_id": schemas.AGENT_ID,
    "name": "builder",
    "description": "Builds and tests a branch.",
    "status": "active",
    "paused": False,
    "capabilities": ["build", "test:linux"],
    "a2a": False,
    "answered_by": [],
    "max_in_flight": None,
    "max_pending": 5000,
    "max_claims_per_hour": None,
    "max_wait_seconds": None,
    "created_at": schemas.CREATED_AT,
    "last_seen_at": schemas.LATER,
}


AGENT_DETAIL_EXAMPLE: dict[str, Any] = {
    **AGENT_EXAMPLE,
    "grants": ["agent:main:claim", "agent:main:read"],
}


def build_state_endpoint(
    router: Router, rule: str, summary: str, description: str, example: dict[str, Any]
) -> Endpoint:
    """Build the endpoint for an action that changes the state of an agent or a service."""
    return router.post(
        rule,
        access=any_permission(Permission.AGENTS_WRITE),
        summary=summary,
        description=f"{description}\n\n"
        "The change takes effect within one second. You can safely retry this request.",
        empty_body=True,
        examples={"basic": {}},
        response_examples={"updated": example},
    )


def _load_detail(session: Session, agent: Client) -> AgentDetail:
    answered_by = list_answerers(session, agent)
    grants = sorted(map(str, get_grants(session, agent.id)))
    return AgentDetail.of(agent, answered_by=answered_by, grants=grants)


Capabilities = Annotated[
    list[Annotated[str, Field(max_length=128)]], Field(max_length=agents.MAX_CAPABILITIES)
]
Emails = Annotated[
    list[Annotated[str, Field(max_length=MAX_EMAIL_LENGTH)]], Field(max_length=MAX_ANSWERERS)
]
Description = Annotated[
    str, Field(max_length=agents.MAX_DESCRIPTION_LENGTH, pattern=agents.DESCRIPTION_PATTERN)
]


class CreateAgentRequest(RequestModel):
    """The name, description, capabilities and grants of a new agent."""

    name: Name = Field(
        description="A name that is unique among agents and services, including removed ones. "
        "It cannot be changed, and must not be `me` or look like an ID."
    )
    description: Description | None = Field(
        default=None, description="What the agent does. The directory shows it to senders."
    )
    capabilities: Capabilities | None = Field(
        default=None, description="Labels that are used to route assignments."
    )
    grants: Grants | None = Field(
        default=None,
        description="The scopes that the agent may request, such as `agent:main:claim`.",
    )


class UpdateAgentRequest(RequestModel):
    """Changes to an agent. Omitted fields are unchanged."""

    description: Description | None = Field(
        default=None,
        description="What the agent does. The directory shows it to senders. Null removes it.",
    )
    capabilities: Capabilities | None = Field(
        default=None,
        description="Labels that are used to route assignments. The list replaces the current one.",
    )
    a2a: bool | None = Field(
        default=None,
        description="Whether A2A clients can call the agent at `/a2a/{agent_id}`. If true, anyone "
        "who knows the agent's ID can read its name, description and capabilities in its agent "
        "card.",
    )
    answered_by: Emails | None = Field(
        default=None,
        description="The email addresses of the tenant's members who answer this inbox in the "
        "console. They see its payloads without redaction. While the list is not empty, tokens "
        "and callbacks cannot claim, settle or commit in the inbox. The list replaces the current "
        "one. Case and duplicates are ignored.",
    )
    max_in_flight: Annotated[int, Field(ge=1, le=agents.MAX_IN_FLIGHT), JSON_INT] | None = Field(
        default=None,
        description="The maximum number of events that the agent can hold at once. Null restores "
        "the server's default.",
    )
    max_pending: Annotated[int, Field(ge=1, le=MAX_PENDING), JSON_INT] | None = Field(
        default=None,
        description="The maximum number of pending events in each project of the inbox. At the "
        "limit, publishing returns 429. Scheduled events have a separate limit of the same size. "
        "Null restores the server's default.",
    )
    max_claims_per_hour: (
        Annotated[int, Field(ge=1, le=agents.MAX_CLAIMS_PER_HOUR), JSON_INT] | None
    ) = Field(
        default=None,
        description="The number of events that the agent can claim in an hour, including retries "
        "and callback deliveries. The hour starts with the first claim. Beyond the limit, claims "
        "return no events, with the reason `throttled`. Null removes the limit.",
    )
    max_wait_seconds: (
        Annotated[int, Field(ge=agents.MIN_WAIT_SECONDS, le=agents.MAX_WAIT_SECONDS), JSON_INT]
        | None
    ) = Field(
        default=None,
        description="The wait after which the agent's work is overdue, from five minutes to 30 days. "
        "Members are then notified, whether the agent is awake or not. With null, work is overdue "
        "after an hour, and an absent agent is reported after three days.",
    )


class CreateAgentResponse(ResponseModel):
    """The new agent and its client secret, which is returned only once."""

    agent_id: PublicId
    client_id: PublicId
    client_secret: str


class AgentList(ResponseModel):
    """A page of agents, sorted by name."""

    agents: list[Agent]
    next_page_token: NextPageToken


@router.post(
    "/agents",
    access=any_permission(Permission.AGENTS_WRITE),
    summary="Create an agent",
    description="Creates an agent with an empty inbox and returns its client secret. To set "
    "`grants`, you also need the `tenant:grants:write` scope. A name that is already taken "
    "returns 422.\n\n"
    "This endpoint does not accept an `Idempotency-Key`, because the response contains a secret. "
    "If you lose the response, find the agent by name and create a new credential for it.",
    examples={
        "basic": {"name": "builder"},
        "all fields": {
            "name": "builder",
            "description": "Builds and tests a branch.",
            "capabilities": ["build", "test:linux"],
            "grants": ["agent:main:read", "agent:main:claim"],
        },
    },
    response_examples={
        "created": {
            "agent_id": schemas.AGENT_ID,
            "client_id": schemas.AGENT_ID,
            "client_secret": schemas.CLIENT_SECRET,
        }
    },
    status=201,
    problems=(LimitReached,),
)
def create_agent(
    session: Session, call: ApiRequest, body: CreateAgentRequest
) -> CreateAgentResponse:
    """Create an agent and return its client secret."""
    reject_idempotency_key(call)
    agent = agents.add_agent(session, call.admin, **body.model_dump(exclude_none=True))
    return CreateAgentResponse.of(agent)


@router.get(
    "/agents",
    access=any_permission(Permission.AGENTS_READ),
    summary="List agents",
    description="Returns the tenant's agents, sorted by name.",
    response_examples={"basic": {"agents": [AGENT_EXAMPLE], "next_page_token": None}},
)
def list_agents(session: Session, call: ApiRequest, query: ClientsQuery) -> AgentList:
    """Return a page of the tenant's agents."""
    page = query.load_page(session, call, PrincipalKind.AGENT)
    items = [Agent.of(agent, answered_by=list_answerers(session, agent)) for agent in page.items]
    return AgentList(agents=items, next_page_token=page.next_token)


@router.get(
    "/agents/<agent_id>",
    access=any_permission(Permission.AGENTS_READ),
    summary="Get an agent",
    description="Returns an agent with its status, limits and grants.",
    response_examples={"basic": AGENT_DETAIL_EXAMPLE},
)
def get_agent(session: Session, call: ApiRequest, agent_id: str) -> AgentDetail:
    """Return one agent with its grants."""
    agent = read_client(session, call.admin, PrincipalKind.AGENT, agent_id)
    return _load_detail(session, agent)


@router.patch(
    "/agents/<agent_id>",
    access=any_permission(Permission.AGENTS_WRITE),
    summary="Update an agent",
    description="Updates an agent's description, capabilities, A2A endpoint and limits, and the "
    "people who answer its inbox. Changes take effect within one second.",
    examples={
        "capabilities": {"capabilities": ["build", "test:linux"]},
        "limits": {"max_in_flight": 5, "max_pending": 5000},
        "throttle": {"max_claims_per_hour": 100},
        "always online": {"max_wait_seconds": 300},
        "A2A": {"a2a": True},
        "answered by the agent itself": {"answered_by": []},
        "restore the default": {"max_pending": None},
    },
    response_examples={"updated": AGENT_DETAIL_EXAMPLE},
)
def update_agent(
    session: Session, call: ApiRequest, agent_id: str, body: UpdateAgentRequest
) -> AgentDetail:
    """Update an agent's settings."""
    changes = body.dump_changes(ignore_null=("capabilities", "a2a", "answered_by"))
    agent = change_agent_and_answerers(session, call.admin, agent_id, changes)
    return _load_detail(session, agent)


def _agent_state_endpoint(rule: str, summary: str, description: str, **state: Any) -> Endpoint:
    return build_state_endpoint(router, rule, summary, description, AGENT_DETAIL_EXAMPLE | state)


@_agent_state_endpoint(
    "/agents/<agent_id>/disable",
    "Disable an agent",
    "Blocks the agent's access. Its tokens stop working, it cannot get new ones, and its streams "
    "close by the next heartbeat. Its inbox keeps its events and accepts new ones. Claimed "
    "events return to the inbox when their leases expire.",
    status="disabled",
)
def disable_agent(session: Session, call: ApiRequest, agent_id: str) -> AgentDetail:
    """Block an agent's access until it is enabled again."""
    agent = set_status(session, call.admin, PrincipalKind.AGENT, agent_id, ClientStatus.DISABLED)
    return _load_detail(session, agent)


@_agent_state_endpoint(
    "/agents/<agent_id>/enable",
    "Enable an agent",
    "Restores a disabled agent's access, with its existing credentials and grants.",
)
def enable_agent(session: Session, call: ApiRequest, agent_id: str) -> AgentDetail:
    """Restore a disabled agent's access."""
    agent = set_status(session, call.admin, PrincipalKind.AGENT, agent_id, ClientStatus.ACTIVE)
    return _load_detail(session, agent)


@_agent_state_endpoint(
    "/agents/<agent_id>/remove",
    "Remove an agent",
    "Permanently removes an agent and revokes its credentials and grants. Publishing to it then "
    "fails with `recipient-refused`. A job cancels its scheduled, pending and claimed events with "
    "the reason `recipient_removed`, and its assignments move to their next candidates. "
    "Quarantined events stay. The agent's name cannot be reused.",
    status="removed",
    grants=[],
)
def remove_agent(session: Session, call: ApiRequest, agent_id: str) -> AgentDetail:
    """Remove an agent permanently."""
    agent = set_status(session, call.admin, PrincipalKind.AGENT, agent_id, ClientStatus.REMOVED)
    return _load_detail(session, agent)


@_agent_state_endpoint(
    "/agents/<agent_id>/pause",
    "Pause an agent",
    "Stops an agent from claiming events. Its claims return no events, with the reason `paused`. "
    "The agent can still read its inbox and settle the events that it holds, and its inbox "
    "accepts new events.",
    paused=True,
)
def pause_agent(session: Session, call: ApiRequest, agent_id: str) -> AgentDetail:
    """Stop an agent from claiming events until it is resumed."""
    return _load_detail(session, set_agent_paused(session, call.admin, agent_id, paused=True))


@_agent_state_endpoint(
    "/agents/<agent_id>/resume",
    "Resume an agent",
    "Lets a paused agent claim events again, and notifies it if events are waiting.",
)
def resume_agent(session: Session, call: ApiRequest, agent_id: str) -> AgentDetail:
    """Let a paused agent claim events again."""
    return _load_detail(session, set_agent_paused(session, call.admin, agent_id, paused=False))


_GRANTS_EXAMPLE: dict[str, Any] = {
    "agent_id": schemas.AGENT_ID,
    "grants": ["agent:*:publish", "agent:main:claim", "agent:main:read"],
}


class ReplaceGrantsRequest(RequestModel):
    """The complete list of grants that replaces the agent's current grants."""

    grants: Grants = Field(
        description="Scopes in the form `agent:<project>:<action>`. Use `*` for all projects. "
        "The actions are `read`, `claim`, `publish`, `memory`, `callback` and `peer_memory`."
    )


class AgentGrants(ResponseModel):
    """The agent's grants, sorted and without duplicates."""

    agent_id: str
    grants: list[str]


@router.get(
    "/agents/<agent_id>/grants",
    access=any_permission(Permission.GRANTS_READ, Permission.AGENTS_READ),
    summary="Get an agent's grants",
    description="Returns the scopes that the agent may request.",
    response_examples={"basic": _GRANTS_EXAMPLE},
)
def get_agent_grants(session: Session, call: ApiRequest, agent_id: str) -> AgentGrants:
    """Return an agent's grants."""
    grants = read_grants(session, call.admin, agent_id)
    return AgentGrants(agent_id=agent_id, grants=grants)


@router.put(
    "/agents/<agent_id>/grants",
    access=any_permission(Permission.GRANTS_WRITE),
    summary="Replace an agent's grants",
    description="Replaces all of an agent's grants. Removed grants stop working within one "
    "second, even in existing tokens. Added grants also apply at once, except to tokens and "
    "logins with fixed scopes. Agents cannot have `tenant:` scopes.",
    examples={
        "one project": {"grants": ["agent:main:read", "agent:main:claim", "agent:*:publish"]},
        "no grants": {"grants": []},
    },
    response_examples={"replaced": _GRANTS_EXAMPLE},
)
def replace_agent_grants(
    session: Session, call: ApiRequest, agent_id: str, body: ReplaceGrantsRequest
) -> AgentGrants:
    """Replace all of an agent's grants."""
    grants = replace_grants(session, call.admin, agent_id, body.grants)
    return AgentGrants(agent_id=agent_id, grants=grants)
