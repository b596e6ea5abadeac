"""Endpoints to read an inbox without claiming: pages after a cursor, single events and statistics.

A reader that never claims acknowledges events by committing through a cursor.
"""

from __future__ import annotations

import hashlib
from typing import Annotated, Any, Literal

from orjson import Fragment
from pydantic import BeforeValidator, Field, WithJsonSchema
from pydantic_core import PydanticCustomError

from blueprints.agents.blueprint import agents, resolve_projects
from blueprints.api import schemas
from blueprints.api.auth import own_agent
from blueprints.api.call import Affects, ApiRequest, ApiResponse
from blueprints.api.endpoint import Endpoint
from blueprints.api.fields import (
    Cursor,
    Epoch,
    QueryCursor,
    QueryLimit,
    QueryModel,
    QueryWait,
    RequestModel,
    ResponseModel,
)
from blueprints.api.schemas import Event, LastError, LastProgress, StoredResult, TimestampText
from restante.errors import CursorGone
from restante.inbox.leasing.commit import commit_through
from restante.inbox.read import ReadRequest, read_event, read_page
from restante.inbox.stats import load_stats
from restante.permissions.scopes import SLUG, ScopeAction
from restante.storage.transaction import Session
from restante_server.extensions import app_state

REVALIDATE_HEADERS = {"Cache-Control": "private, no-cache"}


def _parse_slugs(value: Any) -> list[str]:
    slugs: list[str] = value.split(",")
    if len(slugs) > 50 or not all(SLUG.fullmatch(slug) for slug in slugs):
        raise PydanticCustomError(
            "slugs", "Input should be at most 50 project slugs, with commas between"
        )
    return slugs


QueryProjects = Annotated[
    list[str] | None,
    BeforeValidator(_parse_slugs),
    WithJsonSchema(
        {
            "type": "string",
            "pattern": "^[A-Za-z0-9_-]{1,64}(,[A-Za-z0-9_-]{1,64}){0,49}$",
            "description": "Slugs with commas between; left out: all that are covered.",
        }
    ),
]


class InboxQuery(QueryModel):
    """The query parameters that select a page of events."""

    after_cursor: Annotated[
        QueryCursor | None,
        Field(description="The next_cursor of the page before; left out: the oldest kept."),
    ] = None
    limit: QueryLimit = 10
    projects: QueryProjects = None
    status: Annotated[
        Literal["open"] | None, Field(description="`open` leaves final events out.")
    ] = None
    wait_seconds: QueryWait = 0
    epoch: Epoch | None = None


class StatsQuery(QueryModel):
    """The projects whose events are counted."""

    projects: QueryProjects = None


class InboxPage(ResponseModel):
    """A page of events after the cursor, in commit order."""

    events: list[Event]
    next_cursor: int = Field(description="How far this looked, even where it found nothing.")
    has_more: bool
    claimable: int
    epoch: str
    next_poll_ms: int


class CommitRequest(RequestModel):
    """The cursor up to which the reader has processed all events."""

    through_cursor: Cursor
    epoch: Epoch | None = None


class CommitResponse(ResponseModel):
    """The number of events that were completed. If `has_more` is true, commit again."""

    completed: int
    has_more: bool


class TimelineEntry(ResponseModel):
    """An entry in an event's timeline, such as a release."""

    at: TimestampText
    kind: str
    generation: int
    consumer: str | None
    reason: str | None
    actor: str | None = None


class EventDetail(Event):
    """An event with its result, progress, last error and timeline."""

    result: StoredResult
    progress: LastProgress
    last_error: LastError | None
    failure_signature: str | None = Field(description="The same for failures of one kind.")
    superseded_by: str | None = Field(
        description="The event in which the work of this quarantined one went on."
    )
    timeline: list[TimelineEntry]


class InboxStats(ResponseModel):
    """Event counts for the selected projects. `head`, `oldest_cursor` and `epoch` cover the whole inbox."""

    pending: int
    claimable: int
    scheduled: int
    claimed: int
    quarantined: int
    oldest_pending_age_seconds: float | None
    head: int
    oldest_cursor: int
    epoch: str
    streams: int
    last_seen_at: TimestampText | None
    capped: bool | None = None


@Endpoint(
    method="GET",
    access=own_agent(ScopeAction.READ),
    tag="Inbox",
    summary="Read the inbox after a cursor",
    description="Every event of the covered projects after the cursor, in any state. Reading changes no "
    "event. In the projects that are read, the returned events and those at or below `after_cursor` "
    "count as read in their receipts.",
    query=InboxQuery,
    response=InboxPage,
    response_examples={
        "one": {
            "events": [schemas.EVENT],
            "next_cursor": 1045,
            "has_more": False,
            "claimable": 1,
            "epoch": schemas.EPOCH,
            "next_poll_ms": 968,
        }
    },
    problems=(CursorGone,),
    wait_seconds=lambda call: call.query.wait_seconds,
    supports_etag=True,
    cloud_events=True,
).route(agents, "/inbox")
def read_inbox(session: Session, call: ApiRequest) -> ApiResponse:
    """Return a page of events after a cursor, or 304 if the page matches `If-None-Match`."""
    query: InboxQuery = call.query
    page = read_page(
        session,
        call.principal,
        ReadRequest(
            projects=resolve_projects(call.principal, ScopeAction.READ, query.projects),
            limit=query.limit,
            after_cursor=query.after_cursor,
            open_only=query.status == "open",
            epoch=query.epoch,
        ),
    )
    etag = _compute_etag(page.events, has_more=page.has_more, claimable=page.claimable)
    headers = {"ETag": f"W/{etag}", **REVALIDATE_HEADERS}
    # If there is more to scan, the reader must continue at once, so a long poll must not wait.
    empty = not (page.events or page.claimable or page.has_more)
    if_none_match = call.http_request.environ.get("HTTP_IF_NONE_MATCH", "")
    unchanged = etag in if_none_match or if_none_match == "*"
    has_body = not unchanged and call.http_request.method != "HEAD"
    app_state().read_marks.add(call.principal.id, page.marks if has_body else page.cursor_marks)
    if unchanged:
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


@Endpoint(
    method="POST",
    access=own_agent(ScopeAction.CLAIM),
    tag="Inbox",
    summary="Commit through a cursor",
    description="Completes, in order, at most 1,000 pending events at or below the cursor that were never "
    "claimed: how a reader that only follows the log acknowledges.",
    body=CommitRequest,
    examples={"plain": {"through_cursor": 1045, "epoch": schemas.EPOCH}},
    response=CommitResponse,
    response_examples={"all": {"completed": 12, "has_more": False}},
    problems=(CursorGone,),
).route(agents, "/inbox/commit", changes=Affects.EVENTS)
def commit_cursor(session: Session, call: ApiRequest) -> ApiResponse:
    """Complete the pending, never-claimed events at or below a cursor."""
    completed, has_more = commit_through(
        session, call.principal, call.body.through_cursor, call.body.epoch
    )
    return ApiResponse({"completed": completed, "has_more": has_more})


@Endpoint(
    method="GET",
    access=own_agent(ScopeAction.READ),
    tag="Inbox",
    summary="Read the statistics of the inbox",
    description="Counts are exact up to 10,000; beyond it 10,000 with `capped`.",
    query=StatsQuery,
    response=InboxStats,
    response_examples={
        "busy": {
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
).route(agents, "/inbox/stats")
def get_inbox_stats(session: Session, call: ApiRequest) -> ApiResponse:
    """Return the statistics of the caller's inbox."""
    projects = resolve_projects(call.principal, ScopeAction.READ, call.query.projects)
    return ApiResponse(load_stats(session, call.principal, projects))


@Endpoint(
    method="GET",
    access=own_agent(ScopeAction.READ),
    tag="Inbox",
    summary="Read one event",
    description="The event with its result, its last failure and what departed from the plain path.",
    response=EventDetail,
    response_examples={
        "released once": {
            **schemas.EVENT,
            "result": None,
            "progress": {"step": 3},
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
    cloud_events=True,
).route(agents, "/inbox/<event:event_id>")
def get_event(session: Session, call: ApiRequest) -> ApiResponse:
    """Return one event with its result and timeline."""
    return ApiResponse(read_event(session, call.principal, call.event_id()))
