"""Endpoints for an agent's key-value memory, and for the snapshot of it in the agent's state."""

from __future__ import annotations

from typing import Annotated, Any, ClassVar, Literal

from pydantic import Field, WithJsonSchema
from sqlalchemy.orm import Session

from blueprints.agents.blueprint import agents, resolve_projects
from blueprints.agents.read import QueryProjects
from blueprints.api_common import ApiRequest, ApiResponse, BodyLimit, Router, fields, schemas
from blueprints.api_common.auth import Access, own_agent
from blueprints.api_common.call import NO_STORE, REVALIDATE_HEADERS, GzippedResponse, accepts_gzip
from blueprints.api_common.parsing import RAW_FIELDS, read_precondition
from blueprints.api_common.responses import NextPageToken, ResponseModel, UtcTimestamp
from restante import errors
from restante.accounts.names import resolve_agent_id
from restante.coordination import memory
from restante.coordination.memory_changes import read_changes
from restante.coordination.state import read_state
from restante.ids import Prefix, decode_id
from restante.permissions.principal import Principal
from restante.permissions.scopes import ScopeAction, TenantScope

router = Router(agents, tag="Memory")


class WriterAccess(Access):
    """Access to memory writes. The required scope depends on whose memory the path names."""

    def authorize(self, principal: Principal, path: dict[str, str]) -> None:
        """Raise InsufficientScope if the caller has the required action in no project."""
        action = memory.write_action(principal, decode_id(Prefix.AGENT, path["agent_id"]))
        if not principal.has(TenantScope.MEMORY_WRITE) and not principal.allowed_projects(action):
            raise errors.InsufficientScope(f"agent:{path['project']}:{action}")


WRITE_ACCESS = WriterAccess(
    scopes=(ScopeAction.MEMORY, ScopeAction.PEER_MEMORY, TenantScope.MEMORY_WRITE)
)
_KEY_RULE = "/memory/<project>/<key:key>"

Value = Annotated[
    fields.RawValue,
    WithJsonSchema(
        {
            "description": f"Any JSON value, including null, of up to {memory.MAX_VALUE_BYTES // 1024} "
            "KiB. It is stored byte for byte.",
        }
    ),
]


class SetMemoryRequest(fields.RequestModel):
    """The key's new value."""

    raw_members: ClassVar[frozenset[str]] = RAW_FIELDS | {"value"}

    value: Value


class MergeMemoryRequest(fields.RequestModel):
    """A patch to merge into the key's value."""

    raw_members: ClassVar[frozenset[str]] = RAW_FIELDS | {"merge"}

    merge: Annotated[
        fields.RawObject,
        WithJsonSchema(
            {
                "type": "object",
                "description": "A JSON Merge Patch (RFC 7396). Each field replaces the stored "
                "field, and null removes it.",
            }
        ),
    ]


class NotifyQuery(fields.QueryModel):
    """Whether the agent gets an event for its own write. Writes by other callers always send one."""

    notify: Literal["true", "false"] = Field(
        default="false",
        description="Set to `true` to get a `memory_update` event for the agent's own write. "
        "Writes by other callers always send one.",
    )


class ChangesQuery(fields.QueryModel):
    """The query parameters that select a page of memory changes."""

    after_revision: Annotated[int | None, Field(ge=0, le=fields.MAX_INT64), fields.QUERY_INT] = (
        Field(
            default=None,
            description="The `memory_revision` of the previous page or of the agent's state. Omit it "
            "to start at the oldest retained change.",
        )
    )
    limit: fields.QueryLimit = Field(
        default=10, description="The maximum number of keys to return."
    )
    projects: QueryProjects = None


class MemoryEntry(ResponseModel):
    """A key and its value. For a deleted key, `value` is null and `deleted` is true."""

    project: str
    key: str
    value: Any
    version: int = Field(
        description="The memory revision of the key's last write. Versions are never reused "
        "within an agent's memory."
    )
    memory_revision: int = Field(description="The same number as `version`.")
    updated_at: UtcTimestamp
    deleted: bool


class MemoryWriteResponse(MemoryEntry):
    """The memory entry after the write."""

    value: Any = Field(
        default=None,
        description="The stored value. Included only if the caller is the agent itself and has "
        "the `read` scope for the project.",
    )


class MemoryChangeList(ResponseModel):
    """The keys that changed, each listed once, in the order of their last writes."""

    entries: list[MemoryEntry]
    memory_revision: int = Field(
        description="The `after_revision` for the next request. It can advance even if the page "
        "is empty."
    )
    has_more: bool


ENTRY_EXAMPLE: dict[str, Any] = {
    "project": "main",
    "key": "repositories/acme",
    "value": {"default_branch": "main", "builds": 12},
    "version": 17,
    "memory_revision": 17,
    "updated_at": schemas.CREATED_AT,
    "deleted": False,
}
TOMBSTONE_EXAMPLE: dict[str, Any] = {
    **ENTRY_EXAMPLE,
    "key": "repositories/gone",
    "value": None,
    "version": 18,
    "memory_revision": 18,
    "deleted": True,
}
_WRITE_DESCRIPTION = (
    "An agent needs the `memory` scope to write its own memory. Other callers need `peer_memory` "
    "or `tenant:memory:write`, and their writes send the agent a `memory_update` event."
)
_WRITE_PROBLEMS = (
    errors.VersionConflict,
    errors.RecipientRefused,
    errors.PayloadTooLarge,
    errors.LimitReached,
    errors.InboxFull,
)
writes = Router(
    agents, tag="Memory", access=WRITE_ACCESS, problems=_WRITE_PROBLEMS, conditional=True
)


def _apply_change(
    session: Session,
    call: ApiRequest,
    query: NotifyQuery,
    change: memory.Put | memory.Merge | memory.Delete,
) -> ApiResponse[MemoryWriteResponse]:
    """Apply a change to the key that the path names."""
    writer, key = call.principal, call.path["key"]
    agent_id = resolve_agent_id(session, writer.tenant_id, call.path["agent_id"])
    project = memory.require_writable_project(writer, agent_id, call.path["project"])
    memory.check_key(key, "key")
    expect = read_precondition(call.http_request)
    write = memory.KeyWrite(project=project, key=key, change=change, expect=expect)
    written = memory.write_one(session, writer, agent_id, write, notify=query.notify == "true")
    return _entry_response(written, NO_STORE, with_value=memory.may_read(writer, agent_id, project))


def _entry_response(
    entry: memory.StoredEntry, headers: dict[str, str], *, with_value: bool = True
) -> ApiResponse[Any]:
    content = entry.to_dict() if with_value else entry.to_summary_dict()
    return ApiResponse(content, 200, {"ETag": f'"{entry.version}"', **headers})


@writes.put(
    _KEY_RULE,
    summary="Set a memory key",
    description="Creates a key or replaces its value. An agent can store up to 10,000 keys per "
    "project.\n\n"
    f"{_WRITE_DESCRIPTION}",
    examples={"object": {"value": ENTRY_EXAMPLE["value"]}, "null": {"value": None}},
    response_examples={"written": ENTRY_EXAMPLE},
    body_limit=BodyLimit.PAYLOAD,
)
def set_memory_key(
    session: Session, call: ApiRequest, query: NotifyQuery, body: SetMemoryRequest
) -> ApiResponse[MemoryWriteResponse]:
    """Set a key's value."""
    return _apply_change(session, call, query, memory.Put(body.value.text))


@writes.patch(
    _KEY_RULE,
    summary="Merge into a memory key",
    description="Applies a JSON Merge Patch to a key's value. If the key is missing or its value "
    "is not an object, the patch is applied to an empty object. Numbers that the patch does not "
    "change keep their exact digits.\n\n"
    f"{_WRITE_DESCRIPTION}",
    examples={"set and remove fields": {"merge": {"builds": 12, "failing": None}}},
    response_examples={"written": ENTRY_EXAMPLE},
    body_limit=BodyLimit.PAYLOAD,
)
def merge_memory_key(
    session: Session, call: ApiRequest, query: NotifyQuery, body: MergeMemoryRequest
) -> ApiResponse[MemoryWriteResponse]:
    """Apply a JSON Merge Patch (RFC 7396) to a key's value."""
    return _apply_change(session, call, query, memory.Merge(body.merge.text))


@writes.delete(
    _KEY_RULE,
    summary="Delete a memory key",
    description="Deletes a key. The deletion appears in the list of memory changes for the event "
    "retention period.\n\n"
    f"{_WRITE_DESCRIPTION}",
    response_examples={"deleted": TOMBSTONE_EXAMPLE},
)
def delete_memory_key(
    session: Session, call: ApiRequest, query: NotifyQuery
) -> ApiResponse[MemoryWriteResponse]:
    """Delete a key, leaving a tombstone."""
    return _apply_change(session, call, query, memory.Delete())


@router.get(
    _KEY_RULE,
    access=own_agent(ScopeAction.READ),
    summary="Get a memory key",
    description="Returns a key's value exactly as it was stored. The `ETag` header contains the "
    "key's version.",
    response_examples={"basic": ENTRY_EXAMPLE},
    supports_etag=True,
)
def get_memory_key(
    session: Session, call: ApiRequest, project: str, key: str
) -> ApiResponse[MemoryEntry]:
    """Return one key, or 304 if its version matches `If-None-Match`."""
    entry = memory.read_entry(session, call.principal, project, key)
    response = _entry_response(entry, REVALIDATE_HEADERS)
    if_none_match = call.http_request.environ.get("HTTP_IF_NONE_MATCH", "")
    if response.headers["ETag"] in if_none_match or if_none_match.strip() == "*":
        return ApiResponse(b"", 304, response.headers)
    return response


@router.get(
    "/memory",
    access=own_agent(ScopeAction.READ),
    summary="List memory changes",
    description="Returns the keys that changed after a revision, including deleted keys. If the "
    "revision is too old, the server returns 410. In that case, reload the agent's state.",
    response_examples={
        "basic": {
            "entries": [ENTRY_EXAMPLE, TOMBSTONE_EXAMPLE],
            "memory_revision": 18,
            "has_more": False,
        }
    },
    problems=(errors.CursorGone,),
)
def list_memory_changes(
    session: Session, call: ApiRequest, query: ChangesQuery
) -> ApiResponse[MemoryChangeList]:
    """Return a page of the keys that changed after a revision."""
    projects = resolve_projects(call.principal, ScopeAction.READ, query.projects)
    changes = read_changes(
        session, call.principal, projects, after_revision=query.after_revision, limit=query.limit
    )
    return ApiResponse(
        {
            "entries": [entry.to_dict() for entry in changes.entries],
            "memory_revision": changes.revision,
            "has_more": changes.has_more,
        }
    )


class StateQuery(fields.QueryModel):
    """The query parameters that select a page of the state."""

    limit: fields.QueryLimit = Field(
        default=1000,
        description="The maximum number of keys to return. The server returns fewer if their "
        "values exceed 4 MiB.",
    )
    page_token: fields.PageToken | None = None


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
    tag="Inbox",
    delivery=True,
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
