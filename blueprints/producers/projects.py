"""The endpoint with which a producer finds the projects that it may publish in."""

from __future__ import annotations

from pydantic import Field
from sqlalchemy.orm import Session

from blueprints.api_common.auth import any_of
from blueprints.api_common.call import ApiRequest
from blueprints.api_common.endpoint import Router
from blueprints.api_common.responses import ResponseModel
from blueprints.producers.blueprint import coordination
from restante.accounts.grants import list_publishable_projects
from restante.permissions.scopes import ScopeAction, TenantScope

router = Router(coordination, tag="Publishing")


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
    "scope. If the list has one project, the SDKs use it for events that name no project.",
    response_examples={"one": {"projects": ["main"]}},
)
def list_projects_for_publishing(session: Session, call: ApiRequest) -> PublishableProjectList:
    """Return the projects in which the caller's grants allow publishing."""
    return PublishableProjectList(projects=list_publishable_projects(session, call.principal))
