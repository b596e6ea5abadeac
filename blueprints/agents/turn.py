"""The turn endpoint, which settles claims, writes memory and publishes in one transaction.

If any part fails, nothing is applied, and the `TurnConflict` response lists the failures.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Annotated, Any, ClassVar

from pydantic import BeforeValidator, Field, model_validator
from sqlalchemy.orm import Session

from blueprints.agents import settle
from blueprints.agents.blueprint import agents
from blueprints.agents.memory import ENTRY_EXAMPLE, Value
from blueprints.api_common import ApiRequest, ApiResponse, BodyLimit, Router, schemas
from blueprints.api_common.auth import Access
from blueprints.api_common.endpoint import run_as_caller
from blueprints.api_common.fields import JSON_INT, MAX_INT64, OptionalProject, RequestModel
from blueprints.api_common.idempotency import run_once
from blueprints.api_common.middleware import find_event_traceparent
from blueprints.api_common.parsing import RAW_FIELDS, idempotency_key, rewrite_pointers
from blueprints.api_common.problems import serialize_problem
from blueprints.api_common.responses import ResponseModel, UtcTimestamp
from blueprints.producers import publish as publishing
from blueprints.producers import schemas as producer_schemas
from restante.coordination import memory as agent_memory
from restante.coordination.turn import (
    Turn,
    TurnErrors,
    require_named_projects,
    require_scopes,
    take_turn,
)
from restante.errors import (
    InboxFull,
    InsufficientScope,
    NotFound,
    PayloadTooLarge,
    RestanteError,
    TurnConflict,
    ValidationFailed,
    move_pointers,
)
from restante.inbox.events.publication import Publication, serialize_published
from restante.inbox.publishing.recipients import report_addresses_as_given, resolve_addresses
from restante.permissions.principal import Principal
from restante.permissions.scopes import ScopeAction
from restante_server.extensions import app_state

router = Router(agents, tag="Claims", delivery=True)


MAX_ITEMS, ITEMS_PER_ASK = 1000, 10
"""A turn cannot be split, and on SQLite all other transactions wait for it."""
_SIZE_RULE = (
    f"A turn can have {MAX_ITEMS:,} settlements, memory writes and new events in total, and a "
    f"release with `ask` counts as {ITEMS_PER_ASK}."
)
_SETTLING_PARTS = ("ack", "release", "reject")


def _wrap_in_list(value: Any) -> Any:
    return [value] if type(value) is dict else value


_OR_SINGLE = BeforeValidator(_wrap_in_list)
"""Accepts one object in place of a list. The schema omits this, because unions break generators."""


class MemoryWrite(RequestModel):
    """A change that sets or deletes one memory key."""

    project: OptionalProject = None
    key: Annotated[str, Field(min_length=1, max_length=agent_memory.MAX_KEY_LENGTH)] = Field(
        description="The memory key."
    )
    value: Value = Field(description="The new JSON value. Null deletes the key if it exists.")
    if_version: Annotated[int | None, Field(ge=0, le=MAX_INT64), JSON_INT] = Field(
        default=None,
        description="Write only if the key has this version. Use 0 to write only if the key does "
        "not exist.",
    )

    def to_write(self, agent: Principal) -> agent_memory.KeyWrite:
        """Convert the body to a memory write.

        Raises:
            InsufficientScope: The agent may not write memory in the project.
        """
        expect = None
        if self.if_version is not None:
            expect = agent_memory.Precondition(
                frozenset({self.if_version}) - {0}, None if self.if_version else False
            )
        return agent_memory.KeyWrite(
            project=agent.require(ScopeAction.MEMORY, agent.resolve_project(self.project)),
            key=self.key,
            change=agent_memory.Put(self.value.text)
            if self.value.value is not None
            else agent_memory.Delete(must_exist=False),
            expect=expect,
        )


class TurnRequest(RequestModel):
    """The parts of a turn. `ack`, `release` and `reject` each take a list or a single object."""

    raw_members: ClassVar[frozenset[str]] = RAW_FIELDS | {"value"}

    ack: Annotated[list[settle.AckItem], _OR_SINGLE] | None = Field(
        default=None, description="The events to acknowledge."
    )
    release: Annotated[list[settle.ReleaseItem], _OR_SINGLE] | None = Field(
        default=None, description="The events to release."
    )
    reject: Annotated[list[settle.RejectItem], _OR_SINGLE] | None = Field(
        default=None, description="The events to move to quarantine."
    )
    memory: Annotated[list[MemoryWrite], Field(max_length=MAX_ITEMS)] | None = Field(
        default=None, description="The memory keys to set or delete. Each key may appear only once."
    )
    publish: (
        Annotated[
            list[producer_schemas.AddressedPublication],
            Field(max_length=producer_schemas.MAX_EVENTS),
        ]
        | None
    ) = Field(default=None, description="The events to publish.")

    @model_validator(mode="after")
    def _validate_parts(self) -> TurnRequest:
        settle.validate_settlements(self, *_SETTLING_PARTS)
        size = sum(len(part or ()) for part in (self.ack, self.reject, self.memory))
        size += sum(ITEMS_PER_ASK if item.ask else 1 for item in self.release or ())
        size += sum(len(message.recipients) for message in self.publish or ())
        if size > MAX_ITEMS:
            raise ValidationFailed.at("", f"The turn has {size:,} items. Split it. {_SIZE_RULE}")
        return self


def _check_memory_keys(agent: Principal, writes: Sequence[MemoryWrite]) -> None:
    """Raise ValidationFailed if a key is invalid, or is written twice in one project."""
    seen: set[tuple[str, str]] = set()
    for index, write in enumerate(writes):
        pointer = f"/memory/{index}/key"
        agent_memory.check_key(write.key, pointer)
        target = (agent.resolve_project(write.project), write.key)
        if target in seen:
            raise ValidationFailed.at(
                pointer, "appears more than once in this turn. Write each key once."
            )
        seen.add(target)


def _list_omitted_projects(body: TurnRequest) -> list[str]:
    """Return a JSON pointer for each memory write and publication that names no project."""
    return [
        f"/{part}/{index}/project"
        for part in ("memory", "publish")
        for index, item in enumerate(getattr(body, part) or ())
        if item.project is None
    ]


def _build_turn(
    body: TurnRequest,
    agent: Principal,
    settlements: Mapping[str, Sequence[Any]],
    publications: Sequence[Publication],
) -> Turn:
    """Convert a request body to a turn. Raises TurnConflict if an event ID is malformed."""
    writes = [write.to_write(agent) for write in body.memory or ()]
    failures: TurnErrors = [
        (part, index, NotFound())
        for part, items in settlements.items()
        for index, item in enumerate(items)
        if item is None
    ]
    if failures:
        raise TurnConflict(failures)
    return Turn(**settlements, memory=writes, publish=publications)


def _build_publications(
    call: ApiRequest,
    messages: list[producer_schemas.AddressedPublication],
    agent_ids: Mapping[str, bytes],
    *,
    types_checked: bool,
) -> list[Publication]:
    """Return the publications for the request's `publish` list.

    Raises:
        ValidationFailed: A message is invalid.
        PayloadTooLarge: A payload exceeds the limit.
    """
    if not messages:
        return []
    try:
        return producer_schemas.build_publications(
            producer_schemas.AddressedPublicationBatch.model_construct(events=messages),
            app_state().settings,
            agent_ids,
            resolve_project=call.principal.resolve_project,
            traceparent=find_event_traceparent(call.http_request),
            types_checked=types_checked,
        )
    except ValidationFailed as error:
        raise rewrite_pointers(error, _rewrite_pointer) from None
    except PayloadTooLarge as error:
        if "pointer" in error.members:
            error.members["pointer"] = _rewrite_pointer(error.members["pointer"])
        raise


def _rewrite_pointer(pointer: str) -> str:
    """Make a JSON pointer start with `/publish/` instead of `/events/`."""
    return pointer.replace("/events/", "/publish/", 1)


class MemoryWriteResult(ResponseModel):
    """A memory key after the turn, without its value."""

    project: str
    key: str
    version: int = Field(description="The key's new version.")
    memory_revision: int = Field(description="The memory revision of this write.")
    updated_at: UtcTimestamp
    deleted: bool


class TurnResponse(ResponseModel):
    """The results of each part, in request order. An omitted part has an empty list."""

    ack: list[settle.AckResponse]
    release: list[settle.ReleaseResponse]
    reject: list[settle.ReleaseResponse]
    memory: list[MemoryWriteResult]
    publish: list[publishing.PublishedEvent]


_ACK_EXAMPLE = {"event_id": schemas.EVENT_ID, "claim_generation": 1, "result": {"pull_request": 17}}
_WRITE_EXAMPLE = {
    "key": ENTRY_EXAMPLE["key"],
    "value": ENTRY_EXAMPLE["value"],
    "if_version": 16,
}
_FOLLOW_UP_EXAMPLE = {
    "recipients": [schemas.WORKER_ID],
    "payload": {"type": "review.wanted", "pull_request": 17},
}
_WRITTEN_EXAMPLE = {name: value for name, value in ENTRY_EXAMPLE.items() if name != "value"}
_PUBLISHED_EXAMPLE = {
    "event_id": schemas.OTHER_EVENT_ID,
    "recipient_id": schemas.WORKER_ID,
    "sequence_number": 7,
    "status": "pending",
}


@router.post(
    "/inbox/turn",
    access=Access(
        scopes=(ScopeAction.CLAIM, ScopeAction.MEMORY, ScopeAction.PUBLISH), own_agent_only=True
    ),
    summary="Settle, write memory and publish atomically",
    description="Settles claimed events, writes to the agent's memory and publishes events in "
    "one transaction, called a turn. If any part fails, nothing changes and the error's "
    "`failures` field lists the failed parts. The token needs the scopes for every part.\n\n"
    "If the turn settles an event outside your default project, every item of `memory` and "
    "`publish` must name its `project`. Otherwise the response is 422.\n\n"
    "A turn with `memory` or `publish` requires an `Idempotency-Key`. A retry with the same key "
    "returns the original response, even after the lease has ended. With a new key, the turn "
    f"fails if it acknowledges a completed event.\n\n{_SIZE_RULE}",
    examples={
        "reply and memory write": {
            "ack": [_ACK_EXAMPLE],
            "memory": [_WRITE_EXAMPLE],
            "publish": [_FOLLOW_UP_EXAMPLE],
        },
        "single ack": {"ack": [{"event_id": schemas.EVENT_ID, "claim_generation": 1}]},
    },
    response_examples={
        "reply and memory write": {
            "ack": [schemas.COMPLETED],
            "release": [],
            "reject": [],
            "memory": [_WRITTEN_EXAMPLE],
            "publish": [_PUBLISHED_EXAMPLE],
        }
    },
    problems=(TurnConflict, InboxFull, PayloadTooLarge),
    idempotent=True,
    traced=True,
    body_limit=BodyLimit.BATCH,
    grouped=True,
)
def commit_turn(call: ApiRequest, body: TurnRequest) -> ApiResponse[TurnResponse]:
    """Apply a turn atomically. A turn that writes memory or publishes needs an idempotency key."""
    memory, publish = body.memory or [], body.publish or []
    settlements = {p: settle.build_settlements(getattr(body, p) or ()) for p in _SETTLING_PARTS}
    check_projects = partial(
        require_named_projects,
        agent=call.principal,
        event_ids=[item.event_id for items in settlements.values() for item in items if item],
        pointers=_list_omitted_projects(body),
    )
    _check_memory_keys(call.principal, memory)
    try:
        require_scopes(
            call.principal,
            settles=bool(body.ack or body.release or body.reject),
            memory=[call.principal.resolve_project(write.project) for write in memory],
            publish=[call.principal.resolve_project(message.project) for message in publish],
        )
    except InsufficientScope:
        run_as_caller(call, check_projects)  # The agent may not have meant its default project.
        raise
    if (memory or publish) and idempotency_key(call.http_request) is None:
        raise ValidationFailed.at(
            "Idempotency-Key", "is required for a turn that writes memory or publishes events"
        )
    publications: list[Publication] = []
    types_checked = producer_schemas.precheck_types(publish)
    asks = {index: item.ask for index, item in enumerate(body.release or ()) if item.ask}

    def create(session: Session) -> dict[str, Any]:
        check_projects(session)
        addresses = producer_schemas.list_addresses([*publish, *asks.values()], None)
        agent_ids = resolve_addresses(session, call.principal.tenant_id, addresses)
        publications[:] = _build_publications(call, publish, agent_ids, types_checked=types_checked)
        for index, ask in asks.items():
            if release := settlements["release"][index]:
                try:
                    settlements["release"][index] = ask.add_to(release, call, agent_ids)
                except RestanteError as error:
                    raise move_pointers(error, f"/release/{index}") from None
        try:
            with report_addresses_as_given(agent_ids):
                turn = _build_turn(body, call.principal, settlements, publications)
                return _apply_turn(session, call, turn)
        except TurnConflict as conflict:
            conflict.members["failures"] = [
                {"part": part, "index": index, "problem": serialize_problem(error)}
                for part, index, error in conflict.failures
            ]
            raise

    def apply_once(session: Session) -> dict[str, Any]:
        latest = partial(publishing.find_last_available_at, session, publications)
        return run_once(session, call, partial(create, session), last_available_at=latest)

    return ApiResponse(run_as_caller(call, apply_once, delivery=True))


def _apply_turn(session: Session, call: ApiRequest, turn: Turn) -> dict[str, Any]:
    try:
        result = take_turn(session, call.principal, turn)
    except ValidationFailed as error:
        raise rewrite_pointers(error, _rewrite_pointer) from None
    return {
        "ack": result.ack,
        "release": result.release,
        "reject": result.reject,
        "memory": [entry.to_summary_dict() for entry in result.memory],
        "publish": serialize_published(result.publish),
    }
