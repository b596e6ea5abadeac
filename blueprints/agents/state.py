"""The endpoint for an agent's state: the snapshot that it loads at first start and after a 410."""

from __future__ import annotations

from typing import Annotated, Any

from pydantic import BeforeValidator, Field

from blueprints.agents.blueprint import agents
from blueprints.agents.memory import ENTRY_EXAMPLE, MemoryEntry
from blueprints.api import schemas
from blueprints.api.auth import own_agent
from blueprints.api.call import ApiRequest, ApiResponse, GzippedResponse, accepts_gzip
from blueprints.api.endpoint import Endpoint
from blueprints.api.fields import PageToken, QueryModel, ResponseModel, parse_query_int
from restante.coordination.state import read_state
from restante.errors import PageTokenInvalid
from restante.permissions.scopes import ScopeAction
from restante.storage.transaction import Session


class StateQuery(QueryModel):
    """The query parameters that select a page of the state."""

    limit: Annotated[
        int,
        Field(
            ge=1,
            le=1000,
            description="The maximum number of keys to return. A page also ends at 4 MiB of values.",
        ),
        BeforeValidator(parse_query_int),
    ] = 1000
    page_token: PageToken | None = None


class AgentState(ResponseModel):
    """The agent's position in its inbox, as of the first page, and one page of its memory."""

    cursor: int = Field(description="Read on after it; what is unsettled up to it is got by claim.")
    epoch: str
    memory_revision: int = Field(
        description="After the last page read the memory's changes after this revision."
    )
    claimable: int
    assignments: list[dict[str, Any]] | None = Field(
        default=None, description="The open ones; on page 1 alone."
    )
    memory: list[MemoryEntry] = Field(
        description="Keep, per key, the higher version; a key that no page has and that changed at or "
        "below memory_revision is gone."
    )
    next_page_token: str | None


_POSITION_EXAMPLE = {"cursor": 1045, "epoch": schemas.EPOCH, "memory_revision": 18, "claimable": 3}


@Endpoint(
    method="GET",
    access=own_agent(ScopeAction.READ),
    tag="Inbox",
    summary="Read the agent's state",
    description="Where to begin at first start, and to go on from after a 410: keep the cursor and the "
    "epoch, take the memory of all pages, read its changes after `memory_revision`, then claim. Nothing is "
    "held for it between pages. Compressed for those who take gzip.",
    query=StateQuery,
    response=AgentState,
    response_examples={
        "the only page": {
            **_POSITION_EXAMPLE,
            "assignments": [],
            "memory": [ENTRY_EXAMPLE],
            "next_page_token": None,
        },
        "a later page": {
            **_POSITION_EXAMPLE,
            "memory": [ENTRY_EXAMPLE],
            "next_page_token": "q83vEjRWeJCrze8SNFZ4kA",
        },
    },
    problems=(PageTokenInvalid,),
).route(agents, "/state")
def get_agent_state(session: Session, call: ApiRequest) -> ApiResponse:
    """Return a page of the caller's state, compressed if the client accepts gzip."""
    query: StateQuery = call.query
    state = read_state(session, call.principal, limit=query.limit, token=query.page_token)
    content: dict[str, Any] = {
        "cursor": state.cursor,
        "epoch": state.epoch,
        "memory_revision": state.memory_revision,
        "claimable": state.claimable,
        "memory": [entry.to_dict() for entry in state.memory],
        "next_page_token": state.next_page_token,
    }
    if state.assignments is not None:
        content["assignments"] = state.assignments
    return GzippedResponse(content, use_gzip=accepts_gzip(call.http_request))
