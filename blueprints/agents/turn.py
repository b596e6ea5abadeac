"""A turn: an agent's answer, its follow-ups and what it learnt, in one transaction (contract 5.7)."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Annotated, Any, ClassVar

from pydantic import (
    BeforeValidator,
    Field,
    GetCoreSchemaHandler,
    GetJsonSchemaHandler,
    WrapValidator,
    model_validator,
)
from pydantic_core import core_schema

from blueprints.agents.blueprint import agents
from blueprints.agents.memory import ENTRY, Value
from blueprints.agents.settle import (
    Acked,
    NamedAck,
    NamedReject,
    NamedRelease,
    Released,
    check_orders,
)
from blueprints.api import schemas
from blueprints.api.auth import Access
from blueprints.api.body_limits import BodyLimit
from blueprints.api.call import Affects, Call, Reply
from blueprints.api.endpoint import Endpoint, once
from blueprints.api.fields import BIGGEST, Answer, Body, Slug, integral
from blueprints.api.middleware import publishers_traceparent
from blueprints.api.parsing import RAW, idempotency_key
from blueprints.api.problems import members_of
from blueprints.api.schemas import WireInstant
from blueprints.producers import publish as publishing
from blueprints.producers.schemas import (
    MOST_EVENTS,
    AddressedMessage,
    AddressedMessages,
    each_kind_once,
    publications_of,
)
from restante.coordination.memory import LONGEST, Delete, Expect, Put, Write, check_key
from restante.coordination.turn import Refused, Turn, require_scopes, take_turn
from restante.errors import (
    IdempotencyInFlight,
    IdempotencyKeyReused,
    InboxFull,
    NotFound,
    PayloadTooLarge,
    RecipientRefused,
    TurnConflict,
    ValidationFailed,
)
from restante.inbox.publishing.publication import Publication
from restante.permissions.principal import Principal
from restante.permissions.scopes import Verb
from restante.storage.ids import Prefix, decode_id
from restante.storage.transaction import Session
from restante_server.extensions import house

# MERGED blueprints/agents/turn_body
# What a turn says (contract 5.7), and how its parts become the engine's.

MOST_WRITES = 1000


class _OneOrMany:
    """An order alone says what a list of one says."""

    def __get_pydantic_core_schema__(
        self, source: Any, handler: GetCoreSchemaHandler
    ) -> core_schema.CoreSchema:
        return core_schema.no_info_before_validator_function(self._listed, handler(source))

    def __get_pydantic_json_schema__(
        self, schema: core_schema.CoreSchema, handler: GetJsonSchemaHandler
    ) -> dict[str, Any]:
        many = handler(schema)
        return {"anyOf": [many, many["items"]]}

    @staticmethod
    def _listed(value: Any) -> Any:
        return [value] if type(value) is dict else value


class MemoryWrite(Body):
    """What a key is to be."""

    project: Slug
    key: Annotated[str, Field(min_length=1, max_length=LONGEST)]
    value: Annotated[Value, Field(description="null deletes the key, also one that is not there.")]
    if_version: Annotated[
        int | None,
        Field(
            ge=0,
            le=BIGGEST,
            description="Only if the key is at this version; 0: only if it is not there.",
        ),
        BeforeValidator(integral),
    ] = None

    def write(self, agent: Principal) -> Write:
        """For the engine. Raises InsufficientScope."""
        expect = None
        if self.if_version is not None:
            expect = Expect(frozenset({self.if_version}) - {0}, None if self.if_version else False)
        return Write(
            project=agent.require(Verb.MEMORY, self.project),
            key=self.key,
            change=Put(self.value.text)
            if self.value.value is not None
            else Delete(must_be_there=False),
            expect=expect,
        )


class TurnBody(Body):
    """The parts of a turn. One ack, release or rejection may stand without its list."""

    raw_members: ClassVar[frozenset[str]] = RAW | {"value"}

    ack: Annotated[list[NamedAck], _OneOrMany()] | None = None
    release: Annotated[list[NamedRelease], _OneOrMany()] | None = None
    reject: Annotated[list[NamedReject], _OneOrMany()] | None = None
    memory: Annotated[list[MemoryWrite], Field(max_length=MOST_WRITES)] | None = None
    publish: (
        Annotated[
            list[AddressedMessage],
            Field(max_length=MOST_EVENTS),
            WrapValidator(each_kind_once),
        ]
        | None
    ) = None

    @model_validator(mode="after")
    def _each_once(self) -> TurnBody:
        check_orders(self, "ack", "release", "reject")
        seen: set[tuple[str, str]] = set()
        for index, write in enumerate(self.memory or ()):
            check_key(write.key, f"/memory/{index}/key")
            if (write.project, write.key) in seen:
                raise ValidationFailed.at(
                    f"/memory/{index}/key", "is named twice in this turn: write a key once"
                )
            seen.add((write.project, write.key))
        return self


def turn_of(body: TurnBody, agent: Principal, publications: Sequence[Publication]) -> Turn:
    """For the engine. Raises TurnConflict for ids of events that are none."""
    refused: Refused = []
    turn = Turn(
        ack=_orders("ack", body.ack, refused),
        release=_orders("release", body.release, refused),
        reject=_orders("reject", body.reject, refused),
        memory=[write.write(agent) for write in body.memory or ()],
        publish=publications,
    )
    if refused:
        raise TurnConflict(refused)
    return turn


def _orders(part: str, named: Sequence[Any] | None, refused: Refused) -> list[Any]:
    """For the engine; an id that does not decode is one that is not there."""
    orders = []
    for index, body in enumerate(named or ()):
        event_id = decode_id(Prefix.EVENT, body.event_id)
        if event_id is None:
            refused.append((part, index, NotFound()))
        else:
            orders.append(body.order(event_id))
    return orders


def publications_in(call: Call) -> list[Publication]:
    """What the turn publishes. Raises TurnConflict for ids that are nobody's, ValidationFailed."""
    messages = call.body.publish
    if not messages:
        return []
    try:
        return publications_of(
            AddressedMessages.model_construct(events=messages),
            house().settings,
            here=None,
            traceparent=publishers_traceparent(call.request),
        )
    except RecipientRefused as error:
        raise TurnConflict(list(_refused(messages, set(error.members["recipients"])))) from None
    except ValidationFailed as error:
        raise of_this_body(error) from None
    except PayloadTooLarge as error:
        if "pointer" in error.members:
            error.members["pointer"] = _renamed(error.members["pointer"])
        raise


def _refused(
    messages: Sequence[AddressedMessage], nobody: set[str]
) -> Iterator[tuple[str, int, RecipientRefused]]:
    """Of each message the recipients that are nobody."""
    at = 0
    for message in messages:
        wrong = nobody & {*message.recipients, message.reply_to or ""}
        behind = at + 1 + len(message.payload.more)
        if wrong:
            for index in range(at, behind):
                yield "publish", index, RecipientRefused(recipients=sorted(wrong))
        at = behind


def of_this_body(error: ValidationFailed) -> ValidationFailed:
    """The engine's pointers lead into `events`, which here is `publish`."""
    return ValidationFailed(
        errors=[
            {**fault, "pointer": _renamed(fault["pointer"])} for fault in error.members["errors"]
        ]
    )


def _renamed(pointer: str) -> str:
    return pointer.replace("/events/", "/publish/", 1)


# MERGED blueprints/agents/turn


class MemoryWritten(Answer):
    """A key as the turn left it, without its value."""

    project: str
    key: str
    version: int
    memory_revision: int
    updated_at: WireInstant
    deleted: bool


class Turned(Answer):
    """What came of each part, in the order of its list; empty for a part that the turn has not."""

    ack: list[Acked]
    release: list[Released]
    reject: list[Released]
    memory: list[MemoryWritten]
    publish: list[publishing.PublishedEvent]


_ACK = {"event_id": schemas.EVENT_ID, "claim_generation": 1, "result": {"pull_request": 17}}
_WRITE = {"project": "main", "key": ENTRY["key"], "value": ENTRY["value"], "if_version": 16}
_FOLLOW_UP = {
    "recipients": [schemas.WORKER_ID],
    "project": "main",
    "payload": {"type": "review.wanted", "pull_request": 17},
}
_COMPLETED = {
    "event_id": schemas.EVENT_ID,
    "status": "completed",
    "completed_at": schemas.LATER,
}
_WRITTEN = {name: value for name, value in ENTRY.items() if name != "value"}
_MADE = {
    "event_id": schemas.OTHER_EVENT_ID,
    "recipient_id": schemas.WORKER_ID,
    "sequence_number": 7,
    "status": "pending",
}


@Endpoint(
    method="POST",
    access=Access(scopes=(Verb.CLAIM, Verb.MEMORY, Verb.PUBLISH), own=True),
    tag="Claims",
    summary="Take a turn",
    description="Settles claims, writes the agent's memory and publishes, in one transaction: all of it, or "
    "nothing, and then `failures` says of each part what was refused. The token needs the scopes of all "
    "parts. With `memory` or `publish` an `Idempotency-Key` is needed: a repeat of the turn is answered with "
    "what it made, whatever has become of the lease since. In such a turn an ack that has completed its "
    "event before is stale.",
    body=TurnBody,
    examples={
        "an answer": {"ack": [_ACK], "memory": [_WRITE], "publish": [_FOLLOW_UP]},
        "one ack alone": {"ack": {"event_id": schemas.EVENT_ID, "claim_generation": 1}},
    },
    answer=Turned,
    answer_examples={
        "an answer": {
            "ack": [_COMPLETED],
            "release": [],
            "reject": [],
            "memory": [_WRITTEN],
            "publish": [_MADE],
        }
    },
    problems=(
        TurnConflict,
        IdempotencyKeyReused,
        IdempotencyInFlight,
        InboxFull,
        PayloadTooLarge,
    ),
    creates=True,
    traced=True,
    body_limit=BodyLimit.BATCH,
).route(agents, "/inbox/turn", changes=Affects.TURN)
def turn_inbox(session: Session, call: Call) -> Reply:
    """Turn."""
    body: TurnBody = call.body
    memory, publish = body.memory or [], body.publish or []
    require_scopes(
        call.principal,
        settles=bool(body.ack or body.release or body.reject),
        memory=[write.project for write in memory],
        publish=[message.project for message in publish],
    )
    if (memory or publish) and idempotency_key(call.request) is None:
        raise ValidationFailed.at(
            "Idempotency-Key", "is needed for a turn that writes memory or publishes"
        )
    made: list[Publication] = []

    def create() -> dict[str, Any]:
        try:
            made.extend(publications_in(call))
            return _taken(session, call, made)
        except TurnConflict as conflict:
            conflict.members["failures"] = [
                {"part": part, "index": index, "problem": members_of(error)}
                for part, index, error in conflict.refused
            ]
            raise

    return once(
        session,
        call,
        create,
        render=lambda told: told,
        latest_at=lambda: publishing.latest(session, made),
        status=200,
    )


def _taken(session: Session, call: Call, publications: Sequence[Publication]) -> dict[str, Any]:
    turn = turn_of(call.body, call.principal, publications)
    try:
        done = take_turn(session, call.principal, turn)
    except ValidationFailed as error:
        raise of_this_body(error) from None
    return {
        "ack": done.ack,
        "release": done.release,
        "reject": done.reject,
        "memory": [entry.told_shortly() for entry in done.memory],
        "publish": publishing.told_of(done.publish),
    }
