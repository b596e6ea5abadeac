"""The endpoints with which a producer finds the agents and projects that it may publish to."""

from __future__ import annotations

from typing import Annotated

from pydantic import Field
from sqlalchemy.orm import Session

from blueprints.api_common import ApiRequest, ApiResponse, Router, schemas
from blueprints.api_common.auth import PUBLISH_ACCESS, any_of
from blueprints.api_common.fields import ListQuery, PrintableText, Slug
from blueprints.api_common.responses import NextPageToken, ResponseModel
from blueprints.producers.blueprint import coordination
from blueprints.producers.publish import Presence
from restante.accounts.grants import list_publishable_projects
from restante.context import PAGE_EXAMINED
from restante.errors import LimitReached
from restante.inbox.reading import directory
from restante.permissions.scopes import ScopeAction, TenantScope
from restante.questions.inboxes import NoDefaultInbox, prepare_default_inbox

router = Router(coordination, tag="Publishing")


class DirectoryQuery(ListQuery):
    """The filters and page of the directory."""

    project: Slug | None = Field(
        default=None, description="Return only agents that receive events in this project."
    )
    capability: Annotated[PrintableText, Field(min_length=1, max_length=128)] | None = Field(
        default=None, description="Return only agents that have this capability."
    )


class DirectoryEntry(ResponseModel):
    """An agent that you may publish to."""

    agent_id: str
    name: str = Field(description="The agent's name, which you can use instead of its ID.")
    description: str | None = Field(description="What the agent does, set by an administrator.")
    capabilities: list[str] = Field(description="Labels that are used to route assignments.")
    projects: list[str] = Field(
        description="The projects in which you may publish to the agent, in alphabetical order."
    )
    presence: Presence


class Directory(ResponseModel):
    """A page of agents, sorted by name."""

    agents: list[DirectoryEntry]
    next_page_token: NextPageToken


@router.get(
    "/agents",
    access=PUBLISH_ACCESS,
    summary="List the agents that you may publish to",
    description="Returns the directory: the agents that may read or claim in a project in which "
    "your token may publish. It includes offline, paused and disabled agents, because their "
    "inboxes accept events.\n\n"
    f"One request examines at most {PAGE_EXAMINED:,} agents, so a page can be short or empty. "
    "Continue until `next_page_token` is null.",
    response_examples={
        "basic": {
            "agents": [
                {
                    "agent_id": schemas.AGENT_ID,
                    "name": "reviewer",
                    "description": "Reviews pull requests.",
                    "capabilities": ["review"],
                    "projects": ["main"],
                    "presence": {"mode": "stream", "last_seen_at": schemas.LATER},
                }
            ],
            "next_page_token": None,
        }
    },
)
def list_directory(
    session: Session, call: ApiRequest, query: DirectoryQuery
) -> ApiResponse[Directory]:
    """Return a page of the agents that the caller may publish to."""
    filters = directory.DirectoryQuery(**query.model_dump())
    agents, token = directory.list_directory(session, call.principal, filters)
    return ApiResponse({"agents": agents, "next_page_token": token})


class DefaultQuestionInbox(ResponseModel):
    """The question inbox of the member who approved your login."""

    agent_id: str | None = Field(description="The recipient for questions, if there is one.")
    projects: list[str] = Field(description="The projects in which you may ask.")
    reason: str | None = Field(description="If `agent_id` is null, why, and what to do.")


@router.post(
    "/question-inbox",
    access=PUBLISH_ACCESS,
    summary="Get your default question inbox",
    description="Returns the inbox of the member who approved your login, and creates it on first "
    "use. A client that authenticates with a secret or a key has none.",
    empty_body=True,
    examples={"basic": {}},
    problems=(LimitReached,),
    response_examples={
        "basic": {"agent_id": schemas.AGENT_ID, "projects": ["main"], "reason": None}
    },
)
def prepare_question_inbox(session: Session, call: ApiRequest) -> ApiResponse[DefaultQuestionInbox]:
    """Return the caller's default question inbox, or the reason why it has none."""
    credential_id = call.claims.credential_id
    try:
        inbox, projects = prepare_default_inbox(session, call.principal, credential_id, call.audit)
    except NoDefaultInbox as error:
        return ApiResponse({"agent_id": None, "projects": [], "reason": str(error)})
    return ApiResponse({"agent_id": inbox.public_id, "projects": projects, "reason": None})


class PublishableProjectList(ResponseModel):
    """The projects in which the caller may publish."""

    projects: list[str] = Field(description="The project slugs, in alphabetical order.")


@router.get(
    "/publishable-projects",
    access=any_of(
        ScopeAction.PUBLISH, ScopeAction.READ, ScopeAction.CLAIM, TenantScope.EVENTS_PUBLISH
    ),
    summary="List the projects that you may publish in",
    description="The list follows the caller's grants, so the token does not need the `publish` "
    "scope.",
    response_examples={"one": {"projects": ["main"]}},
)
def list_projects_for_publishing(session: Session, call: ApiRequest) -> PublishableProjectList:
    """Return the projects in which the caller's grants allow publishing."""
    return PublishableProjectList(projects=list_publishable_projects(session, call.principal))
