"""Endpoints to create, list and update a tenant's projects."""

from __future__ import annotations

from typing import Annotated, Any, Literal

from pydantic import Field
from sqlalchemy.orm import Session

from blueprints.admin.blueprint import admin, any_permission
from blueprints.api_common import ApiRequest, Router, responses
from blueprints.api_common.fields import JSON_INT, Backoff, ListQuery, RequestModel, Slug
from blueprints.api_common.idempotency import run_once
from restante.accounts import projects as tenant_projects
from restante.accounts.projects import list_projects as load_projects
from restante.errors import LimitReached
from restante.models.accounts import (
    DEFAULT_KEEP_PAYLOAD_DAYS,
    DEFAULT_KEEP_PAYLOAD_SECONDS,
    DEFAULT_MAX_HOPS,
)
from restante.permissions.roles import Permission

router = Router(admin, tag="Projects")


_OnQuarantine = Literal["skip", "hold"]
_MAX_HOPS_DESCRIPTION = (
    "The loop limit. An event with more `hops` is stored in quarantine with the reason `loop`."
)
_KEEP_PAYLOAD_DESCRIPTION = (
    "For how many seconds members can read the payload of a completed event in the console. With "
    "0, the payload is deleted on completion. A change applies to events that complete after it."
)
_MAX_ATTEMPTS_DESCRIPTION = (
    "The `max_attempts` of new events that do not set their own. Null means the server's default."
)
_BACKOFF_DESCRIPTION = (
    "The `backoff` of new events that do not set their own. Null means the default delays of "
    "about 5 seconds, 50 seconds, 8 minutes and then 1 hour."
)


class CreateProjectRequest(RequestModel):
    """A project to create."""

    slug: Slug = Field(
        description="The name that identifies the project in scopes and requests. It cannot be "
        "changed later."
    )


class UpdateProjectRequest(RequestModel):
    """Changes to a project. Omitted fields are unchanged."""

    on_quarantine: _OnQuarantine = Field(
        default="skip",
        description="Controls an ordering key after one of its events is quarantined. With "
        "`skip`, the next event can be claimed. With `hold`, later events wait until the "
        "quarantined event is redriven or discarded.",
    )
    max_hops: Annotated[int, Field(ge=1, le=tenant_projects.MAX_HOPS), JSON_INT] = Field(
        default=DEFAULT_MAX_HOPS, description=_MAX_HOPS_DESCRIPTION
    )
    keep_payload_seconds: Annotated[
        int, Field(ge=0, le=tenant_projects.MAX_KEEP_PAYLOAD_SECONDS), JSON_INT
    ] = Field(default=DEFAULT_KEEP_PAYLOAD_SECONDS, description=_KEEP_PAYLOAD_DESCRIPTION)
    max_attempts: Annotated[int, Field(ge=1, le=tenant_projects.MAX_ATTEMPTS), JSON_INT] | None = (
        Field(default=None, description=_MAX_ATTEMPTS_DESCRIPTION)
    )
    backoff: Backoff | None = Field(default=None, description=_BACKOFF_DESCRIPTION)


class Project(responses.ResponseModel):
    """A project of the tenant."""

    project_id: responses.PublicId
    slug: str
    on_quarantine: _OnQuarantine = Field(
        description="Whether an ordering key continues (`skip`) or waits (`hold`) after one of "
        "its events is quarantined."
    )
    max_hops: int = Field(description=_MAX_HOPS_DESCRIPTION)
    keep_payload_seconds: int = Field(description=_KEEP_PAYLOAD_DESCRIPTION)
    max_attempts: int | None = Field(description=_MAX_ATTEMPTS_DESCRIPTION)
    backoff: Backoff | None = Field(description=_BACKOFF_DESCRIPTION)
    created_at: responses.UtcTimestamp


class ProjectList(responses.ResponseModel):
    """A page of projects, sorted by slug."""

    projects: responses.PageItems[Project]
    next_page_token: responses.NextPageToken


PROJECT_EXAMPLE: dict[str, Any] = {
    "project_id": "prj_0198c5a1f3dc7a19a1b3c5d7e9f01235",
    "slug": "main",
    "on_quarantine": "skip",
    "max_hops": DEFAULT_MAX_HOPS,
    "keep_payload_seconds": DEFAULT_KEEP_PAYLOAD_SECONDS,
    "max_attempts": None,
    "backoff": None,
    "created_at": "2031-05-01T09:30:00.125000Z",
}


@router.post(
    "/projects",
    access=any_permission(Permission.AGENTS_WRITE),
    summary="Create a project",
    description="Creates a project, which keeps the payloads of completed events for "
    f"{DEFAULT_KEEP_PAYLOAD_DAYS} days. Grants for all projects (`*`) cover it in tokens that are "
    "issued from now on. A slug that is already taken returns 422.",
    examples={"basic": {"slug": "main"}},
    response_examples={"created": PROJECT_EXAMPLE},
    status=201,
    problems=(LimitReached,),
    idempotent=True,
)
def create_project(session: Session, call: ApiRequest, body: CreateProjectRequest) -> Project:
    """Create a project."""
    slug = run_once(
        session, call, lambda: tenant_projects.add_project(session, call.admin, body.slug).slug
    )
    return Project.of(tenant_projects.read_project(session, call.admin, slug))


@router.get(
    "/projects",
    access=any_permission(Permission.AGENTS_READ),
    summary="List projects",
    description="Returns the tenant's projects, sorted by slug.",
    response_examples={"basic": {"projects": [PROJECT_EXAMPLE], "next_page_token": None}},
)
def list_projects(session: Session, call: ApiRequest, query: ListQuery) -> ProjectList:
    """Return a page of the tenant's projects."""
    page = load_projects(session, call.admin, **query.paging)
    return ProjectList.of(page)


@router.patch(
    "/projects/<slug>",
    access=any_permission(Permission.AGENTS_WRITE),
    summary="Update a project",
    description="Updates a project's retry, quarantine and loop settings. Changing "
    "`on_quarantine` does not release ordering keys that are already held.",
    examples={
        "hold": {"on_quarantine": "hold"},
        "loop limit": {"max_hops": 20},
        "retries": {"max_attempts": 10, "backoff": {"base_seconds": 30, "max_seconds": 600}},
    },
    response_examples={"updated": {**PROJECT_EXAMPLE, "on_quarantine": "hold"}},
)
def update_project(
    session: Session, call: ApiRequest, slug: str, body: UpdateProjectRequest
) -> Project:
    """Update a project's settings."""
    changes = body.model_dump(exclude_unset=True)
    return Project.of(tenant_projects.change_project(session, call.admin, slug, changes))
