"""Endpoints to create, list and update a tenant's projects."""

from __future__ import annotations

from typing import Annotated, Any, Literal

from pydantic import BeforeValidator, Field

from blueprints.admin.blueprint import admin, any_permission, current_admin
from blueprints.api.call import ApiRequest, ApiResponse
from blueprints.api.endpoint import Endpoint, idempotent
from blueprints.api.fields import (
    AgentAddress,
    ListQuery,
    NextPageToken,
    RequestModel,
    ResponseModel,
    Slug,
    coerce_whole_float,
)
from blueprints.api.schemas import TimestampText
from restante.accounts.projects import (
    MAX_HOPS,
    MAX_KEEP_PAYLOAD_SECONDS,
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
from restante.permissions.principal import DEFAULT_MAX_HOPS
from restante.permissions.roles import Permission
from restante.storage.clock import format_timestamp
from restante.storage.transaction import Session

TAG = "Projects"
_OnQuarantine = Literal["skip", "hold"]
_MAX_HOPS_DESCRIPTION = (
    "The loop limit. An event with more `hops` is stored in quarantine with the reason `loop`."
)
_KEEP_PAYLOAD_DESCRIPTION = (
    "For how many seconds operators can read the payload of a completed event in the console. With "
    "0, the payload is deleted on completion. A change applies to events that complete after it."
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
    unread_after_seconds: (
        Annotated[int, Field(ge=1, le=MAX_UNREAD_SECONDS), BeforeValidator(coerce_whole_float)]
        | None
    ) = Field(
        default=None,
        description="Escalate a pending event that is neither read nor claimed within this many "
        "seconds. Null turns escalation off.",
    )
    unread_escalate_to: AgentAddress = Field(
        default=OPERATORS,
        description="The recipient of escalations: an agent's name or ID, or `operators`.",
    )
    max_hops: Annotated[int, Field(ge=1, le=MAX_HOPS), BeforeValidator(coerce_whole_float)] = Field(
        default=DEFAULT_MAX_HOPS, description=_MAX_HOPS_DESCRIPTION
    )
    keep_payload_seconds: Annotated[
        int, Field(ge=0, le=MAX_KEEP_PAYLOAD_SECONDS), BeforeValidator(coerce_whole_float)
    ] = Field(default=0, description=_KEEP_PAYLOAD_DESCRIPTION)


class Project(ResponseModel):
    """A project of the tenant."""

    project_id: str
    slug: str
    on_quarantine: _OnQuarantine = Field(
        description="Whether an ordering key continues (`skip`) or waits (`hold`) after one of "
        "its events is quarantined."
    )
    unread_after_seconds: int | None = Field(
        description="The number of seconds after which an unread event is escalated. Null if "
        "escalation is off."
    )
    unread_escalate_to: str = Field(
        description="The recipient of escalations: an agent ID, or `operators`."
    )
    max_hops: int = Field(description=_MAX_HOPS_DESCRIPTION)
    keep_payload_seconds: int = Field(description=_KEEP_PAYLOAD_DESCRIPTION)
    created_at: TimestampText


class ProjectList(ResponseModel):
    """A page of projects, sorted by slug."""

    projects: list[Project]
    next_page_token: NextPageToken


PROJECT_EXAMPLE: dict[str, Any] = {
    "project_id": "prj_0198c5a1f3dc7a19a1b3c5d7e9f01235",
    "slug": "main",
    "on_quarantine": "skip",
    "unread_after_seconds": None,
    "unread_escalate_to": OPERATORS,
    "max_hops": DEFAULT_MAX_HOPS,
    "keep_payload_seconds": 0,
    "created_at": "2031-05-01T09:30:00.125000Z",
}


@Endpoint(
    method="POST",
    access=any_permission(Permission.AGENTS_WRITE),
    tag=TAG,
    summary="Create a project",
    description="Creates a project. Grants for all projects (`*`) cover it in tokens that are "
    "issued from now on. A slug that is already taken returns 422.",
    body=CreateProjectRequest,
    examples={"basic": {"slug": "main"}},
    response=Project,
    response_examples={"created": PROJECT_EXAMPLE},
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
    description="Returns the tenant's projects, sorted by slug.",
    query=ListQuery,
    response=ProjectList,
    response_examples={"basic": {"projects": [PROJECT_EXAMPLE], "next_page_token": None}},
    problems=(PageTokenInvalid,),
).route(admin, "/projects")
def list_projects(session: Session, call: ApiRequest) -> ApiResponse:
    """Return a page of the tenant's projects."""
    query: ListQuery = call.query
    page = load_projects(session, current_admin(call), limit=query.limit, token=query.page_token)
    return ApiResponse(
        {
            "projects": list(map(_serialize_project, page.items)),
            "next_page_token": page.next_token,
        }
    )


@Endpoint(
    method="PATCH",
    access=any_permission(Permission.AGENTS_WRITE),
    tag=TAG,
    summary="Update a project",
    description="Updates a project's quarantine, escalation and loop settings. Changing "
    "`on_quarantine` does not release ordering keys that are already held.\n\n"
    "Each unread event is escalated once. An escalation to an agent is an `unread_escalation` "
    "event, and that agent needs a grant in the project. An escalation to `operators` is "
    "recorded for 30 days. The server escalates to operators instead if the agent was removed, "
    "lost its grant or does not read the escalation.",
    body=UpdateProjectRequest,
    examples={
        "hold": {"on_quarantine": "hold"},
        "escalate to operators": {"unread_after_seconds": 3600, "unread_escalate_to": OPERATORS},
        "escalate to an agent": {
            "unread_after_seconds": 900,
            "unread_escalate_to": "agt_0198c5a1f3dc7a19a1b3c5d7e9f01234",
        },
        "turn escalation off": {"unread_after_seconds": None},
        "loop limit": {"max_hops": 20},
    },
    response=Project,
    response_examples={"updated": {**PROJECT_EXAMPLE, "on_quarantine": "hold"}},
    problems=(RecipientRefused,),
).route(admin, "/projects/<slug>")
def update_project(session: Session, call: ApiRequest) -> ApiResponse:
    """Update a project's settings."""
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
        "max_hops": project.max_hops,
        "keep_payload_seconds": project.keep_payload_seconds,
        "created_at": format_timestamp(project.created_at),
    }
