"""Endpoints to manage a tenant's agents: their settings, status and grants.

Agents and services are both clients. `blueprints.admin.services` reuses the helpers defined here.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Annotated, Any, Literal

from pydantic import BeforeValidator, Field

from blueprints.admin.blueprint import admin, any_permission, current_admin
from blueprints.api import schemas
from blueprints.api.call import Affects, ApiRequest, ApiResponse
from blueprints.api.endpoint import Endpoint, reject_idempotency_key
from blueprints.api.fields import (
    EmptyRequest,
    ListQuery,
    NextPageToken,
    RequestModel,
    ResponseModel,
    coerce_whole_float,
)
from blueprints.api.schemas import TimestampText
from restante.accounts.agents import (
    DESCRIPTION_PATTERN,
    MAX_CAPABILITIES,
    MAX_CLAIMS_PER_HOUR,
    MAX_DESCRIPTION_LENGTH,
    MAX_IN_FLIGHT,
    add_agent,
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
from restante.accounts.operators import MAX_EMAIL_LENGTH
from restante.accounts.tenants import MAX_PENDING
from restante.errors import PageTokenInvalid
from restante.permissions.principal import PrincipalKind
from restante.permissions.roles import Permission
from restante.questions.answerers import MAX_ANSWERERS, change_agent_and_answerers, list_answerers
from restante.storage.clock import format_timestamp
from restante.storage.transaction import Session

TAG = "Agents"
SECRET_EXAMPLE = "rst_h3Zk8Wm1Qx5vT9bN2cR7yLp4Ds6Ff0Gj-aEiOuKqVMs"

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


class Agent(ResponseModel):
    """An agent of the tenant."""

    agent_id: str
    name: str
    description: str | None = Field(description="What the agent does. The directory shows it.")
    status: Status
    paused: bool = Field(
        description="Whether the agent is paused. A paused agent cannot claim events."
    )
    capabilities: list[str] = Field(description="Labels that are used to route assignments.")
    a2a: bool = Field(description="Whether A2A clients can call the agent at `/a2a/{agent_id}`.")
    answered_by: list[str] = Field(
        description="The email addresses of the operators who answer this inbox in the console, "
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
    created_at: TimestampText
    last_seen_at: TimestampText | None = Field(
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
    "created_at": schemas.CREATED_AT,
    "last_seen_at": schemas.LATER,
}


AGENT_DETAIL_EXAMPLE: dict[str, Any] = {
    **AGENT_EXAMPLE,
    "grants": ["agent:main:claim", "agent:main:read"],
}


def serialize_agent(session: Session, agent: Client) -> dict[str, Any]:
    """Serialize an agent without its grants."""
    return {
        "agent_id": agent.public_id,
        "name": agent.name,
        "description": agent.description,
        "status": agent.status,
        "paused": agent.paused,
        "capabilities": agent.capabilities,
        "a2a": agent.a2a,
        "answered_by": list_answerers(session, agent),
        "max_in_flight": agent.max_in_flight,
        "max_pending": agent.max_pending,
        "max_claims_per_hour": agent.max_claims_per_hour,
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
    rows = list(map(serialize, page.items))
    return ApiResponse({f"{kind}s": rows, "next_page_token": page.next_token})


def build_state_endpoint(
    summary: str,
    description: str,
    *,
    tag: str,
    response_model: type[ResponseModel],
    example: dict[str, Any],
) -> Endpoint:
    """Build the endpoint for an action that changes the state of an agent or a service."""
    return Endpoint(
        method="POST",
        access=any_permission(Permission.AGENTS_WRITE),
        tag=tag,
        summary=summary,
        description=f"{description}\n\n"
        "The change takes effect within one second. You can safely retry this request.",
        body=EmptyRequest,
        body_optional=True,
        examples={"basic": {}},
        response=response_model,
        response_examples={"updated": example},
    )


def serialize_agent_detail(session: Session, agent: Client) -> dict[str, Any]:
    """Serialize an agent with its grants."""
    return {
        **serialize_agent(session, agent),
        "grants": sorted(map(str, get_grants(session, agent.id))),
    }


Capabilities = Annotated[
    list[Annotated[str, Field(max_length=128)]], Field(max_length=MAX_CAPABILITIES)
]
Emails = Annotated[
    list[Annotated[str, Field(max_length=MAX_EMAIL_LENGTH)]], Field(max_length=MAX_ANSWERERS)
]
Description = Annotated[str, Field(max_length=MAX_DESCRIPTION_LENGTH, pattern=DESCRIPTION_PATTERN)]


class CreateAgentRequest(RequestModel):
    """The name, description, capabilities and grants of a new agent."""

    name: Name = Field(
        description="A name that is unique among the tenant's agents, including removed ones. "
        "It cannot be changed, and must not be `me` or look like an ID."
    )
    description: Description | None = Field(
        default=None, description="What the agent does. The directory shows it to producers."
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
        description="What the agent does. The directory shows it to producers. Null removes it.",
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
        description="The email addresses of the tenant's operators who answer this inbox in the "
        "console. They see its payloads without redaction. While the list is not empty, tokens "
        "and webhooks cannot claim, settle or commit in the inbox. The list replaces the current "
        "one. Case and duplicates are ignored.",
    )
    max_in_flight: (
        Annotated[int, Field(ge=1, le=MAX_IN_FLIGHT), BeforeValidator(coerce_whole_float)] | None
    ) = Field(
        default=None,
        description="The maximum number of events that the agent can hold at once. Null restores "
        "the server's default.",
    )
    max_pending: (
        Annotated[int, Field(ge=1, le=MAX_PENDING), BeforeValidator(coerce_whole_float)] | None
    ) = Field(
        default=None,
        description="The maximum number of pending events in each project of the inbox. At the "
        "limit, publishing returns 429. Scheduled events have a separate limit of the same size. "
        "Null restores the server's default.",
    )
    max_claims_per_hour: (
        Annotated[int, Field(ge=1, le=MAX_CLAIMS_PER_HOUR), BeforeValidator(coerce_whole_float)]
        | None
    ) = Field(
        default=None,
        description="The number of events that the agent can claim in an hour, including retries "
        "and webhook deliveries. The hour starts with the first claim. Beyond the limit, claims "
        "return no events, with the reason `throttled`. Null removes the limit.",
    )


class CreateAgentResponse(ResponseModel):
    """The new agent and its client secret, which is returned only once."""

    agent_id: str
    client_id: str
    client_secret: str


class AgentList(ResponseModel):
    """A page of agents, sorted by name."""

    agents: list[Agent]
    next_page_token: NextPageToken


@Endpoint(
    method="POST",
    access=any_permission(Permission.AGENTS_WRITE),
    tag=TAG,
    summary="Create an agent",
    description="Creates an agent with an empty inbox and returns its client secret. To set "
    "`grants`, you also need the `tenant:grants:write` scope. A name that is already taken "
    "returns 422.\n\n"
    "This endpoint does not accept an `Idempotency-Key`, because the response contains a secret. "
    "If you lose the response, find the agent by name and create a new credential for it.",
    body=CreateAgentRequest,
    examples={
        "basic": {"name": "builder"},
        "all fields": {
            "name": "builder",
            "description": "Builds and tests a branch.",
            "capabilities": ["build", "test:linux"],
            "grants": ["agent:main:read", "agent:main:claim"],
        },
    },
    response=CreateAgentResponse,
    response_examples={
        "created": {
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
        description=body.description,
    )
    return new_client_response(PrincipalKind.AGENT, agent)


@Endpoint(
    method="GET",
    access=any_permission(Permission.AGENTS_READ),
    tag=TAG,
    summary="List agents",
    description="Returns the tenant's agents, sorted by name.",
    query=ClientsQuery,
    response=AgentList,
    response_examples={"basic": {"agents": [AGENT_EXAMPLE], "next_page_token": None}},
    problems=(PageTokenInvalid,),
).route(admin, "/agents")
def list_agents(session: Session, call: ApiRequest) -> ApiResponse:
    """Return a page of the tenant's agents."""
    return client_list_response(
        session, call, PrincipalKind.AGENT, partial(serialize_agent, session)
    )


@Endpoint(
    method="GET",
    access=any_permission(Permission.AGENTS_READ),
    tag=TAG,
    summary="Get an agent",
    description="Returns an agent with its status, limits and grants.",
    response=AgentDetail,
    response_examples={"basic": AGENT_DETAIL_EXAMPLE},
).route(admin, "/agents/<agent_id>")
def get_agent(session: Session, call: ApiRequest) -> ApiResponse:
    """Return one agent with its grants."""
    agent = read_client(session, current_admin(call), PrincipalKind.AGENT, call.path["agent_id"])
    return ApiResponse(serialize_agent_detail(session, agent))


@Endpoint(
    method="PATCH",
    access=any_permission(Permission.AGENTS_WRITE),
    tag=TAG,
    summary="Update an agent",
    description="Updates an agent's description, capabilities, A2A endpoint and limits, and the "
    "people who answer its inbox. Changes take effect within one second.",
    body=UpdateAgentRequest,
    examples={
        "capabilities": {"capabilities": ["build", "test:linux"]},
        "limits": {"max_in_flight": 5, "max_pending": 5000},
        "throttle": {"max_claims_per_hour": 100},
        "A2A": {"a2a": True},
        "answered by the agent itself": {"answered_by": []},
        "restore the default": {"max_pending": None},
    },
    response=AgentDetail,
    response_examples={"updated": AGENT_DETAIL_EXAMPLE},
).route(admin, "/agents/<agent_id>", changes=Affects.AGENTS)
def update_agent(session: Session, call: ApiRequest) -> ApiResponse:
    """Update an agent's settings."""
    body: UpdateAgentRequest = call.body
    changes = {
        name: value
        for name in body.model_fields_set
        # A null limit restores the default, but a null list or `a2a` counts as omitted.
        if (value := getattr(body, name)) is not None
        or name not in ("capabilities", "a2a", "answered_by")
    }
    agent = change_agent_and_answerers(session, current_admin(call), call.path["agent_id"], changes)
    return ApiResponse(serialize_agent_detail(session, agent))


def _agent_state_endpoint(summary: str, description: str, **state: Any) -> Endpoint:
    example = {**AGENT_DETAIL_EXAMPLE, **state}
    return build_state_endpoint(
        summary, description, tag=TAG, response_model=AgentDetail, example=example
    )


@_agent_state_endpoint(
    "Disable an agent",
    "Blocks the agent's access. Its tokens stop working, it cannot get new ones, and its streams "
    "close by the next heartbeat. Its inbox keeps its events and accepts new ones. Claimed "
    "events return to the inbox when their leases expire.",
    status="disabled",
).route(admin, "/agents/<agent_id>/disable", changes=Affects.AGENTS)
def disable_agent(session: Session, call: ApiRequest) -> ApiResponse:
    """Block an agent's access until it is enabled again."""
    return _change_status(session, call, ClientStatus.DISABLED)


@_agent_state_endpoint(
    "Enable an agent",
    "Restores a disabled agent's access, with its existing credentials and grants.",
).route(admin, "/agents/<agent_id>/enable", changes=Affects.AGENTS)
def enable_agent(session: Session, call: ApiRequest) -> ApiResponse:
    """Restore a disabled agent's access."""
    return _change_status(session, call, ClientStatus.ACTIVE)


@_agent_state_endpoint(
    "Remove an agent",
    "Permanently removes an agent and revokes its credentials and grants. Publishing to it then "
    "fails with `recipient-refused`. A job cancels its scheduled, pending and claimed events with "
    "the reason `recipient_removed`, and its assignments move to their next candidates. "
    "Quarantined events stay. The agent's name cannot be reused.",
    status="removed",
    grants=[],
).route(admin, "/agents/<agent_id>/remove", changes=Affects.AGENTS)
def remove_agent(session: Session, call: ApiRequest) -> ApiResponse:
    """Remove an agent permanently."""
    return _change_status(session, call, ClientStatus.REMOVED)


@_agent_state_endpoint(
    "Pause an agent",
    "Stops an agent from claiming events. Its claims return no events, with the reason `paused`. "
    "The agent can still read its inbox and settle the events that it holds, and its inbox "
    "accepts new events.",
    paused=True,
).route(admin, "/agents/<agent_id>/pause", changes=Affects.AGENTS)
def pause_agent(session: Session, call: ApiRequest) -> ApiResponse:
    """Stop an agent from claiming events until it is resumed."""
    return _set_paused(session, call, paused=True)


@_agent_state_endpoint(
    "Resume an agent",
    "Lets a paused agent claim events again, and notifies it if events are waiting.",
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

    grants: Grants = Field(
        description="Scopes in the form `agent:<project>:<action>`. Use `*` for all projects. "
        "The actions are `read`, `claim`, `publish`, `memory`, `callback` and `peer_memory`."
    )


class AgentGrants(ResponseModel):
    """The agent's grants, sorted and without duplicates."""

    agent_id: str
    grants: list[str]


@Endpoint(
    method="GET",
    access=any_permission(Permission.GRANTS_READ, Permission.AGENTS_READ),
    tag=TAG,
    summary="Get an agent's grants",
    description="Returns the scopes that the agent may request.",
    response=AgentGrants,
    response_examples={"basic": _GRANTS_EXAMPLE},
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
    description="Replaces all of an agent's grants. Removed grants stop working within one "
    "second, even in existing tokens. The agent needs a new token to use added grants. Agents "
    "cannot have `tenant:` scopes.",
    body=ReplaceGrantsRequest,
    examples={
        "one project": {"grants": ["agent:main:read", "agent:main:claim", "agent:*:publish"]},
        "no grants": {"grants": []},
    },
    response=AgentGrants,
    response_examples={"replaced": _GRANTS_EXAMPLE},
).route(admin, "/agents/<agent_id>/grants", changes=Affects.SCOPES)
def replace_agent_grants(session: Session, call: ApiRequest) -> ApiResponse:
    """Replace all of an agent's grants."""
    agent_id = call.path["agent_id"]
    grants = replace_grants(session, current_admin(call), agent_id, call.body.grants)
    return ApiResponse({"agent_id": agent_id, "grants": grants})
