"""Endpoints for quarantine (the dead-letter queue).

Administrators list quarantined events, grouped by kind of failure, and then redrive or discard
them in bulk, or amend one. Each action runs as a job; see `blueprints.admin.jobs`.
"""

from __future__ import annotations

from typing import Annotated, Any

from orjson import Fragment
from pydantic import Field, model_validator
from pydantic_core import PydanticCustomError
from sqlalchemy.orm import Session

from blueprints.admin import jobs
from blueprints.admin.blueprint import admin, any_permission
from blueprints.admin.event_filters import declare_filters, read_filter
from blueprints.api_common import ApiRequest, ApiResponse, BodyLimit, Router, fields, schemas
from blueprints.api_common.parsing import check_payload_size
from blueprints.api_common.responses import EventId, NextPageToken, ResponseModel, UtcTimestamp
from restante.accounts.names import NO_REASON
from restante.bulk.jobs import BulkRequest
from restante.errors import PayloadTooLarge, ValidationFailed, move_pointers
from restante.ids import Prefix, decode_id
from restante.inbox.reading.event_filter import QUARANTINE_FILTERS, InvalidFilter
from restante.models.bulk import BulkAction
from restante.permissions.principal import Principal
from restante.permissions.roles import Permission
from restante.quarantine.causes import FailureCause, list_groups
from restante.quarantine.listing import COUNT_CAP, list_quarantined
from restante.quarantine.selection import MAX_JOB_EVENTS

router = Router(admin, tag="Quarantine")


class QuarantineQuery(declare_filters(QUARANTINE_FILTERS), fields.ListQuery):  # type: ignore[misc]  # generated base
    """The query parameters that select a page of quarantined events."""


class QuarantinedEvent(schemas.Event):
    """A quarantined event with its payload, recipient and last error."""

    recipient_id: str
    quarantined_at: UtcTimestamp
    last_error: schemas.LastError
    failure_signature: str = Field(description="The signature of the event's failure group.")


class FailureGroup(ResponseModel):
    """Events that failed with the same type, code and message, ignoring numbers and quoted values."""

    failure_signature: str = Field(
        description="Identifies the group. Use it in a filter to select the group's events."
    )
    count: int = Field(description="The number of events in the group, up to 10,000.")
    capped: bool = Field(description="Whether the group has more than 10,000 events.")
    first_quarantined_at: UtcTimestamp = Field(validation_alias="first_at")
    last_quarantined_at: UtcTimestamp = Field(validation_alias="last_at")
    type: str = Field(description="The event type.")
    code: str = Field(description="The error code.")
    message: str = Field(description="The error message of the most recent event.")
    sample_event_id: EventId = Field(validation_alias="sample_id")


class QuarantinePage(ResponseModel):
    """A page of events, most recently quarantined first. The first page also has the failure groups."""

    events: list[QuarantinedEvent]
    groups: list[FailureGroup] = Field(
        description="Up to 100 failure groups, largest first. Empty after the first page."
    )
    next_page_token: NextPageToken


GROUP_EXAMPLE: dict[str, Any] = {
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
QUARANTINED_EXAMPLE: dict[str, Any] = {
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
    "failure_signature": GROUP_EXAMPLE["failure_signature"],
}


@router.get(
    "/quarantine",
    access=any_permission(Permission.QUARANTINE_READ),
    summary="List quarantined events",
    description="Returns the tenant's quarantined events with their payloads. The first page "
    "also groups the events by similar errors.",
    response_examples={
        "basic": {
            "events": [QUARANTINED_EXAMPLE],
            "groups": [GROUP_EXAMPLE],
            "next_page_token": None,
        },
    },
)
def list_quarantined_events(
    session: Session, call: ApiRequest, query: QuarantineQuery
) -> ApiResponse[QuarantinePage]:
    """Return a page of quarantined events, with the failure groups on the first page."""
    caller = call.admin
    try:
        event_filter = read_filter(session, caller.tenant_id, QUARANTINE_FILTERS, query)
    except InvalidFilter as error:
        raise move_pointers(error, "", instead_of="/filter/") from None
    events, next_page_token = list_quarantined(session, caller, event_filter, **query.paging)
    groups = [] if query.page_token is not None else list_groups(session, caller, event_filter)
    return ApiResponse(
        {
            "events": list(map(Fragment, events)),
            "groups": list(map(_serialize_group, groups)),
            "next_page_token": next_page_token,
        }
    )


def _serialize_group(group: FailureCause) -> dict[str, Any]:
    count = min(group.count, COUNT_CAP)
    return FailureGroup.of(group, count=count, capped=group.count > count).to_dict()


class QuarantineFilter(declare_filters(QUARANTINE_FILTERS), fields.RequestModel):  # type: ignore[misc]  # generated base
    """A filter. An event must match all given fields, and `{}` matches every event now in quarantine."""


class Amendment(fields.RequestModel):
    """The payload of the corrected event."""

    payload: fields.Payload = Field(
        description="The JSON object that replaces the original payload."
    )


class BulkFields(fields.RequestModel):
    """The events to act on, and the reason."""

    filter: QuarantineFilter | None = Field(
        default=None,
        description="Selects events by their attributes. Provide either this or `event_ids`.",
    )
    event_ids: (
        Annotated[list[fields.IdText], Field(min_length=1, max_length=MAX_JOB_EVENTS)] | None
    ) = Field(default=None, description="The IDs of the events. Provide either this or `filter`.")
    reason: fields.Reason | None = Field(
        None, description="The reason, which is recorded with each event."
    )
    dry_run: bool = Field(False, description="Count the events without changing anything.")
    force: bool = Field(
        False,
        description="Also redrive events that might run twice or in the wrong order. A dry run "
        "counts them in `later_settled` and `beyond_dedup_horizon`.",
    )

    @model_validator(mode="after")
    def _validate_required_fields(self) -> BulkFields:
        if (self.filter is None) == (self.event_ids is None):
            raise PydanticCustomError("one_of", "Provide either filter or event_ids, but not both.")
        return self

    def to_job_request(
        self, session: Session, action: BulkAction, principal: Principal, **options: Any
    ) -> BulkRequest:
        """Convert the body to a job request. `options` are the fields that only some actions take."""
        if self.filter is not None:
            selection: Any = read_filter(
                session, principal.tenant_id, QUARANTINE_FILTERS, self.filter
            )
        else:
            selection = [decode_id(Prefix.EVENT, event_id) for event_id in self.event_ids or ()]
        return BulkRequest(
            action=action,
            chosen=selection,
            reason=self.reason or NO_REASON,
            force=self.force,
            **options,
        )


class DiscardRequest(BulkFields):
    """The quarantined events to discard, and the reason."""


class RedriveRequest(BulkFields):
    """The events to return to their inboxes, and the reason."""

    amend: Amendment | None = Field(
        None,
        description="Discards one event and publishes a copy with this payload. The copy's "
        "`corrects` field is the ID of the original. Requires exactly one ID in `event_ids`.",
    )

    canary: bool = Field(
        False,
        description="Redrive one test event first, and the rest after it completes. If it fails "
        "again or does not complete within 10 minutes of being claimed, the rest stay in "
        "quarantine. The job waits for an agent that is offline.",
    )

    @model_validator(mode="after")
    def _validate_amend(self) -> RedriveRequest:
        if self.amend is not None and len(self.event_ids or ()) != 1:
            raise ValidationFailed.at(
                "/amend", "applies to a single event. Provide exactly one ID in event_ids."
            )
        return self


BULK_EXAMPLE: dict[str, Any] = {
    "filter": {"failure_signature": GROUP_EXAMPLE["failure_signature"]},
    "reason": jobs.JOB_EXAMPLE["reason"],
}
REDRIVE_JOB_EXAMPLES = {"started": jobs.JOB_EXAMPLE, "dry_run": jobs.DRY_RUN_EXAMPLE}
_DISCARD_FIELDS = {"action": "discard", "reason": "These builds are obsolete.", "removed": None}
DISCARD_JOB_EXAMPLES = {
    "started": {**jobs.JOB_EXAMPLE, **_DISCARD_FIELDS},
    "dry_run": {**jobs.DRY_RUN_EXAMPLE, **_DISCARD_FIELDS},
}


@router.post(
    "/quarantine/redrive",
    access=any_permission(Permission.EVENTS_REDRIVE),
    summary="Redrive quarantined events",
    description="Starts a job that returns quarantined events to their inboxes, in sequence "
    "order. Each event keeps its ID, sequence number and claim generation, and its attempt count "
    "is reset. Set `dry_run` to count the events first.",
    examples={
        "failure group": BULK_EXAMPLE,
        "dry_run": {"filter": {}, "dry_run": True},
        "canary": {**BULK_EXAMPLE, "canary": True},
        "amend": {
            "event_ids": [schemas.EVENT_ID],
            "reason": jobs.JOB_EXAMPLE["reason"],
            "amend": {"payload": {"type": "build.finished", "currency": "EUR"}},
        },
    },
    response_examples=REDRIVE_JOB_EXAMPLES,
    status=202,
    other_statuses={200: (jobs.DRY_RUN_DESCRIPTION, "dry_run")},
    problems=(PayloadTooLarge,),
    idempotent=True,
    body_limit=BodyLimit.BATCH,
)
def redrive_events(
    session: Session, call: ApiRequest, body: RedriveRequest
) -> ApiResponse[jobs.BulkJob]:
    """Start a job that returns events to their inboxes or publishes a corrected copy."""
    action, options = BulkAction.REDRIVE, dict[str, Any](canary=body.canary)
    if body.amend is not None:
        payload = check_payload_size(body.amend.payload.text, "/amend/payload")
        action, options = BulkAction.AMEND, {"amended_payload": payload}
    job_request = body.to_job_request(session, action, call.principal, **options)
    return jobs.start_or_preview_job(session, call, job_request, dry_run=body.dry_run)


@router.post(
    "/quarantine/discard",
    access=any_permission(Permission.EVENTS_DISCARD),
    summary="Discard quarantined events",
    description="Starts a job that cancels quarantined events. Their payloads are kept until the "
    "events are archived. Set `dry_run` to count the events first.",
    examples={
        "failure group": {**BULK_EXAMPLE, "reason": _DISCARD_FIELDS["reason"]},
        "dry_run": {"filter": {}, "dry_run": True},
    },
    response_examples=DISCARD_JOB_EXAMPLES,
    status=202,
    other_statuses={200: (jobs.DRY_RUN_DESCRIPTION, "dry_run")},
    problems=(PayloadTooLarge,),
    idempotent=True,
    body_limit=BodyLimit.BATCH,
)
def discard_events(
    session: Session, call: ApiRequest, body: DiscardRequest
) -> ApiResponse[jobs.BulkJob]:
    """Start a job that cancels quarantined events."""
    job_request = body.to_job_request(session, BulkAction.DISCARD, call.principal)
    return jobs.start_or_preview_job(session, call, job_request, dry_run=body.dry_run)
