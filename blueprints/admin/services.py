"""Endpoints to manage a tenant's services: clients that publish or administer, and have no inbox."""

from __future__ import annotations

from typing import Annotated, Any

from pydantic import Field

from blueprints.admin.agents import (
    SECRET_EXAMPLE,
    ClientsQuery,
    Grants,
    Name,
    Status,
    build_state_endpoint,
    client_list_response,
    new_client_response,
)
from blueprints.admin.blueprint import admin, any_permission, current_admin
from blueprints.api import schemas
from blueprints.api.call import ApiRequest, ApiResponse
from blueprints.api.endpoint import Endpoint, reject_idempotency_key
from blueprints.api.fields import NextPageToken, RequestModel, ResponseModel
from blueprints.api.schemas import TimestampText
from restante.accounts.clients import Client, ClientStatus, read_client, set_status
from restante.accounts.grants import get_grants
from restante.accounts.services import add_service
from restante.errors import PageTokenInvalid
from restante.permissions.principal import PrincipalKind
from restante.permissions.roles import Permission
from restante.storage.clock import format_timestamp
from restante.storage.transaction import Session

TAG = "Services"


class CreateServiceRequest(RequestModel):
    """The name and scopes of a new service."""

    name: Name = Field(
        description="A name that is unique among the tenant's services, including removed ones."
    )
    scopes: Annotated[Grants, Field(min_length=1)] = Field(
        description="The scopes that the service may request. They cannot be changed later."
    )


class CreateServiceResponse(ResponseModel):
    """The new service and its client secret, which is returned only once."""

    service_id: str
    client_id: str
    client_secret: str


class Service(ResponseModel):
    """A service of the tenant."""

    service_id: str
    name: str
    status: Status
    created_at: TimestampText


class ServiceDetail(Service):
    """A service of the tenant, with its scopes."""

    scopes: list[str]


class ServiceList(ResponseModel):
    """A page of services, sorted by name."""

    services: list[Service]
    next_page_token: NextPageToken


_SERVICE_EXAMPLE: dict[str, Any] = {
    "service_id": schemas.SERVICE_ID,
    "name": "ci",
    "status": "active",
    "created_at": schemas.CREATED_AT,
}


@Endpoint(
    method="POST",
    access=any_permission(Permission.AGENTS_WRITE),
    tag=TAG,
    summary="Create a service",
    description="Creates a service and returns its client secret. You also need the "
    "`tenant:grants:write` scope, and you can grant only scopes that your own token has. A name "
    "that is already taken returns 422.\n\n"
    "This endpoint does not accept an `Idempotency-Key`, because the response contains a secret. "
    "If you lose the response, find the service by name and create a new credential for it.",
    body=CreateServiceRequest,
    examples={"producer": {"name": "ci", "scopes": ["tenant:events:publish"]}},
    response=CreateServiceResponse,
    response_examples={
        "created": {
            "service_id": schemas.SERVICE_ID,
            "client_id": schemas.SERVICE_ID,
            "client_secret": SECRET_EXAMPLE,
        }
    },
    status=201,
).route(admin, "/services")
def create_service(session: Session, call: ApiRequest) -> ApiResponse:
    """Create a service and return its client secret."""
    reject_idempotency_key(call)
    service = add_service(
        session, current_admin(call), name=call.body.name, scopes=call.body.scopes
    )
    return new_client_response(PrincipalKind.SERVICE, service)


@Endpoint(
    method="GET",
    access=any_permission(Permission.AGENTS_READ),
    tag=TAG,
    summary="List services",
    description="Returns the tenant's services, sorted by name.",
    query=ClientsQuery,
    response=ServiceList,
    response_examples={"basic": {"services": [_SERVICE_EXAMPLE], "next_page_token": None}},
    problems=(PageTokenInvalid,),
).route(admin, "/services")
def list_services(session: Session, call: ApiRequest) -> ApiResponse:
    """Return a page of the tenant's services."""
    return client_list_response(session, call, PrincipalKind.SERVICE, _serialize_service)


@Endpoint(
    method="GET",
    access=any_permission(Permission.AGENTS_READ),
    tag=TAG,
    summary="Get a service",
    description="Returns a service with its status and scopes.",
    response=ServiceDetail,
    response_examples={"basic": {**_SERVICE_EXAMPLE, "scopes": ["tenant:events:publish"]}},
).route(admin, "/services/<service_id>")
def get_service(session: Session, call: ApiRequest) -> ApiResponse:
    """Return one service with its scopes."""
    service = read_client(
        session, current_admin(call), PrincipalKind.SERVICE, call.path["service_id"]
    )
    scopes = sorted(map(str, get_grants(session, service.id)))
    return ApiResponse({**_serialize_service(service), "scopes": scopes})


def _status_endpoint(summary: str, description: str, status: str) -> Endpoint:
    row = {**_SERVICE_EXAMPLE, "status": status}
    return build_state_endpoint(summary, description, tag=TAG, response_model=Service, example=row)


@_status_endpoint(
    "Disable a service",
    "Blocks the service's access. Its tokens stop working, and it cannot get new ones.",
    "disabled",
).route(admin, "/services/<service_id>/disable")
def disable_service(session: Session, call: ApiRequest) -> ApiResponse:
    """Block a service's access until it is enabled again."""
    return _change_status(session, call, ClientStatus.DISABLED)


@_status_endpoint(
    "Enable a service",
    "Restores a disabled service's access, with its existing credentials and scopes.",
    "active",
).route(admin, "/services/<service_id>/enable")
def enable_service(session: Session, call: ApiRequest) -> ApiResponse:
    """Restore a disabled service's access."""
    return _change_status(session, call, ClientStatus.ACTIVE)


@_status_endpoint(
    "Remove a service",
    "Permanently removes a service and revokes its credentials and scopes. Its name cannot be "
    "reused.",
    "removed",
).route(admin, "/services/<service_id>/remove")
def remove_service(session: Session, call: ApiRequest) -> ApiResponse:
    """Remove a service permanently."""
    return _change_status(session, call, ClientStatus.REMOVED)


def _change_status(session: Session, call: ApiRequest, status: ClientStatus) -> ApiResponse:
    service = set_status(
        session, current_admin(call), PrincipalKind.SERVICE, call.path["service_id"], status
    )
    return ApiResponse(_serialize_service(service))


def _serialize_service(service: Client) -> dict[str, Any]:
    return {
        "service_id": service.public_id,
        "name": service.name,
        "status": service.status,
        "created_at": format_timestamp(service.created_at),
    }
