"""The agents of the tenant."""

from __future__ import annotations

from collections.abc import Callable
from typing import Annotated, Any, Literal

from pydantic import BeforeValidator, Field

from blueprints.admin.blueprint import admin, administrator, having
from blueprints.api import schemas
from blueprints.api.call import Affects, Call, Reply
from blueprints.api.endpoint import Endpoint, refuse_key
from blueprints.api.fields import Answer, Body, ListQuery, NoBody, integral
from blueprints.api.schemas import WireInstant
from restante.accounts.agents import (
    MOST_CAPABILITIES,
    MOST_IN_FLIGHT,
    add_agent,
    change_agent,
    pause_agent,
)
from restante.accounts.clients import (
    Machine,
    MachineStatus,
    list_machines,
    read_machine,
    set_status,
)
from restante.accounts.enrollment import Enrolled
from restante.accounts.grants import MOST_GRANTS, grants_of, read_grants, replace_grants
from restante.accounts.names import NAME_LENGTH
from restante.accounts.tenants import MOST_PENDING
from restante.errors import PageTokenInvalid
from restante.inbox.envelope import instant
from restante.permissions.principal import PrincipalKind
from restante.permissions.roles import Right
from restante.storage.transaction import Session

# MERGED blueprints/admin/machines
# What agents and services have in common here, and agents as administrators are shown them.

TAG = "Administration"
SECRET = "rst_h3Zk8Wm1Qx5vT9bN2cR7yLp4Ds6Ff0Gj-aEiOuKqVMs"

Status = Literal["active", "disabled", "removed"]
Name = Annotated[str, Field(min_length=1, max_length=NAME_LENGTH)]
Grants = Annotated[list[Annotated[str, Field(max_length=96)]], Field(max_length=MOST_GRANTS)]


class MachinesQuery(ListQuery):
    """Which of them."""

    status: Status | None = Field(default=None, description="Left out: all that are not removed.")
    name: Annotated[str, Field(max_length=NAME_LENGTH)] | None = Field(
        default=None, description="The one of exactly this name."
    )


class Agent(Answer):
    """An agent of the tenant."""

    agent_id: str
    name: str
    status: Status
    paused: bool = Field(description="Its claims answer nothing; its mail is kept.")
    capabilities: list[str]
    max_in_flight: int | None = Field(description="null: the server's.")
    max_pending: int | None = Field(description="null: the server's.")
    created_at: WireInstant
    last_seen_at: WireInstant | None


class AgentDetail(Agent):
    """An agent of the tenant, with what it may do."""

    grants: list[str] = Field(description="`agent:<project or *>:<verb>`, sorted.")


AGENT: dict[str, Any] = {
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


AGENT_DETAIL: dict[str, Any] = {**AGENT, "grants": ["agent:main:claim", "agent:main:read"]}


def shown_agent(agent: Machine) -> dict[str, Any]:
    """As it is answered."""
    return {
        "agent_id": agent.public_id,
        "name": agent.name,
        "status": agent.status,
        "paused": agent.paused,
        "capabilities": agent.capabilities,
        "max_in_flight": agent.max_in_flight,
        "max_pending": agent.max_pending,
        "created_at": instant(agent.created_at),
        "last_seen_at": instant(agent.last_seen_at),
    }


def made_of(kind: PrincipalKind, made: Enrolled) -> Reply:
    """A new one with its secret, this once."""
    told = {f"{kind}_id": made.public_id, "client_id": made.public_id}
    return Reply({**told, "client_secret": made.client_secret}, 201)


def listed(
    session: Session, call: Call, kind: PrincipalKind, shown: Callable[[Machine], dict[str, Any]]
) -> Reply:
    """The page that a MachinesQuery asks for."""
    asked: MachinesQuery = call.query
    page = list_machines(
        session,
        administrator(call),
        kind,
        limit=asked.limit,
        token=asked.page_token,
        status=None if asked.status is None else MachineStatus(asked.status),
        name=asked.name,
    )
    rows = list(map(shown, page.machines))
    return Reply({f"{kind}s": rows, "next_page_token": page.next_page_token})


def state_endpoint(
    summary: str, description: str, *, answer: type[Answer], example: dict[str, Any]
) -> Endpoint:
    """One that puts an agent or a service into a state."""
    return Endpoint(
        method="POST",
        access=having(Right.AGENTS_WRITE),
        tag=TAG,
        summary=summary,
        description=f"{description} Every server goes by it within a second. Repeating it changes nothing.",
        body=NoBody,
        body_optional=True,
        examples={"plain": {}},
        answer=answer,
        answer_examples={"done": example},
    )


def detailed_agent(session: Session, agent: Machine) -> dict[str, Any]:
    """With its grants."""
    return {**shown_agent(agent), "grants": sorted(map(str, grants_of(session, agent.id)))}


# MERGED blueprints/admin/agents

Capabilities = Annotated[
    list[Annotated[str, Field(max_length=128)]], Field(max_length=MOST_CAPABILITIES)
]


class AgentBody(Body):
    """What it is called, what it can do, and what it may."""

    name: Name
    capabilities: Capabilities | None = None
    grants: Grants | None = None


class AgentChange(Body):
    """Those named are set, the others stay. A limit that is null is the server's."""

    capabilities: Capabilities | None = None
    max_in_flight: (
        Annotated[int, Field(ge=1, le=MOST_IN_FLIGHT), BeforeValidator(integral)] | None
    ) = None
    max_pending: Annotated[int, Field(ge=1, le=MOST_PENDING), BeforeValidator(integral)] | None = (
        None
    )


class NewAgent(Answer):
    """The agent, and its secret, this once."""

    agent_id: str
    client_id: str
    client_secret: str


class Agents(Answer):
    """A page of agents, by name."""

    agents: list[Agent]
    next_page_token: str | None


@Endpoint(
    method="POST",
    access=having(Right.AGENTS_WRITE),
    tag=TAG,
    summary="Create an agent",
    description="With an empty inbox. Grants (`agent:<project or *>:<verb>`) take `tenant:grants:write` "
    "besides. No Idempotency-Key: the answer is a secret that is not kept. A name that an agent of the "
    "tenant has or had is 422: read `/agents?name=` to see whether a call whose answer was lost has made it, "
    "and make it another secret.",
    body=AgentBody,
    examples={
        "plain": {"name": "builder"},
        "all": {
            "name": "builder",
            "capabilities": ["build", "test:linux"],
            "grants": ["agent:main:read", "agent:main:claim"],
        },
    },
    answer=NewAgent,
    answer_examples={
        "made": {
            "agent_id": schemas.AGENT_ID,
            "client_id": schemas.AGENT_ID,
            "client_secret": SECRET,
        }
    },
    status=201,
).route(admin, "/agents", changes=Affects.AGENTS)
def create_one_agent(session: Session, call: Call) -> Reply:
    """A new one."""
    refuse_key(call)
    body: AgentBody = call.body
    made = add_agent(
        session,
        administrator(call),
        name=body.name,
        grants=body.grants or (),
        capabilities=body.capabilities or (),
    )
    return made_of(PrincipalKind.AGENT, made)


@Endpoint(
    method="GET",
    access=having(Right.AGENTS_READ),
    tag=TAG,
    summary="List agents",
    description="The agents of the tenant, by name.",
    query=MachinesQuery,
    answer=Agents,
    answer_examples={"one": {"agents": [AGENT], "next_page_token": None}},
    problems=(PageTokenInvalid,),
).route(admin, "/agents")
def list_agents(session: Session, call: Call) -> Reply:
    """A page of them."""
    return listed(session, call, PrincipalKind.AGENT, shown_agent)


@Endpoint(
    method="GET",
    access=having(Right.AGENTS_READ),
    tag=TAG,
    summary="Read an agent",
    description="What it is, what it may do, its limits, and when it was last seen (give or take ten "
    "seconds).",
    answer=AgentDetail,
    answer_examples={"one": AGENT_DETAIL},
).route(admin, "/agents/<agent_id>")
def read_agent(session: Session, call: Call) -> Reply:
    """One."""
    found = read_machine(session, administrator(call), PrincipalKind.AGENT, call.path["agent_id"])
    return Reply(detailed_agent(session, found))


@Endpoint(
    method="PATCH",
    access=having(Right.AGENTS_WRITE),
    tag=TAG,
    summary="Change an agent",
    description="`capabilities` are what assignments choose by. It claims no more while it holds "
    "`max_in_flight` events, and publishing to it is 429 while `max_pending` of its events are pending. "
    "Scheduled events have a separate limit of the same size. Every server goes by it within a second.",
    body=AgentChange,
    examples={
        "capabilities": {"capabilities": ["build", "test:linux"]},
        "limits": {"max_in_flight": 5, "max_pending": 5000},
        "the server's limit": {"max_pending": None},
    },
    answer=AgentDetail,
    answer_examples={"changed": AGENT_DETAIL},
).route(admin, "/agents/<agent_id>", changes=Affects.AGENTS)
def change_one_agent(session: Session, call: Call) -> Reply:
    """Set it."""
    body: AgentChange = call.body
    changes = {
        name: value
        for name in body.model_fields_set
        # only a limit can be nothing; capabilities that are null are left out
        if (value := getattr(body, name)) is not None or name != "capabilities"
    }
    changed = change_agent(session, administrator(call), call.path["agent_id"], changes)
    return Reply(detailed_agent(session, changed))


# MERGED blueprints/admin/agent_states
# Whether an agent may come in, and whether it is given work.


def _endpoint(summary: str, description: str, **state: Any) -> Endpoint:
    example = {**AGENT_DETAIL, **state}
    return state_endpoint(summary, description, answer=AgentDetail, example=example)


@_endpoint(
    "Disable an agent",
    "Its tokens stop, it gets no new ones, and its streams end by their next heartbeat. Its mail is kept, "
    "and more can be published to it; what it holds comes back when the leases end.",
    status="disabled",
).route(admin, "/agents/<agent_id>/disable", changes=Affects.AGENTS)
def disable_agent(session: Session, call: Call) -> Reply:
    """Until it is enabled."""
    return _set(session, call, MachineStatus.DISABLED)


@_endpoint(
    "Enable an agent", "It gets tokens again, with the credentials and grants it had."
).route(admin, "/agents/<agent_id>/enable", changes=Affects.AGENTS)
def enable_agent(session: Session, call: Call) -> Reply:
    """Again."""
    return _set(session, call, MachineStatus.ACTIVE)


@_endpoint(
    "Remove an agent",
    "For good: its credentials and grants end, and publishing to it is `recipient-refused`. Its events "
    "remain until retention takes them, and its name stays taken, since events name it.",
    status="removed",
    grants=[],
).route(admin, "/agents/<agent_id>/remove", changes=Affects.AGENTS)
def remove_agent(session: Session, call: Call) -> Reply:
    """For good."""
    return _set(session, call, MachineStatus.REMOVED)


@_endpoint(
    "Pause an agent",
    'Its claims answer no events and `"reason": "paused"`. It reads, and settles what it holds; its mail is '
    "kept, and more can be published to it.",
    paused=True,
).route(admin, "/agents/<agent_id>/pause", changes=Affects.AGENTS)
def pause_one_agent(session: Session, call: Call) -> Reply:
    """Until it goes on."""
    return _pause(session, call, paused=True)


@_endpoint(
    "Have an agent go on", "It is given work again; its bell rings where something waits."
).route(admin, "/agents/<agent_id>/resume", changes=Affects.AGENTS)
def resume_agent(session: Session, call: Call) -> Reply:
    """Again."""
    return _pause(session, call, paused=False)


def _set(session: Session, call: Call, status: MachineStatus) -> Reply:
    changed = set_status(
        session, administrator(call), PrincipalKind.AGENT, call.path["agent_id"], status
    )
    return Reply(detailed_agent(session, changed))


def _pause(session: Session, call: Call, *, paused: bool) -> Reply:
    changed = pause_agent(session, administrator(call), call.path["agent_id"], paused=paused)
    return Reply(detailed_agent(session, changed))


# MERGED blueprints/admin/grants
# What an agent may do.

_HELD: dict[str, Any] = {
    "agent_id": schemas.AGENT_ID,
    "grants": ["agent:*:publish", "agent:main:claim", "agent:main:read"],
}


class GrantsBody(Body):
    """All that it may do from now on."""

    grants: Grants


class HeldGrants(Answer):
    """All that it may do, sorted, each once."""

    agent_id: str
    grants: list[str]


@Endpoint(
    method="GET",
    access=having(Right.GRANTS_READ, Right.AGENTS_READ),
    tag=TAG,
    summary="Read an agent's grants",
    description="What it may do now.",
    answer=HeldGrants,
    answer_examples={"some": _HELD},
).route(admin, "/agents/<agent_id>/grants")
def read_agent_grants(session: Session, call: Call) -> Reply:
    """What it may do."""
    agent_id = call.path["agent_id"]
    held = read_grants(session, administrator(call), agent_id)
    return Reply({"agent_id": agent_id, "grants": held})


@Endpoint(
    method="PUT",
    access=having(Right.GRANTS_WRITE),
    tag=TAG,
    summary="Replace an agent's grants",
    description="`agent:<project or *>:<verb>`, verbs `read`, `claim`, `publish`, `memory`, `callback`, "
    "`peer_memory`. What "
    "is not named is taken away, within a second on every server and from tokens that are out too; what is "
    "new is in tokens got from now on. `tenant:` scopes are for services, and are what these were made with.",
    body=GrantsBody,
    examples={
        "one project": {"grants": ["agent:main:read", "agent:main:claim", "agent:*:publish"]},
        "none": {"grants": []},
    },
    answer=HeldGrants,
    answer_examples={"now": _HELD},
).route(admin, "/agents/<agent_id>/grants", changes=Affects.SCOPES)
def replace_agent_grants(session: Session, call: Call) -> Reply:
    """Say them anew."""
    agent_id = call.path["agent_id"]
    held = replace_grants(session, administrator(call), agent_id, call.body.grants)
    return Reply({"agent_id": agent_id, "grants": held})
