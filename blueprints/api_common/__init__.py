"""The framework that the JSON API is built on. Start with `endpoint`.

To add an endpoint, decorate a handler with its declaration:

    router = Router(admin, tag="Projects")

    @router.patch(
        "/projects/<slug>",
        access=any_permission(Permission.AGENTS_WRITE),
        summary="Update a project",
        description="Updates a project's settings.",
        examples={"loop limit": {"max_hops": 20}},
        response_examples={"updated": PROJECT_EXAMPLE},
    )
    def update_project(
        session: Session, call: ApiRequest, slug: str, body: UpdateProjectRequest
    ) -> Project:
        changes = body.model_dump(exclude_unset=True)
        return Project.of(change_project(session, call.admin, slug, changes))

The handler's signature names its path variables, body, query and response; see `Handler`. It runs in
one transaction, after the request has been authorized and validated. To fail, it raises a
`RestanteError`, which `problems` renders. The endpoint appears in the OpenAPI document with the
handler's name as its operation id, and with the models' class names as schema names.
"""

from blueprints.api_common.body_limits import BodyLimit
from blueprints.api_common.call import ApiRequest, ApiResponse
from blueprints.api_common.endpoint import Router

__all__ = ["ApiRequest", "ApiResponse", "BodyLimit", "Router"]
