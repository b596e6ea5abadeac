"""Endpoints to manage a tenant's services: clients that publish or administer, and have no inbox."""

from __future__ import annotations

from typing import Annotated, Any

from pydantic import Field

from blueprints.admin.agents import (
    SECRET_EXAMPLE,
    TAG,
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
from blueprints.api.fields import RequestModel, ResponseModel
from blueprints.api.schemas import TimestampText
from restante.accounts.clients import Client, ClientStatus, read_client, set_status
from restante.accounts.grants import get_grants
from restante.accounts.services import add_service
from restante.errors import PageTokenInvalid
from restante.inbox.envelope import format_timestamp
from restante.permissions.principal import PrincipalKind
from restante.permissions.roles import Permission
from restante.storage.transaction import Session


class CreateServiceRequest(RequestModel):
    """The name and scopes of a new service."""

    name: Name
    scopes: Annotated[Grants, Field(min_length=1)]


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
    next_page_token: str | None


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
    description="A producer or an administrator without an inbox. It takes `tenant:grants:write` besides, "
    "and a service gives another one only scopes that its own token holds, so that none raises itself "
    "through one it makes; an operator may give all. No Idempotency-Key: the answer is a secret that is "
    "not kept. A name that a service of the tenant has is 422: read `/services?name=` to see whether a call "
    "whose answer was lost has made it.",
    body=CreateServiceRequest,
    examples={"a producer": {"name": "ci", "scopes": ["tenant:events:publish"]}},
    response=CreateServiceResponse,
    response_examples={
        "made": {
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
    description="The services of the tenant, by name.",
    query=ClientsQuery,
    response=ServiceList,
    response_examples={"one": {"services": [_SERVICE_EXAMPLE], "next_page_token": None}},
    problems=(PageTokenInvalid,),
).route(admin, "/services")
def list_services(session: Session, call: ApiRequest) -> ApiResponse:
    """Return a page of the tenant's services."""
    return client_list_response(session, call, PrincipalKind.SERVICE, _serialize_service)


@Endpoint(
    method="GET",
    access=any_permission(Permission.AGENTS_READ),
    tag=TAG,
    summary="Read a service",
    description="What it is and what it may do.",
    response=ServiceDetail,
    response_examples={"one": {**_SERVICE_EXAMPLE, "scopes": ["tenant:events:publish"]}},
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
    return build_state_endpoint(summary, description, response_model=Service, example=row)


@_status_endpoint(
    "Disable a service", "Its tokens stop, and it gets no new ones.", "disabled"
).route(admin, "/services/<service_id>/disable")
def disable_service(session: Session, call: ApiRequest) -> ApiResponse:
    """Block a service's access until it is enabled again."""
    return _change_status(session, call, ClientStatus.DISABLED)


@_status_endpoint(
    "Enable a service", "It gets tokens again, with the credentials and scopes it had.", "active"
).route(admin, "/services/<service_id>/enable")
def enable_service(session: Session, call: ApiRequest) -> ApiResponse:
    """Restore a disabled service's access."""
    return _change_status(session, call, ClientStatus.ACTIVE)


@_status_endpoint(
    "Remove a service",
    "For good: its credentials and scopes end. Its name stays taken, since events name it.",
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
