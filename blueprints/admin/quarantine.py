"""Quarantine: what lies there, event by event and by kinds of failure."""

from __future__ import annotations

from typing import Annotated, Any, ClassVar

from orjson import Fragment
from pydantic import BaseModel, BeforeValidator, Field, model_validator
from pydantic_core import PydanticCustomError

from blueprints.admin.blueprint import admin, administrator, having
from blueprints.admin.jobs import DRY_RUN, JOB, PATCH_DRY_RUN, TAG, Job, shown_job
from blueprints.api import schemas
from blueprints.api.body_limits import BodyLimit
from blueprints.api.call import Affects, Call, Reply
from blueprints.api.endpoint import Endpoint, once
from blueprints.api.fields import (
    Answer,
    Body,
    IdText,
    Instant,
    ListQuery,
    Payload,
    Reason,
    Slug,
    widened,
)
from blueprints.api.parsing import RAW
from blueprints.api.schemas import Event, LastError, WireInstant
from restante.errors import (
    IdempotencyInFlight,
    IdempotencyKeyReused,
    PageTokenInvalid,
    PayloadTooLarge,
    ValidationFailed,
)
from restante.inbox.envelope import instant
from restante.permissions.principal import Principal
from restante.permissions.roles import Right
from restante.quarantine import jobs
from restante.quarantine.amend import named_twice
from restante.quarantine.causes import Group, list_groups
from restante.quarantine.jobs import Action, Order
from restante.quarantine.listing import COUNTED, list_quarantined
from restante.quarantine.selection import Filter
from restante.storage.ids import Prefix, decode_id, encode_id
from restante.storage.transaction import Session
from restante_server.extensions import house

# MERGED blueprints/admin/quarantine

NOTHING = bytes(16)


class Narrowing(BaseModel):
    """What is meant of a quarantine; all that is given holds."""

    failure_signature: Annotated[str, Field(pattern=r"^[0-9a-f]{32}$")] | None = None
    recipient_id: IdText | None = None
    project: Slug | None = None
    code: Annotated[str, Field(min_length=1, max_length=128)] | None = Field(
        None, description="`last_error.code`."
    )
    quarantine_reason: Annotated[str, Field(max_length=32)] | None = Field(
        None, description="`attempts_exhausted`, `release_loop` or `rejected`."
    )
    since: Instant | None = Field(None, description="Quarantined then or later.")
    until: Instant | None = Field(None, description="Quarantined before then.")

    def filter(self, principal: Principal) -> Filter:
        """For the engine. What is not there has nothing in quarantine."""
        project_id = None
        if self.project is not None:
            project = principal.projects.get(self.project)
            project_id = NOTHING if project is None else project.id
        recipient_id = None
        if self.recipient_id is not None:
            recipient_id = decode_id(Prefix.AGENT, self.recipient_id) or NOTHING
        return Filter(
            failure_signature=self.failure_signature,
            recipient_id=recipient_id,
            project_id=project_id,
            code=self.code,
            quarantine_reason=self.quarantine_reason,
            since=self.since,
            until=self.until,
        )


class QuarantineQuery(Narrowing, ListQuery):
    """Which events; all that is given holds."""


class QuarantinedEvent(Event):
    """A quarantined event with its payload, whose it is and how it failed."""

    recipient_id: str
    quarantined_at: WireInstant
    last_error: LastError
    failure_signature: str


class FailureGroup(Answer):
    """Events that failed alike: same type, code and message, but for numbers and quoted values."""

    failure_signature: str
    count: int
    capped: bool = Field(description="There are more than the 10,000 counted.")
    first_quarantined_at: WireInstant
    last_quarantined_at: WireInstant
    type: str
    code: str
    message: str = Field(description="Of the latest.")
    sample_event_id: str


class Quarantine(Answer):
    """A page of events, the latest in quarantine first, and with the first page the kinds of failure."""

    events: list[QuarantinedEvent]
    groups: list[FailureGroup] = Field(
        description="The most frequent first, at most 100; empty on later pages."
    )
    next_page_token: str | None


GROUP: dict[str, Any] = {
    "failure_signature": "5f0c6b1f2f6a4a0f9d1d7a3c4b5e6f70",
    "count": 4771,
    "capped": False,
    "first_quarantined_at": schemas.CREATED_AT,
    "last_quarantined_at": schemas.LATER,
    "type": "build.finished",
    "code": "E_SCHEMA",
    "message": 'missing field "currency"',
    "sample_event_id": schemas.EVENT_ID,
}
QUARANTINED: dict[str, Any] = {
    **schemas.EVENT,
    "status": "quarantined",
    "attempts": 5,
    "recipient_id": schemas.AGENT_ID,
    "quarantined_at": schemas.LATER,
    "last_error": {
        "code": "E_SCHEMA",
        "message": 'missing field "currency"',
        "outcome": "none",
        "at": schemas.LATER,
        "attempt": 5,
        "quarantine_reason": "attempts_exhausted",
    },
    "failure_signature": GROUP["failure_signature"],
}


@Endpoint(
    method="GET",
    access=having(Right.QUARANTINE_READ),
    tag=TAG,
    summary="List quarantined events",
    description="Of the whole tenant, with their payloads; and which kinds of failure there are.",
    query=QuarantineQuery,
    answer=Quarantine,
    answer_examples={
        "one": {"events": [QUARANTINED], "groups": [GROUP], "next_page_token": None},
    },
    problems=(PageTokenInvalid,),
).route(admin, "/quarantine")
def read_quarantine(session: Session, call: Call) -> Reply:
    """A page of it."""
    asked: QuarantineQuery = call.query
    who, chosen = administrator(call), asked.filter(call.principal)
    events, token = list_quarantined(
        session, who, chosen, limit=asked.limit, token=asked.page_token
    )
    groups = [] if asked.page_token is not None else list_groups(session, who, chosen)
    return Reply(
        {
            "events": list(map(Fragment, events)),
            "groups": list(map(_shown_group, groups)),
            "next_page_token": token,
        }
    )


def _shown_group(group: Group) -> dict[str, Any]:
    return {
        "failure_signature": group.failure_signature,
        "count": min(group.count, COUNTED),
        "capped": group.capped,
        "first_quarantined_at": instant(group.first_at),
        "last_quarantined_at": instant(group.last_at),
        "type": group.type,
        "code": group.code,
        "message": group.message,
        "sample_event_id": encode_id(Prefix.EVENT, group.sample_id),
    }


# MERGED blueprints/admin/triage
# What is done to many quarantined events at once: redrive, amend, discard.

MOST_IDS = 10_000


class FilterBody(Narrowing, Body):
    """All that is given holds; `{}` means everything that lies in quarantine now."""


class Amendment(Body):
    """What the corrected event says."""

    payload: Payload


class TriageBody(Body):
    """Which events, and why. What a dry run counts needs no reason."""

    filter: FilterBody | None = None
    event_ids: Annotated[list[IdText], Field(min_length=1, max_length=MOST_IDS)] | None = None
    reason: Reason | None = Field(
        None, description="Kept with each event; needed but for a dry run."
    )
    dry_run: bool = Field(False, description="Count, and change nothing.")
    force: bool = Field(
        False, description="Also what would run late, or twice: see `later_settled` in the answer."
    )
    stagger_seconds: Annotated[
        float,
        Field(ge=0, le=3600, allow_inf_nan=False, description="Pause between two events."),
        BeforeValidator(widened),
    ] = 0.0

    @model_validator(mode="after")
    def _complete(self) -> TriageBody:
        if (self.filter is None) == (self.event_ids is None):
            raise PydanticCustomError("one_of", "give one of filter and event_ids: what is meant")
        if self.reason is None and not self.dry_run:
            raise ValidationFailed.at("/reason", "is needed: it is kept with each event")
        return self

    def order(self, action: Action, principal: Principal, **more: Any) -> Order:
        """For the engine."""
        if self.filter is not None:
            chosen: Any = self.filter.filter(principal)
        else:
            chosen = [decode_id(Prefix.EVENT, named) for named in self.event_ids or ()]
        return Order(
            action=action,
            chosen=chosen,
            reason=self.reason or "",
            force=self.force,
            stagger_seconds=self.stagger_seconds,
            **more,
        )


class RedriveBody(TriageBody):
    """Which events are put back, and why."""

    raw_members: ClassVar[frozenset[str]] = RAW | {"merge_patch"}

    amend: Amendment | None = Field(
        None,
        description="Publish one event anew with this payload, `corrects` naming the old one, which is "
        "discarded: with one `event_ids` alone.",
    )

    merge_patch: Payload | None = Field(
        None,
        description="Amend each by a JSON Merge Patch (RFC 7396) of its payload: an event anew, `corrects` "
        "naming the old one, which is discarded. What it does not fit or change is passed over and "
        "counted. Not with `amend`.",
    )

    canary: bool = Field(
        False,
        description="One first; the rest once it is completed. They stay where it fails once more, or is "
        "not completed within ten minutes.",
    )

    @model_validator(mode="after")
    def _one_amended(self) -> RedriveBody:
        if self.amend is not None and len(self.event_ids or ()) != 1:
            raise ValidationFailed.at("/amend", "is for one event: name it alone in event_ids")
        if self.amend is not None and self.merge_patch is not None:
            raise ValidationFailed.at("/merge_patch", "goes with no amend: each says what changes")
        return self


WANTED: dict[str, Any] = {
    "filter": {"failure_signature": GROUP["failure_signature"]},
    "reason": JOB["reason"],
}
ANSWERS = {"made": JOB, "dry_run": DRY_RUN, "dry_run_of_a_patch": PATCH_DRY_RUN}
PROBLEMS = (IdempotencyKeyReused, IdempotencyInFlight, PayloadTooLarge)


@Endpoint(
    method="POST",
    access=having(Right.EVENTS_REDRIVE),
    tag=TAG,
    summary="Redrive quarantined events",
    description="They keep id, sequence and generation, have a new attempt budget and go in sequence order. "
    "A dry run answers 200 with what would go.",
    body=RedriveBody,
    examples={
        "group": WANTED,
        "dry_run": {"filter": {}, "dry_run": True},
        "one_first": {**WANTED, "canary": True, "stagger_seconds": 0.05},
        "amend": {
            "event_ids": [schemas.EVENT_ID],
            "reason": JOB["reason"],
            "amend": {"payload": {"type": "build.finished", "currency": "EUR"}},
        },
        "merge_patch": {**WANTED, "merge_patch": {"currency": "EUR", "price": None}},
    },
    answer=Job,
    answer_examples=ANSWERS,
    status=202,
    other_statuses={200: ("It was a dry run.", "dry_run")},
    problems=PROBLEMS,
    creates=True,
    body_limit=BodyLimit.BATCH,
).route(admin, "/quarantine/redrive", changes=Affects.QUARANTINE)
def redrive_many(session: Session, call: Call) -> Reply:
    """Put back, or corrected."""
    asked: RedriveBody = call.body
    action, more = Action.REDRIVE, dict[str, Any](canary=asked.canary)
    if asked.amend is not None:
        payload = _fitting(asked.amend.payload.text, "/amend/payload")
        action, more = Action.AMEND, {"amended_payload": payload}
    elif asked.merge_patch is not None:
        action, more["merge_patch"] = Action.PATCH, _fitting(asked.merge_patch.text, "/merge_patch")
        if (name := named_twice(more["merge_patch"])) is not None:
            raise ValidationFailed.at("/merge_patch", f"names {name[:64]!r} twice in one object")
    return _carry_out(session, call, asked.order(action, call.principal, **more))


@Endpoint(
    method="POST",
    access=having(Right.EVENTS_DISCARD),
    tag=TAG,
    summary="Discard quarantined events",
    description="They are cancelled; their payloads are kept until they are archived. A dry run answers 200 "
    "with what would go.",
    body=TriageBody,
    examples={"group": WANTED, "dry_run": {"filter": {}, "dry_run": True}},
    answer=Job,
    answer_examples=ANSWERS,
    status=202,
    other_statuses={200: ("It was a dry run.", "dry_run")},
    problems=PROBLEMS,
    creates=True,
    body_limit=BodyLimit.BATCH,
).route(admin, "/quarantine/discard", changes=Affects.QUARANTINE)
def discard_many(session: Session, call: Call) -> Reply:
    """Given up."""
    return _carry_out(session, call, call.body.order(Action.DISCARD, call.principal))


def _fitting(text: bytes, pointer: str) -> bytes:
    most = house().settings.payload_limit_bytes
    if len(text) > most:
        raise PayloadTooLarge(
            f"A payload may have {most} bytes.", pointer=pointer, limit_bytes=most
        )
    return text


def _carry_out(session: Session, call: Call, order: Order) -> Reply:
    """Count it, or make the job; a repeat with the same Idempotency-Key answers with that job."""
    who = administrator(call)
    if call.body.dry_run:
        return Reply(shown_job(jobs.count(session, who, order)))
    return once(
        session,
        call,
        lambda: jobs.start(session, who, order).hex(),
        render=lambda made: shown_job(jobs.read(session, who, bytes.fromhex(made))),
        status=202,
    )
