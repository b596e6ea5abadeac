"""Endpoints to manage a tenant's agents: their settings, status and grants.

Agents and services are both clients. `blueprints.admin.services` reuses the helpers defined here.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Annotated, Any, Literal

from pydantic import BeforeValidator, Field

from blueprints.admin.blueprint import admin, any_permission, current_admin
from blueprints.api import schemas
from blueprints.api.call import Affects, ApiRequest, ApiResponse
from blueprints.api.endpoint import Endpoint, reject_idempotency_key
from blueprints.api.fields import (
    EmptyRequest,
    ListQuery,
    RequestModel,
    ResponseModel,
    coerce_whole_float,
)
from blueprints.api.schemas import TimestampText
from restante.accounts.agents import (
    MAX_CAPABILITIES,
    MAX_IN_FLIGHT,
    add_agent,
    change_agent,
)
from restante.accounts.agents import (
    pause_agent as set_agent_paused,
)
from restante.accounts.clients import (
    Client,
    ClientStatus,
    list_clients,
    read_client,
    set_status,
)
from restante.accounts.enrollment import EnrolledClient
from restante.accounts.grants import MAX_GRANTS, get_grants, read_grants, replace_grants
from restante.accounts.names import MAX_NAME_LENGTH
from restante.accounts.tenants import MAX_PENDING
from restante.errors import PageTokenInvalid
from restante.inbox.envelope import format_timestamp
from restante.permissions.principal import PrincipalKind
from restante.permissions.roles import Permission
from restante.storage.transaction import Session

TAG = "Administration"
SECRET_EXAMPLE = "rst_h3Zk8Wm1Qx5vT9bN2cR7yLp4Ds6Ff0Gj-aEiOuKqVMs"

Status = Literal["active", "disabled", "removed"]
Name = Annotated[str, Field(min_length=1, max_length=MAX_NAME_LENGTH)]
Grants = Annotated[list[Annotated[str, Field(max_length=96)]], Field(max_length=MAX_GRANTS)]


class ClientsQuery(ListQuery):
    """The query parameters that select a page of agents or services."""

    status: Status | None = Field(default=None, description="Left out: all that are not removed.")
    name: Annotated[str, Field(max_length=MAX_NAME_LENGTH)] | None = Field(
        default=None, description="The one of exactly this name."
    )


class Agent(ResponseModel):
    """An agent of the tenant."""

    agent_id: str
    name: str
    status: Status
    paused: bool = Field(description="Its claims answer nothing; its mail is kept.")
    capabilities: list[str]
    max_in_flight: int | None = Field(description="null: the server's.")
    max_pending: int | None = Field(description="null: the server's.")
    created_at: TimestampText
    last_seen_at: TimestampText | None


class AgentDetail(Agent):
    """An agent of the tenant, with its grants."""

    grants: list[str] = Field(description="`agent:<project or *>:<verb>`, sorted.")


AGENT_EXAMPLE: dict[str, Any] = {
    "agent_id": schemas.AGENT_ID,
    "name": "builder",
    "status": "active",
    "paused": False,
    "capabilities": ["build", "test:linux"],
    "max_in_flight": None,
    "max_pending": 5000,
    "created_at": schemas.CREATED_AT,
    "last_seen_at": schemas.LATER,
}


AGENT_DETAIL_EXAMPLE: dict[str, Any] = {
    **AGENT_EXAMPLE,
    "grants": ["agent:main:claim", "agent:main:read"],
}


def serialize_agent(agent: Client) -> dict[str, Any]:
    """Serialize an agent without its grants."""
    return {
        "agent_id": agent.public_id,
        "name": agent.name,
        "status": agent.status,
        "paused": agent.paused,
        "capabilities": agent.capabilities,
        "max_in_flight": agent.max_in_flight,
        "max_pending": agent.max_pending,
        "created_at": format_timestamp(agent.created_at),
        "last_seen_at": format_timestamp(agent.last_seen_at),
    }


def new_client_response(kind: PrincipalKind, client: EnrolledClient) -> ApiResponse:
    """Return the 201 response for a new client. No other response contains its secret."""
    ids = {f"{kind}_id": client.public_id, "client_id": client.public_id}
    return ApiResponse({**ids, "client_secret": client.client_secret}, 201)


def client_list_response(
    session: Session,
    call: ApiRequest,
    kind: PrincipalKind,
    serialize: Callable[[Client], dict[str, Any]],
) -> ApiResponse:
    """Return the page of agents or services that the request's `ClientsQuery` selects."""
    query: ClientsQuery = call.query
    page = list_clients(
        session,
        current_admin(call),
        kind,
        limit=query.limit,
        token=query.page_token,
        status=None if query.status is None else ClientStatus(query.status),
        name=query.name,
    )
    rows = list(map(serialize, page.clients))
    return ApiResponse({f"{kind}s": rows, "next_page_token": page.next_page_token})


def build_state_endpoint(
    summary: str, description: str, *, response_model: type[ResponseModel], example: dict[str, Any]
) -> Endpoint:
    """Build the endpoint for an action that changes the state of an agent or a service."""
    return Endpoint(
        method="POST",
        access=any_permission(Permission.AGENTS_WRITE),
        tag=TAG,
        summary=summary,
        description=f"{description} Every server goes by it within a second. Repeating it changes nothing.",
        body=EmptyRequest,
        body_optional=True,
        examples={"plain": {}},
        response=response_model,
        response_examples={"done": example},
    )


def serialize_agent_detail(session: Session, agent: Client) -> dict[str, Any]:
    """Serialize an agent with its grants."""
    return {**serialize_agent(agent), "grants": sorted(map(str, get_grants(session, agent.id)))}


Capabilities = Annotated[
    list[Annotated[str, Field(max_length=128)]], Field(max_length=MAX_CAPABILITIES)
]


class CreateAgentRequest(RequestModel):
    """The name, capabilities and grants of a new agent."""

    name: Name
    capabilities: Capabilities | None = None
    grants: Grants | None = None


class UpdateAgentRequest(RequestModel):
    """Changes to an agent. Omitted fields are unchanged. A null limit selects the server's default."""

    capabilities: Capabilities | None = None
    max_in_flight: (
        Annotated[int, Field(ge=1, le=MAX_IN_FLIGHT), BeforeValidator(coerce_whole_float)] | None
    ) = None
    max_pending: (
        Annotated[int, Field(ge=1, le=MAX_PENDING), BeforeValidator(coerce_whole_float)] | None
    ) = None


class CreateAgentResponse(ResponseModel):
    """The new agent and its client secret, which is returned only once."""

    agent_id: str
    client_id: str
    client_secret: str


class AgentList(ResponseModel):
    """A page of agents, sorted by name."""

    agents: list[Agent]
    next_page_token: str | None


@Endpoint(
    method="POST",
    access=any_permission(Permission.AGENTS_WRITE),
    tag=TAG,
    summary="Create an agent",
    description="With an empty inbox. Grants (`agent:<project or *>:<verb>`) take `tenant:grants:write` "
    "besides. No Idempotency-Key: the answer is a secret that is not kept. A name that an agent of the "
    "tenant has or had is 422: read `/agents?name=` to see whether a call whose answer was lost has made it, "
    "and make it another secret.",
    body=CreateAgentRequest,
    examples={
        "plain": {"name": "builder"},
        "all": {
            "name": "builder",
            "capabilities": ["build", "test:linux"],
            "grants": ["agent:main:read", "agent:main:claim"],
        },
    },
    response=CreateAgentResponse,
    response_examples={
        "made": {
            "agent_id": schemas.AGENT_ID,
            "client_id": schemas.AGENT_ID,
            "client_secret": SECRET_EXAMPLE,
        }
    },
    status=201,
).route(admin, "/agents", changes=Affects.AGENTS)
def create_agent(session: Session, call: ApiRequest) -> ApiResponse:
    """Create an agent and return its client secret."""
    reject_idempotency_key(call)
    body: CreateAgentRequest = call.body
    agent = add_agent(
        session,
        current_admin(call),
        name=body.name,
        grants=body.grants or (),
        capabilities=body.capabilities or (),
    )
    return new_client_response(PrincipalKind.AGENT, agent)


@Endpoint(
    method="GET",
    access=any_permission(Permission.AGENTS_READ),
    tag=TAG,
    summary="List agents",
    description="The agents of the tenant, by name.",
    query=ClientsQuery,
    response=AgentList,
    response_examples={"one": {"agents": [AGENT_EXAMPLE], "next_page_token": None}},
    problems=(PageTokenInvalid,),
).route(admin, "/agents")
def list_agents(session: Session, call: ApiRequest) -> ApiResponse:
    """Return a page of the tenant's agents."""
    return client_list_response(session, call, PrincipalKind.AGENT, serialize_agent)


@Endpoint(
    method="GET",
    access=any_permission(Permission.AGENTS_READ),
    tag=TAG,
    summary="Read an agent",
    description="What it is, what it may do, its limits, and when it was last seen (give or take ten "
    "seconds).",
    response=AgentDetail,
    response_examples={"one": AGENT_DETAIL_EXAMPLE},
).route(admin, "/agents/<agent_id>")
def get_agent(session: Session, call: ApiRequest) -> ApiResponse:
    """Return one agent with its grants."""
    agent = read_client(session, current_admin(call), PrincipalKind.AGENT, call.path["agent_id"])
    return ApiResponse(serialize_agent_detail(session, agent))


@Endpoint(
    method="PATCH",
    access=any_permission(Permission.AGENTS_WRITE),
    tag=TAG,
    summary="Change an agent",
    description="`capabilities` are what assignments choose by. It claims no more while it holds "
    "`max_in_flight` events, and publishing to it is 429 while `max_pending` of its events are pending. "
    "Scheduled events have a separate limit of the same size. Every server goes by it within a second.",
    body=UpdateAgentRequest,
    examples={
        "capabilities": {"capabilities": ["build", "test:linux"]},
        "limits": {"max_in_flight": 5, "max_pending": 5000},
        "the server's limit": {"max_pending": None},
    },
    response=AgentDetail,
    response_examples={"changed": AGENT_DETAIL_EXAMPLE},
).route(admin, "/agents/<agent_id>", changes=Affects.AGENTS)
def update_agent(session: Session, call: ApiRequest) -> ApiResponse:
    """Update an agent's capabilities and limits."""
    body: UpdateAgentRequest = call.body
    changes = {
        name: value
        for name in body.model_fields_set
        # A null limit restores the default, but null capabilities count as omitted.
        if (value := getattr(body, name)) is not None or name != "capabilities"
    }
    agent = change_agent(session, current_admin(call), call.path["agent_id"], changes)
    return ApiResponse(serialize_agent_detail(session, agent))


def _agent_state_endpoint(summary: str, description: str, **state: Any) -> Endpoint:
    example = {**AGENT_DETAIL_EXAMPLE, **state}
    return build_state_endpoint(summary, description, response_model=AgentDetail, example=example)


@_agent_state_endpoint(
    "Disable an agent",
    "Its tokens stop, it gets no new ones, and its streams end by their next heartbeat. Its mail is kept, "
    "and more can be published to it; what it holds comes back when the leases end.",
    status="disabled",
).route(admin, "/agents/<agent_id>/disable", changes=Affects.AGENTS)
def disable_agent(session: Session, call: ApiRequest) -> ApiResponse:
    """Block an agent's access until it is enabled again."""
    return _change_status(session, call, ClientStatus.DISABLED)


@_agent_state_endpoint(
    "Enable an agent", "It gets tokens again, with the credentials and grants it had."
).route(admin, "/agents/<agent_id>/enable", changes=Affects.AGENTS)
def enable_agent(session: Session, call: ApiRequest) -> ApiResponse:
    """Restore a disabled agent's access."""
    return _change_status(session, call, ClientStatus.ACTIVE)


@_agent_state_endpoint(
    "Remove an agent",
    "For good: its credentials and grants end, and publishing to it is `recipient-refused`. Its events "
    "remain until retention takes them, and its name stays taken, since events name it.",
    status="removed",
    grants=[],
).route(admin, "/agents/<agent_id>/remove", changes=Affects.AGENTS)
def remove_agent(session: Session, call: ApiRequest) -> ApiResponse:
    """Remove an agent permanently."""
    return _change_status(session, call, ClientStatus.REMOVED)


@_agent_state_endpoint(
    "Pause an agent",
    'Its claims answer no events and `"reason": "paused"`. It reads, and settles what it holds; its mail is '
    "kept, and more can be published to it.",
    paused=True,
).route(admin, "/agents/<agent_id>/pause", changes=Affects.AGENTS)
def pause_agent(session: Session, call: ApiRequest) -> ApiResponse:
    """Stop an agent from claiming events until it is resumed."""
    return _set_paused(session, call, paused=True)


@_agent_state_endpoint(
    "Have an agent go on", "It is given work again; its bell rings where something waits."
).route(admin, "/agents/<agent_id>/resume", changes=Affects.AGENTS)
def resume_agent(session: Session, call: ApiRequest) -> ApiResponse:
    """Let a paused agent claim events again."""
    return _set_paused(session, call, paused=False)


def _change_status(session: Session, call: ApiRequest, status: ClientStatus) -> ApiResponse:
    agent = set_status(
        session, current_admin(call), PrincipalKind.AGENT, call.path["agent_id"], status
    )
    return ApiResponse(serialize_agent_detail(session, agent))


def _set_paused(session: Session, call: ApiRequest, *, paused: bool) -> ApiResponse:
    agent = set_agent_paused(session, current_admin(call), call.path["agent_id"], paused=paused)
    return ApiResponse(serialize_agent_detail(session, agent))


_GRANTS_EXAMPLE: dict[str, Any] = {
    "agent_id": schemas.AGENT_ID,
    "grants": ["agent:*:publish", "agent:main:claim", "agent:main:read"],
}


class ReplaceGrantsRequest(RequestModel):
    """The complete list of grants that replaces the agent's current grants."""

    grants: Grants


class AgentGrants(ResponseModel):
    """The agent's grants, sorted and without duplicates."""

    agent_id: str
    grants: list[str]


@Endpoint(
    method="GET",
    access=any_permission(Permission.GRANTS_READ, Permission.AGENTS_READ),
    tag=TAG,
    summary="Read an agent's grants",
    description="What it may do now.",
    response=AgentGrants,
    response_examples={"some": _GRANTS_EXAMPLE},
).route(admin, "/agents/<agent_id>/grants")
def get_agent_grants(session: Session, call: ApiRequest) -> ApiResponse:
    """Return an agent's grants."""
    agent_id = call.path["agent_id"]
    grants = read_grants(session, current_admin(call), agent_id)
    return ApiResponse({"agent_id": agent_id, "grants": grants})


@Endpoint(
    method="PUT",
    access=any_permission(Permission.GRANTS_WRITE),
    tag=TAG,
    summary="Replace an agent's grants",
    description="`agent:<project or *>:<verb>`, verbs `read`, `claim`, `publish`, `memory`, `callback`, "
    "`peer_memory`. What "
    "is not named is taken away, within a second on every server and from tokens that are out too; what is "
    "new is in tokens got from now on. `tenant:` scopes are for services, and are what these were made with.",
    body=ReplaceGrantsRequest,
    examples={
        "one project": {"grants": ["agent:main:read", "agent:main:claim", "agent:*:publish"]},
        "none": {"grants": []},
    },
    response=AgentGrants,
    response_examples={"now": _GRANTS_EXAMPLE},
).route(admin, "/agents/<agent_id>/grants", changes=Affects.SCOPES)
def replace_agent_grants(session: Session, call: ApiRequest) -> ApiResponse:
    """Replace all of an agent's grants."""
    agent_id = call.path["agent_id"]
    grants = replace_grants(session, current_admin(call), agent_id, call.body.grants)
    return ApiResponse({"agent_id": agent_id, "grants": grants})
