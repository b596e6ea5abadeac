"""Endpoints to read an inbox without claiming: pages after a cursor, single events and statistics.

A reader that never claims acknowledges events by committing through a cursor.
"""

from __future__ import annotations

import hashlib
from typing import Annotated, Any, Literal

from orjson import Fragment
from pydantic import BeforeValidator, Field, WithJsonSchema
from pydantic_core import PydanticCustomError
from sqlalchemy.orm import Session

from blueprints.agents.blueprint import agents, resolve_projects
from blueprints.api_common import ApiRequest, ApiResponse, Router, fields, schemas
from blueprints.api_common.auth import own_agent
from blueprints.api_common.call import REVALIDATE_HEADERS
from blueprints.api_common.responses import ResponseModel, UtcTimestamp
from restante.errors import CursorGone
from restante.ids import Prefix, parse_id
from restante.inbox.leasing.cursor_commit import commit_through
from restante.inbox.reading.event_counts import load_stats
from restante.inbox.reading.read import ReadRequest, read_event, read_page
from restante.permissions.scopes import SLUG, ScopeAction

router = Router(agents, tag="Inbox", delivery=True)


def _parse_slugs(value: Any) -> list[str]:
    slugs: list[str] = value.split(",")
    if len(slugs) > 50 or not all(SLUG.fullmatch(slug) for slug in slugs):
        raise PydanticCustomError(
            "slugs", "must be a comma-separated list of at most 50 project slugs"
        )
    return slugs


QueryProjects = Annotated[
    list[str] | None,
    BeforeValidator(_parse_slugs),
    WithJsonSchema(
        {
            "type": "string",
            "pattern": "^[A-Za-z0-9_-]{1,64}(,[A-Za-z0-9_-]{1,64}){0,49}$",
            "description": "A comma-separated list of project slugs. Defaults to all projects "
            "that the token covers.",
        }
    ),
]


class InboxQuery(fields.QueryModel):
    """The query parameters that select a page of events."""

    after_cursor: fields.QueryCursor | None = Field(
        default=None,
        description="The `next_cursor` of the previous page. Omit it to start at the oldest "
        "retained event.",
    )
    limit: fields.QueryLimit = 10
    projects: QueryProjects = None
    status: Literal["open"] | None = Field(
        default=None, description="Set to `open` to omit events that have reached a final status."
    )
    wait_seconds: fields.QueryWait = 0
    epoch: fields.Epoch = None


class StatsQuery(fields.QueryModel):
    """The projects whose events are counted."""

    projects: QueryProjects = None
    last_claim: bool = Field(default=False, description="Whether to return `last_claimed_at`.")


class InboxPage(ResponseModel):
    """A page of events after the cursor, in commit order."""

    events: list[schemas.Event]
    next_cursor: int = Field(
        description="The `after_cursor` for the next request. It can advance even if the page is "
        "empty."
    )
    has_more: bool = Field(description="Whether to request the next page immediately.")
    claimable: int = Field(description="The number of events that can be claimed now, up to 100.")
    epoch: str = Field(
        description="Identifies the inbox's history, and changes when the database is restored. "
        "Save it with the cursor."
    )
    next_poll_ms: int = Field(description="How long to wait before the next poll, in milliseconds.")


class CommitRequest(fields.RequestModel):
    """The cursor up to which the reader has processed all events."""

    through_cursor: fields.Cursor = Field(
        description="The sequence number of the last event that you processed."
    )
    epoch: fields.Epoch = None


class CommitResponse(ResponseModel):
    """The number of events that were completed."""

    completed: int
    has_more: bool = Field(description="Whether more events remain. If true, repeat the request.")


class TimelineEntry(ResponseModel):
    """An entry in an event's timeline, such as a release."""

    at: UtcTimestamp
    kind: str = Field(
        description="The kind of entry, such as `lease_expired`, `released`, `quarantined` or "
        "`redriven`."
    )
    generation: int = Field(description="The event's claim generation at the time.")
    consumer: str | None
    reason: str | None
    actor: str | None = Field(
        default=None,
        description="The ID of the caller that performed the action, if it was recorded.",
    )
    outcome: str | None = Field(default=None, description="The `outcome` of a failed attempt.")
    reference: str | None = Field(default=None, description="The `reference` of a failed attempt.")


class EventDetail(schemas.Event):
    """An event with its result, progress, last error and timeline."""

    result: schemas.StoredResult
    answered_by: schemas.StoredAnsweredBy
    progress: schemas.LastProgress
    last_error: schemas.LastError | None
    failure_signature: str | None = Field(
        description="A hash that is the same for events that failed with similar errors."
    )
    superseded_by: str | None = Field(
        description="The ID of the event that replaced this quarantined event."
    )
    timeline: list[TimelineEntry] = Field(
        description="The last 50 notable changes, such as releases, expired leases and redrives."
    )


class InboxStats(ResponseModel):
    """Event counts for the selected projects, and the state of the whole inbox."""

    pending: int = Field(
        description="The number of waiting events, including those that cannot be claimed yet."
    )
    claimable: int = Field(description="The number of events that can be claimed now.")
    scheduled: int
    claimed: int
    quarantined: int
    oldest_pending_age_seconds: float | None = Field(
        description="The age of the oldest pending event, in seconds. Null if no event is pending."
    )
    head: int = Field(description="The latest sequence number in the inbox, or 0.")
    oldest_cursor: int = Field(description="The smallest valid cursor. An older cursor gets 410.")
    epoch: str = Field(
        description="Identifies the inbox's history, and changes when the database is restored."
    )
    streams: int = Field(description="The number of notification streams that the agent has open.")
    last_seen_at: UtcTimestamp | None
    last_claimed_at: UtcTimestamp | None = Field(
        default=None,
        description="Present with `last_claim`. When the agent last claimed an event, or completed "
        "one without a claim. Only the latest 10,000 events count. For an event that was released "
        "twice in a row without a delay, only the first claim counts.",
    )
    capped: bool | None = Field(default=None, description="Present if a count stopped at 10,000.")
    throttled_until: UtcTimestamp | None = Field(
        default=None,
        description="Present if the agent has reached its `max_claims_per_hour`. It can claim "
        "again at this time.",
    )


@router.get(
    "/inbox",
    access=own_agent(ScopeAction.READ),
    summary="List inbox events",
    description="Returns the events after a cursor, in any status, without claiming them. Set "
    "`wait_seconds` to long-poll. The server does not store the cursor.",
    response_examples={
        "basic": {
            "events": [schemas.EVENT],
            "next_cursor": 1045,
            "has_more": False,
            "claimable": 1,
            "epoch": schemas.EPOCH,
            "next_poll_ms": 968,
        }
    },
    problems=(CursorGone,),
    supports_etag=True,
)
def read_inbox(session: Session, call: ApiRequest, query: InboxQuery) -> ApiResponse[InboxPage]:
    """Return a page of events after a cursor, or 304 if the page matches `If-None-Match`."""
    wanted = ReadRequest(
        projects=resolve_projects(call.principal, ScopeAction.READ, query.projects),
        limit=query.limit,
        after_cursor=query.after_cursor,
        open_only=query.status == "open",
        epoch=query.epoch,
    )
    page = read_page(session, call.principal, wanted)
    etag = _compute_etag(page.events, has_more=page.has_more, claimable=page.claimable)
    headers = {"ETag": f"W/{etag}", **REVALIDATE_HEADERS}
    # If there is more to scan, the reader must continue at once, so a long poll must not wait.
    empty = not (page.events or page.claimable or page.has_more)
    if_none_match = call.http_request.environ.get("HTTP_IF_NONE_MATCH", "")
    if etag in if_none_match or if_none_match == "*":
        return ApiResponse(b"", 304, headers, empty=empty)
    content = {
        "events": [Fragment(event) for event in page.events],
        "next_cursor": page.next_cursor,
        "has_more": page.has_more,
        "claimable": page.claimable,
        "epoch": page.epoch,
        "next_poll_ms": page.next_poll_ms,
    }
    return ApiResponse(content, 200, headers, empty=empty)


def _compute_etag(events: list[bytes], *, has_more: bool, claimable: int) -> str:
    digest = hashlib.blake2b(b"\n".join(events), digest_size=16)
    digest.update(b"%d %d" % (has_more, claimable))
    return f'"{digest.hexdigest()}"'


@router.post(
    "/inbox/commit",
    access=own_agent(ScopeAction.CLAIM),
    summary="Commit a cursor",
    description="Completes the pending events up to and including a cursor, at most 1,000 per "
    "request. Use it instead of acks if your agent reads the inbox without claiming. Events that "
    "have ever been claimed are not affected.",
    examples={"basic": {"through_cursor": 1045, "epoch": schemas.EPOCH}},
    response_examples={"all fields": {"completed": 12, "has_more": False}},
    problems=(CursorGone,),
)
def commit_cursor(session: Session, call: ApiRequest, body: CommitRequest) -> CommitResponse:
    """Complete the pending, never-claimed events at or below a cursor."""
    completed, has_more = commit_through(session, call.principal, body.through_cursor, body.epoch)
    return CommitResponse(completed=completed, has_more=has_more)


@router.get(
    "/inbox/stats",
    access=own_agent(ScopeAction.READ),
    summary="Get inbox statistics",
    description="Returns the numbers of pending, scheduled, claimed and quarantined events. "
    "Counts stop at 10,000.",
    response_examples={
        "basic": {
            "pending": 12,
            "claimable": 9,
            "scheduled": 1,
            "claimed": 2,
            "quarantined": 0,
            "oldest_pending_age_seconds": 3.25,
            "head": 1045,
            "oldest_cursor": 0,
            "epoch": schemas.EPOCH,
            "streams": 1,
            "last_seen_at": schemas.CREATED_AT,
        }
    },
)
def get_inbox_stats(
    session: Session, call: ApiRequest, query: StatsQuery
) -> ApiResponse[InboxStats]:
    """Return the statistics of the caller's inbox."""
    projects = resolve_projects(call.principal, ScopeAction.READ, query.projects)
    stats = load_stats(session, call.principal, projects, last_claim=query.last_claim)
    return ApiResponse(stats)


@router.get(
    "/inbox/<event:event_id>",
    access=own_agent(ScopeAction.READ),
    summary="Get an event",
    description="Returns an event with its result, progress, last error and timeline.",
    response_examples={
        "released once": {
            **schemas.EVENT,
            "result": None,
            "answered_by": None,
            "progress": {"pages": 3},
            "last_error": None,
            "failure_signature": None,
            "superseded_by": None,
            "timeline": [
                {
                    "at": schemas.CREATED_AT,
                    "kind": "released",
                    "generation": 1,
                    "consumer": "laptop-a",
                    "reason": None,
                }
            ],
        }
    },
)
def get_event(session: Session, call: ApiRequest, event_id: str) -> ApiResponse[EventDetail]:
    """Return one event with its result and timeline."""
    return ApiResponse(read_event(session, call.principal, parse_id(Prefix.EVENT, event_id)))
