"""Settle one claim, or many at once (contract 5.4, 5.5)."""

from __future__ import annotations

from typing import Annotated, Any, Literal

from pydantic import AfterValidator, Field, WithJsonSchema, model_validator
from pydantic_core import PydanticCustomError

from blueprints.agents.blueprint import agents
from blueprints.api import schemas
from blueprints.api.auth import own
from blueprints.api.body_limits import BodyLimit
from blueprints.api.call import Affects, Call, Reply
from blueprints.api.endpoint import Endpoint
from blueprints.api.fields import (
    Answer,
    Body,
    Generation,
    IdText,
    LeaseSeconds,
    RawObject,
    RawValue,
    Seconds,
)
from blueprints.api.problems import members_of
from blueprints.api.raw_json import Raw
from blueprints.api.schemas import Problem, Status, WireInstant
from restante.context import PROGRESS_BYTES
from restante.errors import NotFound, PayloadTooLarge, RestanteError, StaleClaim, ValidationFailed
from restante.inbox.failures import Failure, Outcome
from restante.inbox.leasing.settle import (
    Ack,
    Order,
    Reject,
    Release,
    Renew,
    settle_many,
    settle_one,
)
from restante.permissions.scopes import Verb
from restante.storage.ids import Prefix, decode_id
from restante.storage.mysql.group_commit import Kind, Sharing
from restante.storage.transaction import Session

# MERGED blueprints/agents/orders
# What settles a claim, as bodies say it (contract 5.4): alone, or named in a list.

MOST_ORDERS = 1000


def _at_most(limit: int) -> AfterValidator:
    def check(value: Raw) -> Raw:
        if len(value.text) > limit:
            raise PydanticCustomError(
                "too_long",
                f"Input should be at most {limit} bytes of JSON, but it is {len(value.text)} bytes, "
                "including white space. Send less data.",
            )
        return value

    return AfterValidator(check)


Result = Annotated[
    RawValue,
    WithJsonSchema(
        {
            "description": "Any JSON value, up to the payload limit; it is returned byte for byte. "
            "null means no result."
        }
    ),
]
Progress = Annotated[
    RawObject,
    _at_most(PROGRESS_BYTES),
    WithJsonSchema(
        {"type": "object", "description": f"How far it is; at most {PROGRESS_BYTES} bytes."}
    ),
]


class ErrorBody(Body):
    """Why an attempt failed. `outcome`: whether its effect is there."""

    code: Annotated[str, Field(min_length=1, max_length=128)]
    message: Annotated[
        str, Field(max_length=8000, description="The first 2,000 characters are kept.")
    ]
    outcome: Literal["none", "unknown", "failed"] = "unknown"


class AckBody(Body):
    """The work is done."""

    claim_generation: Generation
    result: Result | None = None

    def order(self, event_id: bytes) -> Ack:
        """For the engine."""
        return Ack(
            event_id, self.claim_generation, None if self.result is None else self.result.text
        )


class ReleaseBody(Body):
    """Give it back; with an error the attempt has failed."""

    claim_generation: Generation
    delay_seconds: Seconds | None = None
    error: ErrorBody | None = None

    def order(self, event_id: bytes) -> Release:
        """For the engine."""
        error = self.error
        failure = (
            None if error is None else Failure(error.code, error.message, Outcome(error.outcome))
        )
        return Release(event_id, self.claim_generation, self.delay_seconds, failure)


class RejectBody(Body):
    """It can never be done."""

    claim_generation: Generation
    reason: Annotated[str, Field(min_length=1, max_length=2000)]

    def order(self, event_id: bytes) -> Reject:
        """For the engine."""
        return Reject(event_id, self.claim_generation, self.reason)


class RenewBody(Body):
    """More time."""

    claim_generation: Generation
    lease_seconds: LeaseSeconds | None = None
    progress: Progress | None = None

    def order(self, event_id: bytes) -> Renew:
        """For the engine."""
        progress = None if self.progress is None else self.progress.text
        return Renew(event_id, self.claim_generation, self.lease_seconds, progress)


class NamedAck(AckBody):
    """An ack of the event named."""

    event_id: IdText


class NamedRelease(ReleaseBody):
    """A release of the event named."""

    event_id: IdText


class NamedReject(RejectBody):
    """A rejection of the event named."""

    event_id: IdText


class NamedRenew(RenewBody):
    """A renewal of the event named."""

    event_id: IdText


def check_orders(body: Body, *verbs: str) -> None:
    """ValidationFailed where the orders of a body name an event twice, or too many."""
    seen: set[str] = set()
    for verb in verbs:
        for index, order in enumerate(getattr(body, verb) or ()):
            if order.event_id in seen:
                raise ValidationFailed.at(
                    f"/{verb}/{index}/event_id",
                    "is named twice in this call: settle an event once",
                )
            seen.add(order.event_id)
    if len(seen) > MOST_ORDERS:
        raise ValidationFailed.at(
            "", f"names more than {MOST_ORDERS} events: settle them in several calls"
        )


# MERGED blueprints/agents/settle


class Acked(Answer):
    """Completed, now or by the first of these acks."""

    event_id: str
    status: Literal["completed"]
    completed_at: WireInstant
    cancel_requested: Literal[True] | None = None


class Released(Answer):
    """Where the event is now."""

    event_id: str
    status: Status
    not_before: WireInstant | None


class Renewed(Answer):
    """The lease as it is now, and what its holder should know."""

    event_id: str
    status: Literal["claimed"]
    claim_expires_at: WireInstant
    lease_remaining_ms: int
    cancel_requested: bool
    deadline_passed: bool


class SettleBody(Body):
    """Orders for different events."""

    ack: list[NamedAck] | None = None
    release: list[NamedRelease] | None = None
    reject: list[NamedReject] | None = None
    renew: list[NamedRenew] | None = None

    @model_validator(mode="after")
    def _each_once(self) -> SettleBody:
        check_orders(self, "ack", "release", "reject", "renew")
        return self

    def orders(self) -> list[NamedAck | NamedRelease | NamedReject | NamedRenew]:
        """In the order of their results."""
        return [*(self.ack or ()), *(self.release or ()), *(self.reject or ()), *(self.renew or ())]


class SettleResult(Answer):
    """What became of one order: members of its answer, or a problem."""

    event_id: str
    status: Status | None = None
    problem: Problem | None = None
    completed_at: WireInstant | None = None
    not_before: WireInstant | None = None
    claim_expires_at: WireInstant | None = None
    lease_remaining_ms: int | None = None
    cancel_requested: bool | None = None
    deadline_passed: bool | None = None


class Settled(Answer):
    """A result for each: acks, then releases, rejections, renewals, as they were listed."""

    results: list[SettleResult]


_GENERATION = {"claim_generation": 1}


def _shares(call: Call) -> Sharing | None:
    """Acks do: other orders may publish reports, which takes locks of other inboxes."""
    asked, inbox = call.body, call.principal.id
    if isinstance(asked, SettleBody):
        if asked.release or asked.reject or asked.renew:
            return None
        return Sharing(kind=Kind.ACK, order=inbox, events=len(asked.ack or ()))
    return Sharing(kind=Kind.ACK, order=inbox, events=1)


def _settle(session: Session, call: Call) -> Reply:
    return Reply(settle_one(session, call.principal, call.body.order(call.event_id())))


@Endpoint(
    method="POST",
    access=own(Verb.CLAIM),
    tag="Claims",
    summary="Complete a claimed event",
    description="The work is done: the event is final, its payload goes, the result stays. Repeating the "
    "ack that completed it answers the same again.",
    body=AckBody,
    examples={
        "plain": _GENERATION,
        "with a result": {**_GENERATION, "result": {"pull_request": 17}},
    },
    answer=Acked,
    answer_examples={
        "completed": {
            "event_id": schemas.EVENT_ID,
            "status": "completed",
            "completed_at": schemas.LATER,
        }
    },
    problems=(StaleClaim, PayloadTooLarge),
    shares=_shares,
    body_limit=BodyLimit.PAYLOAD,
).route(agents, "/inbox/<event_id>/ack", changes=Affects.EVENTS)
def ack_event(session: Session, call: Call) -> Reply:
    """Ack."""
    return _settle(session, call)


@Endpoint(
    method="POST",
    access=own(Verb.CLAIM),
    tag="Claims",
    summary="Give a claimed event back",
    description="With an `error` the attempt has failed and counts; without one it is given back and does "
    "not.",
    body=ReleaseBody,
    examples={
        "plain": _GENERATION,
        "failed": {
            **_GENERATION,
            "delay_seconds": 30,
            "error": {
                "code": "upstream_down",
                "message": "The registry answered 502.",
                "outcome": "none",
            },
        },
    },
    answer=Released,
    answer_examples={
        "delayed": {
            "event_id": schemas.EVENT_ID,
            "status": "pending",
            "not_before": schemas.LATER,
        }
    },
    problems=(StaleClaim,),
).route(agents, "/inbox/<event_id>/release", changes=Affects.QUARANTINE)
def release_event(session: Session, call: Call) -> Reply:
    """Release."""
    return _settle(session, call)


@Endpoint(
    method="POST",
    access=own(Verb.CLAIM),
    tag="Claims",
    summary="Reject a claimed event",
    description="It can never be done: it goes to quarantine now, whatever attempts are left.",
    body=RejectBody,
    examples={"plain": {**_GENERATION, "reason": "The repository it names is gone."}},
    answer=Released,
    answer_examples={
        "quarantined": {"event_id": schemas.EVENT_ID, "status": "quarantined", "not_before": None}
    },
    problems=(StaleClaim,),
).route(agents, "/inbox/<event_id>/reject", changes=Affects.QUARANTINE)
def reject_event(session: Session, call: Call) -> Reply:
    """Reject."""
    return _settle(session, call)


@Endpoint(
    method="POST",
    access=own(Verb.CLAIM),
    tag="Claims",
    summary="Renew a lease",
    description="A claim lasts 24 hours at most in all. The answer says whether somebody asked to cancel "
    "the event. `progress` replaces the event's last progress, which appears in the receipt, in the "
    "event and in its next claim.",
    body=RenewBody,
    examples={
        "plain": _GENERATION,
        "with progress": {**_GENERATION, "lease_seconds": 120, "progress": {"step": 3}},
    },
    answer=Renewed,
    answer_examples={
        "renewed": {
            "event_id": schemas.EVENT_ID,
            "status": "claimed",
            "claim_expires_at": schemas.LATER,
            "lease_remaining_ms": 60000,
            "cancel_requested": False,
            "deadline_passed": False,
        }
    },
    problems=(StaleClaim,),
).route(agents, "/inbox/<event_id>/renew", changes=Affects.EVENTS)
def renew_event(session: Session, call: Call) -> Reply:
    """Renew."""
    return _settle(session, call)


@Endpoint(
    method="POST",
    access=own(Verb.CLAIM),
    tag="Claims",
    summary="Settle many at once",
    description=f"Each order stands or falls alone. At most {MOST_ORDERS} events; one named twice refuses "
    "the call.",
    body=SettleBody,
    examples={
        "mixed": {
            "ack": [{"event_id": schemas.EVENT_ID, "claim_generation": 1, "result": {"ok": True}}],
            "release": [
                {"event_id": schemas.OTHER_EVENT_ID, "claim_generation": 1, "delay_seconds": 5}
            ],
        }
    },
    answer=Settled,
    answer_examples={
        "mixed": {
            "results": [
                {
                    "event_id": schemas.EVENT_ID,
                    "status": "completed",
                    "completed_at": schemas.LATER,
                },
                {"event_id": schemas.OTHER_EVENT_ID, "problem": schemas.STALE_PROBLEM},
            ]
        }
    },
    shares=_shares,
    body_limit=BodyLimit.BATCH,
).route(agents, "/inbox/settle", changes=Affects.EVENTS)
def settle_events(session: Session, call: Call) -> Reply:
    """Settle many."""
    named = call.body.orders()
    raw_ids = [decode_id(Prefix.EVENT, body.event_id) for body in named]
    orders: list[Order] = [
        body.order(raw) for body, raw in zip(named, raw_ids, strict=True) if raw is not None
    ]
    outcomes = iter(settle_many(session, call.principal, orders) if orders else ())
    return Reply(
        {
            "results": [
                _result(index, body.event_id, NotFound() if raw is None else next(outcomes))
                for index, (body, raw) in enumerate(zip(named, raw_ids, strict=True))
            ]
        }
    )


def _result(index: int, event_id: str, outcome: dict[str, Any] | RestanteError) -> dict[str, Any]:
    if isinstance(outcome, PayloadTooLarge):  # only an ack has a result, and the acks come first
        outcome.members["pointer"] = f"/ack/{index}/result"
    if isinstance(outcome, RestanteError):
        return {"event_id": event_id, "problem": members_of(outcome)}
    return outcome
