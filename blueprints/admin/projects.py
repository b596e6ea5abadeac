"""Endpoints to create, list and update a tenant's projects."""

from __future__ import annotations

from typing import Annotated, Any, Literal

from pydantic import BeforeValidator, Field

from blueprints.admin.blueprint import admin, any_permission, current_admin
from blueprints.api.call import ApiRequest, ApiResponse
from blueprints.api.endpoint import Endpoint, idempotent
from blueprints.api.fields import (
    IdText,
    ListQuery,
    RequestModel,
    ResponseModel,
    Slug,
    coerce_whole_float,
)
from blueprints.api.schemas import TimestampText
from restante.accounts.projects import (
    MAX_UNREAD_SECONDS,
    OPERATORS,
    ProjectSettings,
    add_project,
    change_project,
    read_project,
)
from restante.accounts.projects import (
    list_projects as load_projects,
)
from restante.errors import (
    IdempotencyInFlight,
    IdempotencyKeyReused,
    PageTokenInvalid,
    RecipientRefused,
)
from restante.inbox.envelope import format_timestamp
from restante.permissions.roles import Permission
from restante.storage.transaction import Session

TAG = "Administration"
_OnQuarantine = Literal["skip", "hold"]


class CreateProjectRequest(RequestModel):
    """The new project's slug. It cannot be changed later, because scopes refer to it."""

    slug: Slug


class UpdateProjectRequest(RequestModel):
    """Changes to a project. Omitted fields are unchanged. A null `unread_after_seconds` ends escalation."""

    on_quarantine: _OnQuarantine = "skip"
    unread_after_seconds: (
        Annotated[int, Field(ge=1, le=MAX_UNREAD_SECONDS), BeforeValidator(coerce_whole_float)]
        | None
    ) = None
    unread_escalate_to: IdText = OPERATORS


class Project(ResponseModel):
    """A project of the tenant."""

    project_id: str
    slug: str
    on_quarantine: _OnQuarantine
    unread_after_seconds: int | None
    unread_escalate_to: str
    created_at: TimestampText


class ProjectList(ResponseModel):
    """A page of projects, sorted by slug."""

    projects: list[Project]
    next_page_token: str | None


PROJECT_EXAMPLE: dict[str, Any] = {
    "project_id": "prj_0198c5a1f3dc7a19a1b3c5d7e9f01235",
    "slug": "main",
    "on_quarantine": "skip",
    "unread_after_seconds": None,
    "unread_escalate_to": OPERATORS,
    "created_at": "2031-05-01T09:30:00.125000Z",
}


@Endpoint(
    method="POST",
    access=any_permission(Permission.AGENTS_WRITE),
    tag=TAG,
    summary="Create a project",
    description="Its slug stays; scopes are written for it. What is granted for `*` covers it from now on, "
    "in tokens that are issued from now on. A slug that the tenant has is 422.",
    body=CreateProjectRequest,
    examples={"plain": {"slug": "main"}},
    response=Project,
    response_examples={"made": PROJECT_EXAMPLE},
    status=201,
    problems=(IdempotencyKeyReused, IdempotencyInFlight),
    idempotent=True,
).route(admin, "/projects")
def create_project(session: Session, call: ApiRequest) -> ApiResponse:
    """Create a project."""
    caller = current_admin(call)
    return idempotent(
        session,
        call,
        lambda: add_project(session, caller, call.body.slug).slug,
        render=lambda slug: _serialize_project(read_project(session, caller, slug)),
    )


@Endpoint(
    method="GET",
    access=any_permission(Permission.AGENTS_READ),
    tag=TAG,
    summary="List projects",
    description="The projects of the tenant, by slug.",
    query=ListQuery,
    response=ProjectList,
    response_examples={"one": {"projects": [PROJECT_EXAMPLE], "next_page_token": None}},
    problems=(PageTokenInvalid,),
).route(admin, "/projects")
def list_projects(session: Session, call: ApiRequest) -> ApiResponse:
    """Return a page of the tenant's projects."""
    query: ListQuery = call.query
    page = load_projects(session, current_admin(call), limit=query.limit, token=query.page_token)
    return ApiResponse(
        {
            "projects": list(map(_serialize_project, page.projects)),
            "next_page_token": page.next_page_token,
        }
    )


@Endpoint(
    method="PATCH",
    access=any_permission(Permission.AGENTS_WRITE),
    tag=TAG,
    summary="Change a project",
    description="`on_quarantine` says what an event that goes into quarantine from now on does to those that "
    "wait behind it under its ordering key: `skip`, the next of them can be claimed; `hold`, they wait until "
    "it is redriven or discarded. A key that is held already stays held until then.\n\n"
    "An event that is pending, was never claimed and not read for `unread_after_seconds` is told, once, to "
    "`unread_escalate_to`: an agent that has the project gets an event `unread_escalation` that names it, "
    "for `operators` it is noted, for 30 days. So it is for them where that agent does not read its own "
    "mail either, is removed, or has lost the project.",
    body=UpdateProjectRequest,
    examples={
        "hold": {"on_quarantine": "hold"},
        "to the operators": {"unread_after_seconds": 3600, "unread_escalate_to": OPERATORS},
        "to an agent": {
            "unread_after_seconds": 900,
            "unread_escalate_to": "agt_0198c5a1f3dc7a19a1b3c5d7e9f01234",
        },
        "no more": {"unread_after_seconds": None},
    },
    response=Project,
    response_examples={"changed": {**PROJECT_EXAMPLE, "on_quarantine": "hold"}},
    problems=(RecipientRefused,),
).route(admin, "/projects/<slug>")
def update_project(session: Session, call: ApiRequest) -> ApiResponse:
    """Update a project's quarantine and escalation settings."""
    body: UpdateProjectRequest = call.body
    changes = {name: getattr(body, name) for name in body.model_fields_set}
    project = change_project(session, current_admin(call), call.path["slug"], changes)
    return ApiResponse(_serialize_project(project))


def _serialize_project(project: ProjectSettings) -> dict[str, Any]:
    return {
        "project_id": project.public_id,
        "slug": project.slug,
        "on_quarantine": project.on_quarantine,
        "unread_after_seconds": project.unread_after_seconds,
        "unread_escalate_to": project.unread_escalate_to,
        "created_at": format_timestamp(project.created_at),
    }
