"""The endpoint for an agent's state: the snapshot that it loads at first start and after a 410."""

from __future__ import annotations

from typing import Any

from pydantic import Field
from sqlalchemy.orm import Session

from blueprints.agents.blueprint import agents
from blueprints.agents.memory import ENTRY_EXAMPLE, MemoryEntry
from blueprints.api_common import ApiRequest, ApiResponse, Router, schemas
from blueprints.api_common.auth import own_agent
from blueprints.api_common.call import GzippedResponse, accepts_gzip
from blueprints.api_common.fields import PageToken, QueryLimit, QueryModel
from blueprints.api_common.responses import NextPageToken, ResponseModel
from restante.coordination.state import read_state
from restante.permissions.scopes import ScopeAction

router = Router(agents, tag="Inbox")


class StateQuery(QueryModel):
    """The query parameters that select a page of the state."""

    limit: QueryLimit = Field(
        default=1000,
        description="The maximum number of keys to return. The server returns fewer if their "
        "values exceed 4 MiB.",
    )
    page_token: PageToken | None = None


class AgentState(ResponseModel):
    """The agent's position in its inbox, as of the first page, and one page of its memory."""

    cursor: int = Field(
        description="The cursor to continue reading from. Claim events to get unfinished work "
        "from before the cursor."
    )
    epoch: str = Field(description="Identifies the inbox's history. Save it with the cursor.")
    memory_revision: int = Field(
        description="The memory revision when the first page was read. After the last page, list "
        "the memory changes since this revision."
    )
    claimable: int = Field(description="The number of events that can be claimed now.")
    assignments: list[dict[str, Any]] | None = Field(
        default=None, description="The agent's open assignments. Only the first page includes them."
    )
    memory: list[MemoryEntry] = Field(
        description="A page of memory entries. If you have a local copy, keep the higher version "
        "of each key. Delete a local key if no page contains it and its version is at most "
        "`memory_revision`."
    )
    next_page_token: NextPageToken


_POSITION_EXAMPLE = {"cursor": 1045, "epoch": schemas.EPOCH, "memory_revision": 18, "claimable": 3}


@router.get(
    "/state",
    access=own_agent(ScopeAction.READ),
    summary="Get the agent's state",
    description="Returns the agent's cursor, epoch and memory. Call it when the agent first "
    "starts, and after a 410 response.\n\n"
    "1. Save `cursor` and `epoch`.\n"
    "2. Load `memory` from every page.\n"
    "3. List the memory changes after `memory_revision`, because memory can change between "
    "pages.\n"
    "4. Start claiming events.\n\n"
    "The response is compressed if the client accepts gzip.",
    response_examples={
        "single page": {
            **_POSITION_EXAMPLE,
            "assignments": [],
            "memory": [ENTRY_EXAMPLE],
            "next_page_token": None,
        },
        "page with more to follow": {
            **_POSITION_EXAMPLE,
            "memory": [ENTRY_EXAMPLE],
            "next_page_token": "q83vEjRWeJCrze8SNFZ4kA",
        },
    },
)
def get_agent_state(
    session: Session, call: ApiRequest, query: StateQuery
) -> ApiResponse[AgentState]:
    """Return a page of the caller's state, compressed if the client accepts gzip."""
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
