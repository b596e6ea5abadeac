"""Endpoints to manage a tenant's services: clients that publish or administer, and have no inbox."""

from __future__ import annotations

from typing import Annotated, Any

from pydantic import Field
from sqlalchemy.orm import Session

from blueprints.admin.agents import ClientsQuery, Grants, Name, Status, build_state_endpoint
from blueprints.admin.blueprint import admin, any_permission
from blueprints.api_common import ApiRequest, Router, responses, schemas
from blueprints.api_common.endpoint import Endpoint
from blueprints.api_common.fields import RequestModel
from blueprints.api_common.idempotency import reject_idempotency_key
from restante.accounts.clients import read_client
from restante.accounts.grants import get_grants, read_grants, replace_grants
from restante.accounts.services import add_service
from restante.errors import LimitReached
from restante.models.accounts import ClientStatus, PrincipalKind
from restante.operations.offboarding import set_status
from restante.permissions.roles import Permission

router = Router(admin, tag="Services")


class CreateServiceRequest(RequestModel):
    """The name and scopes of a new service."""

    name: Name = Field(
        description="A name that is unique among agents and services, including removed ones."
    )
    scopes: Annotated[Grants, Field(min_length=1)] = Field(
        description="The scopes that the service may request."
    )


class CreateServiceResponse(responses.ResponseModel):
    """The new service and its client secret, which is returned only once."""

    service_id: responses.PublicId
    client_id: responses.PublicId
    client_secret: str


class Service(responses.ResponseModel):
    """A service of the tenant."""

    service_id: responses.PublicId
    name: str
    status: Status
    created_at: responses.UtcTimestamp


class ServiceDetail(Service):
    """A service of the tenant, with its scopes."""

    scopes: list[str]


class ServiceList(responses.ResponseModel):
    """A page of services, sorted by name."""

    services: responses.PageItems[Service]
    next_page_token: responses.NextPageToken


_SERVICE_EXAMPLE: dict[str, Any] = {
    "service_id": schemas.SERVICE_ID,
    "name": "ci",
    "status": "active",
    "created_at": schemas.CREATED_AT,
}


@router.post(
    "/services",
    access=any_permission(Permission.AGENTS_WRITE),
    summary="Create a service",
    description="Creates a service and returns its client secret. You also need the "
    "`tenant:grants:write` scope, and you can grant only scopes that your own token has. A name "
    "that is already taken returns 422.\n\n"
    "This endpoint does not accept an `Idempotency-Key`, because the response contains a secret. "
    "If you lose the response, find the service by name and create a new credential for it.",
    examples={"producer": {"name": "ci", "scopes": ["tenant:events:publish"]}},
    response_examples={
        "created": {
            "service_id": schemas.SERVICE_ID,
            "client_id": schemas.SERVICE_ID,
            "client_secret": schemas.CLIENT_SECRET,
        }
    },
    status=201,
    problems=(LimitReached,),
)
def create_service(
    session: Session, call: ApiRequest, body: CreateServiceRequest
) -> CreateServiceResponse:
    """Create a service and return its client secret."""
    reject_idempotency_key(call)
    service = add_service(session, call.admin, name=body.name, scopes=body.scopes)
    return CreateServiceResponse.of(service)


@router.get(
    "/services",
    access=any_permission(Permission.AGENTS_READ),
    summary="List services",
    description="Returns the tenant's services, sorted by name.",
    response_examples={"basic": {"services": [_SERVICE_EXAMPLE], "next_page_token": None}},
)
def list_services(session: Session, call: ApiRequest, query: ClientsQuery) -> ServiceList:
    """Return a page of the tenant's services."""
    return ServiceList.of(query.load_page(session, call, PrincipalKind.SERVICE))


@router.get(
    "/services/<service_id>",
    access=any_permission(Permission.AGENTS_READ),
    summary="Get a service",
    description="Returns a service with its status and scopes.",
    response_examples={"basic": {**_SERVICE_EXAMPLE, "scopes": ["tenant:events:publish"]}},
)
def get_service(session: Session, call: ApiRequest, service_id: str) -> ServiceDetail:
    """Return one service with its scopes."""
    service = read_client(session, call.admin, PrincipalKind.SERVICE, service_id)
    scopes = sorted(map(str, get_grants(session, service.id)))
    return ServiceDetail.of(service, scopes=scopes)


class ReplaceServiceGrantsRequest(RequestModel):
    """The complete list of grants that replaces the service's current grants."""

    grants: Grants = Field(description="`agent:<project>:publish` scopes and `tenant:` scopes.")


class ServiceGrants(responses.ResponseModel):
    """The service's grants, sorted and without duplicates."""

    service_id: str
    grants: list[str]


_GRANTS_EXAMPLE: dict[str, Any] = {
    "service_id": schemas.SERVICE_ID,
    "grants": ["agent:main:publish"],
}


@router.get(
    "/services/<service_id>/grants",
    access=any_permission(Permission.GRANTS_READ, Permission.AGENTS_READ),
    summary="Get a service's grants",
    description="Returns the scopes that the service may request.",
    response_examples={"basic": _GRANTS_EXAMPLE},
)
def get_service_grants(session: Session, call: ApiRequest, service_id: str) -> ServiceGrants:
    """Return a service's grants."""
    grants = read_grants(session, call.admin, service_id, kind=PrincipalKind.SERVICE)
    return ServiceGrants(service_id=service_id, grants=grants)


@router.put(
    "/services/<service_id>/grants",
    access=any_permission(Permission.GRANTS_WRITE),
    summary="Replace a service's grants",
    description="Replaces all of a service's grants. You also need the `tenant:agents:write` "
    "scope, and you can add only scopes that your own token has. The change applies to existing "
    "tokens, except that a token with fixed scopes gains none.",
    examples={"one project": {"grants": ["agent:main:publish"]}},
    response_examples={"replaced": _GRANTS_EXAMPLE},
)
def replace_service_grants(
    session: Session, call: ApiRequest, service_id: str, body: ReplaceServiceGrantsRequest
) -> ServiceGrants:
    """Replace all of a service's grants."""
    grants = replace_grants(
        session, call.admin, service_id, body.grants, kind=PrincipalKind.SERVICE
    )
    return ServiceGrants(service_id=service_id, grants=grants)


def _status_endpoint(rule: str, summary: str, description: str, status: str) -> Endpoint:
    example = {**_SERVICE_EXAMPLE, "status": status}
    return build_state_endpoint(router, rule, summary, description, example)


@_status_endpoint(
    "/services/<service_id>/disable",
    "Disable a service",
    "Blocks the service's access. Its tokens stop working, and it cannot get new ones.",
    "disabled",
)
def disable_service(session: Session, call: ApiRequest, service_id: str) -> Service:
    """Block a service's access until it is enabled again."""
    return _change_status(session, call, service_id, ClientStatus.DISABLED)


@_status_endpoint(
    "/services/<service_id>/enable",
    "Enable a service",
    "Restores a disabled service's access, with its existing credentials and scopes.",
    "active",
)
def enable_service(session: Session, call: ApiRequest, service_id: str) -> Service:
    """Restore a disabled service's access."""
    return _change_status(session, call, service_id, ClientStatus.ACTIVE)


@_status_endpoint(
    "/services/<service_id>/remove",
    "Remove a service",
    "Permanently removes a service and revokes its credentials and scopes. Its name cannot be "
    "reused.",
    "removed",
)
def remove_service(session: Session, call: ApiRequest, service_id: str) -> Service:
    """Remove a service permanently."""
    return _change_status(session, call, service_id, ClientStatus.REMOVED)


def _change_status(
    session: Session, call: ApiRequest, service_id: str, status: ClientStatus
) -> Service:
    return Service.of(set_status(session, call.admin, PrincipalKind.SERVICE, service_id, status))
