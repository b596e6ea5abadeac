"""Endpoints for schedules, which publish an event at the times that a cron expression gives."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Annotated, Any, Literal

from orjson import Fragment
from pydantic import AliasPath, BeforeValidator, Field
from pydantic.json_schema import SkipJsonSchema
from pydantic_core import PydanticCustomError
from sqlalchemy.orm import Session

from blueprints.api_common import ApiRequest, ApiResponse, BodyLimit, Router, responses, schemas
from blueprints.api_common.auth import PUBLISH_ACCESS, any_of
from blueprints.api_common.fields import ListQuery, PrintableText, RequestModel
from blueprints.api_common.idempotency import run_once
from blueprints.producers.blueprint import coordination
from blueprints.producers.schemas import AddressedPublication, build_publications, list_addresses
from restante.accounts.names import has_no_controls
from restante.errors import (
    LimitReached,
    PayloadTooLarge,
    RecipientRefused,
    ScheduleExists,
    ValidationFailed,
)
from restante.ids import Prefix, decode_id, encode_id
from restante.inbox.events.publication import Publication
from restante.inbox.publishing.recipients import report_addresses_as_given, resolve_addresses
from restante.models.schedules import Schedule as ScheduleModel
from restante.permissions.scopes import ScopeAction, TenantScope
from restante.schedules import manage
from restante.schedules.cron import MAX_EXPRESSION_CHARACTERS
from restante_server.extensions import app_state

router = Router(coordination, tag="Schedules")

MAX_NAME_LENGTH = 190
_SCHEDULE_RULE = "/schedules/<key:schedule_id>"  # A name works too, and may contain slashes.
READ_ACCESS = any_of(
    ScopeAction.PUBLISH, ScopeAction.READ, TenantScope.EVENTS_PUBLISH, TenantScope.EVENTS_READ
)


def _forbid(reason: str) -> BeforeValidator:
    """Return a validator that rejects a field of a publication, and explains why."""

    def check(value: object) -> None:
        if value is not None:
            raise PydanticCustomError("forbidden", f"is not allowed in a schedule. {reason}")

    return BeforeValidator(check)


Absent = SkipJsonSchema[None]
_FIXED_TIME = _forbid("The cron expression sets the time of each event.")


class RecurringPublication(AddressedPublication):
    """The event that a schedule publishes to each recipient at every occurrence."""

    idempotency_key: Annotated[
        Absent, _forbid("The server publishes each occurrence exactly once.")
    ] = None
    supersedes_key: Annotated[Absent, _forbid("Use coalesce instead.")] = None
    available_at: Annotated[Absent, _FIXED_TIME] = None
    delay_seconds: Annotated[Absent, _FIXED_TIME] = None
    expires_at: Annotated[Absent, _forbid("Use expires_in_seconds instead.")] = None
    events: Annotated[Absent, _forbid("Create one schedule for each event of the batch.")] = None


class PutScheduleRequest(RequestModel):
    """The time and the event of a schedule."""

    cron: str = Field(
        description="A cron expression with five fields: minute, hour, day of month, month and "
        "day of week.",
        json_schema_extra={"maxLength": MAX_EXPRESSION_CHARACTERS},
    )
    timezone: str = Field(
        default="UTC", description="The IANA time zone of `cron`, such as `Europe/Berlin`."
    )
    coalesce: bool = Field(
        default=True,
        description="Whether an occurrence cancels the schedule's earlier events that are still "
        "pending, with the reason `superseded`. An event that is running or has an answer stays.",
    )
    event: RecurringPublication = Field(description="The event to publish at every occurrence.")


class CreateScheduleRequest(PutScheduleRequest):
    """A schedule to create."""

    name: Annotated[PrintableText, Field(min_length=1, max_length=MAX_NAME_LENGTH)] = Field(
        description="A name that none of your other schedules has."
    )


class UpdateScheduleRequest(RequestModel):
    """A change to a schedule. Send at least one field. The others keep their values."""

    cron: str | None = Field(None, description="The new cron expression.")
    timezone: str | None = Field(None, description="The new IANA time zone.")
    event: RecurringPublication | None = Field(
        None, description="Replaces the whole event. Its default project is the schedule's."
    )
    paused: bool | None = Field(None, description="True pauses the schedule, and false resumes it.")


class CreatedSchedule(responses.ResponseModel):
    """A new schedule."""

    schedule_id: responses.PublicId
    next_at: responses.UtcTimestamp = Field(description="The time of the first occurrence.")


class ScheduleSummary(responses.ResponseModel):
    """A schedule without its event."""

    schedule_id: responses.PublicId
    name: str
    cron: str
    timezone: str
    coalesce: bool
    project: str = Field(validation_alias=AliasPath("project", "slug"))
    type: str = Field(description="The type of the events.", validation_alias="event_type")
    paused: bool
    paused_reason: str | None = Field(
        description="Why the schedule paused itself. Null if it is running or a caller paused it."
    )
    next_at: responses.UtcTimestamp | None = Field(
        description="The next occurrence. It is in the past while the occurrence is delayed, and "
        "null while the schedule is paused."
    )
    delayed_reason: str | None = Field(
        description="Why the occurrence at `next_at` is not published yet, such as a full inbox."
    )
    last_published_at: responses.UtcTimestamp | None = Field(
        description="When the last occurrence was published."
    )
    created_by: str = Field(description="The ID of the agent or service that created the schedule.")
    created_at: responses.UtcTimestamp


class Schedule(ScheduleSummary):
    """A schedule with its event."""

    event: dict[str, Any] = Field(
        description="The publication, with IDs in place of agent names, and without the fields "
        "that are not set. Its `payload` is exactly as it was sent."
    )


class ScheduleList(responses.ResponseModel):
    """A page of schedules, oldest first."""

    schedules: responses.PageItems[ScheduleSummary]
    next_page_token: responses.NextPageToken


class DeletedSchedule(responses.ResponseModel):
    """A schedule that no longer exists."""

    schedule_id: responses.PublicId
    deleted: Literal[True]


SCHEDULE_ID = "sch_0198c5a1f3f27b14a8c35d7e9f02b468"
NEXT_AT = "2031-05-05T07:00:00.000000Z"
TIMING_EXAMPLE = {"name": "standup", "cron": "0 9 * * MON-FRI", "timezone": "Europe/Berlin"}
EVENT_EXAMPLE: dict[str, Any] = {
    "recipients": [schemas.WORKER_ID],
    "type": "standup.due",
    "payload": {"team": "platform"},
}
SUMMARY_EXAMPLE: dict[str, Any] = {
    "schedule_id": SCHEDULE_ID,
    **TIMING_EXAMPLE,
    "coalesce": True,
    "project": "main",
    "type": "standup.due",
    "paused": False,
    "paused_reason": None,
    "next_at": NEXT_AT,
    "delayed_reason": None,
    "last_published_at": None,
    "created_by": schemas.AGENT_ID,
    "created_at": schemas.CREATED_AT,
}
SCHEDULE_EXAMPLE = {**SUMMARY_EXAMPLE, "event": {**EVENT_EXAMPLE, "project": "main"}}


@router.post(
    "/schedules",
    access=PUBLISH_ACCESS,
    summary="Create a schedule",
    description="Publishes `event` at the times that `cron` gives, with you as its sender. You "
    "need the right to publish the event now and at every occurrence. If you lose it, the "
    "schedule pauses. A full inbox only delays an occurrence.\n\n"
    "Each occurrence is published exactly once. After downtime, one occurrence is published for "
    "all that were missed.",
    body_limit=BodyLimit.PAYLOAD,
    examples={"weekdays": {**TIMING_EXAMPLE, "event": EVENT_EXAMPLE}},
    response_examples={"created": {"schedule_id": SCHEDULE_ID, "next_at": NEXT_AT}},
    status=201,
    problems=(LimitReached, RecipientRefused, PayloadTooLarge, ScheduleExists),
    idempotent=True,
)
def create_schedule(
    session: Session, call: ApiRequest, body: CreateScheduleRequest
) -> ApiResponse[CreatedSchedule]:
    """Create a schedule."""
    creator = call.principal

    def create() -> dict[str, Any]:
        with _build_event(session, call, body.event) as publication:
            schedule = manage.create_schedule(
                session, creator, call.audit, publication, **body.model_dump(exclude={"event"})
            )
        return CreatedSchedule.of(schedule).to_dict()

    return ApiResponse(run_once(session, call, create), 201)


@router.get(
    "/schedules",
    access=READ_ACCESS,
    summary="List schedules",
    description="Returns the schedules that you created in the projects that your token covers.",
    response_examples={"basic": {"schedules": [SUMMARY_EXAMPLE], "next_page_token": None}},
)
def list_schedules(session: Session, call: ApiRequest, query: ListQuery) -> ScheduleList:
    """List the caller's schedules."""
    page = manage.list_schedules(session, call.principal, **query.paging)
    return ScheduleList.of(page)


@router.get(
    _SCHEDULE_RULE,
    access=READ_ACCESS,
    summary="Get a schedule",
    description="Returns a schedule that you created, with its event.",
    response_examples={"basic": SCHEDULE_EXAMPLE},
)
def get_schedule(session: Session, call: ApiRequest, schedule_id: str) -> ApiResponse[Schedule]:
    """Return one schedule."""
    raw_id = manage.find_schedule_id(session, call.principal, schedule_id)
    found = manage.get_schedule(session, call.principal, raw_id)
    return ApiResponse(_serialize_schedule(session, found))


@router.put(
    _SCHEDULE_RULE,
    access=PUBLISH_ACCESS,
    summary="Create or replace a schedule by name",
    description="Declares the schedule whose name is in the path, so a program can send this "
    "request at each start. A paused schedule stays paused, and an unchanged schedule keeps its "
    "next time.",
    body_limit=BodyLimit.PAYLOAD,
    examples={"weekdays": {"cron": TIMING_EXAMPLE["cron"], "event": EVENT_EXAMPLE}},
    response_examples={"existing": SCHEDULE_EXAMPLE, "created": SCHEDULE_EXAMPLE},
    other_statuses={201: ("The schedule is new.", "created")},
    problems=(LimitReached, RecipientRefused, PayloadTooLarge),
)
def put_schedule(
    session: Session, call: ApiRequest, schedule_id: str, body: PutScheduleRequest
) -> ApiResponse[Schedule]:
    """Create or replace the schedule with this name. An ID must belong to an existing schedule."""
    name = schedule_id
    if raw_id := decode_id(Prefix.SCHEDULE, schedule_id):
        name = manage.get_schedule(session, call.principal, raw_id).name
    elif len(name) > MAX_NAME_LENGTH or not has_no_controls(name):
        raise ValidationFailed.at(
            "name", f"must have at most {MAX_NAME_LENGTH} characters, and no control characters"
        )
    settings = body.model_dump(exclude={"event"})
    with _build_event(session, call, body.event) as publication:
        schedule, is_new = manage.declare_schedule(
            session, call.principal, call.audit, publication, name=name, **settings
        )
    return ApiResponse(_serialize_schedule(session, schedule), 201 if is_new else 200)


@router.patch(
    _SCHEDULE_RULE,
    access=PUBLISH_ACCESS,
    summary="Change, pause or resume a schedule",
    description="A paused schedule publishes nothing. Resuming clears `paused_reason` and "
    "continues with the next occurrence in the future. Other changes are checked like a new "
    "schedule, and do not resume it. An occurrence that is already due is still published.",
    body_limit=BodyLimit.PAYLOAD,
    problems=(RecipientRefused, PayloadTooLarge),
    examples={"pause": {"paused": True}, "change the time": {"cron": "0 10 * * MON-FRI"}},
    response_examples={"paused": {**SCHEDULE_EXAMPLE, "paused": True, "next_at": None}},
)
def update_schedule(
    session: Session, call: ApiRequest, schedule_id: str, body: UpdateScheduleRequest
) -> ApiResponse[Schedule]:
    """Change, pause or resume a schedule."""
    raw_id = manage.find_schedule_id(session, call.principal, schedule_id)
    target = (session, call.principal, call.audit, raw_id)
    changes = {
        name: value
        for name, value in body.model_dump(exclude={"event", "paused"}, exclude_unset=True).items()
        # A null clears an optional field. For a required field, it counts as omitted.
        if value is not None or name not in ("cron", "timezone")
    }
    if body.event:
        project = manage.get_schedule(session, call.principal, raw_id).project.slug
        with _build_event(session, call, body.event, default_project=project) as event:
            changed = manage.update_schedule(*target, publication=event, **changes)
    elif changes:
        changed = manage.update_schedule(*target, **changes)
    elif body.paused is None:
        *others, last = UpdateScheduleRequest.model_fields
        raise ValidationFailed.at("", f"must have {', '.join(others)} or {last}")
    if body.paused is not None:
        changed = (manage.pause_schedule if body.paused else manage.resume_schedule)(*target)
    return ApiResponse(_serialize_schedule(session, changed))


@router.delete(
    _SCHEDULE_RULE,
    access=READ_ACCESS,
    summary="Delete a schedule",
    description="Deletes a schedule that you created. Its events stay in their inboxes. Your "
    "token needs the publish scope of the schedule's project, unless you have lost that grant.",
    response_examples={"deleted": {"schedule_id": SCHEDULE_ID, "deleted": True}},
)
def delete_schedule(session: Session, call: ApiRequest, schedule_id: str) -> DeletedSchedule:
    """Delete a schedule."""
    raw_id = manage.find_schedule_id(session, call.principal, schedule_id)
    deleted = manage.delete_schedule(session, call.principal, call.audit, raw_id)
    return DeletedSchedule.of(deleted, deleted=True)


@contextmanager
def _build_event(
    session: Session,
    call: ApiRequest,
    event: RecurringPublication,
    *,
    default_project: str | None = None,
) -> Iterator[Publication]:
    """Yield the publication, and make the errors of the publish checks point below `/event`."""

    def move(pointer: str) -> str:
        is_own = pointer in ("/cron", "/timezone")
        return pointer if is_own else "/event" + pointer.removeprefix("/events/0")

    agent_ids = resolve_addresses(session, call.principal.tenant_id, list_addresses([event], None))
    try:
        with report_addresses_as_given(agent_ids):
            yield build_publications(
                event,
                app_state().settings,
                agent_ids,
                resolve_project=lambda slug: call.principal.resolve_project(
                    slug or default_project
                ),
            )[0]
    except (ValidationFailed, PayloadTooLarge) as error:
        for item in error.members.get("errors", [error.members]):
            if "pointer" in item:
                item["pointer"] = move(item["pointer"])
        raise


def _serialize_schedule(session: Session, found: ScheduleModel) -> dict[str, Any]:
    event = _serialize_publication(manage.load_publication(session, found))
    return {**ScheduleSummary.of(found).to_dict(), "event": event}


def _serialize_publication(event: Publication) -> dict[str, Any]:
    """Return a publication in the form in which a request would send it."""
    backoff = event.backoff
    fields = {
        "recipients": [encode_id(Prefix.AGENT, recipient_id) for recipient_id in event.recipients],
        "project": event.project,
        "type": event.type,
        "title": event.title,
        "payload": Fragment(event.payload),
        "priority": event.priority or None,
        "correlation_id": event.correlation_id,
        "causation_id": event.causation_id,
        "reply_to": event.reply_to and encode_id(Prefix.AGENT, event.reply_to),
        "ordering_key": event.ordering_key,
        "expires_in_seconds": event.expires_in_seconds,
        "max_attempts": event.max_attempts,
        "backoff": backoff and {"base_seconds": backoff[0], "max_seconds": backoff[1]},
        "corrects": event.corrects and encode_id(Prefix.EVENT, event.corrects),
        "report": sorted(event.report) or None,
    }
    return {name: value for name, value in fields.items() if value is not None}
