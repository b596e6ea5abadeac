"""Endpoints to read and update a tenant's settings."""

from __future__ import annotations

from typing import Annotated, Any

from pydantic import BeforeValidator, Field

from blueprints.admin.blueprint import admin, any_permission, current_admin
from blueprints.api.call import ApiRequest, ApiResponse
from blueprints.api.endpoint import Endpoint
from blueprints.api.fields import RequestModel, ResponseModel, coerce_whole_float
from restante.accounts.origins import MAX_ORIGINS
from restante.accounts.redaction import MAX_RULE_LENGTH, MAX_RULES
from restante.accounts.tenants import MAX_PENDING, change_settings, read_settings
from restante.permissions.roles import Permission
from restante.storage.transaction import Session

TAG = "Administration"

_Origin = Annotated[
    str,
    Field(
        max_length=300,
        description="As browsers send it: https, host, and the port where it is not 443; nothing after it. "
        "http only for this machine itself.",
    ),
]
_RedactedPath = Annotated[str, Field(max_length=MAX_RULE_LENGTH, description="A JSON Pointer.")]
_MaxPending = Annotated[int, Field(ge=1, le=MAX_PENDING), BeforeValidator(coerce_whole_float)]


class UpdateTenantRequest(RequestModel):
    """Changes to the settings. Omitted fields are unchanged. `max_pending: null` removes the limit."""

    require_signatures: bool | None = None
    allowed_origins: Annotated[list[_Origin], Field(max_length=MAX_ORIGINS)] | None = None
    max_pending: _MaxPending | None = None
    redacted_paths: Annotated[list[_RedactedPath], Field(max_length=MAX_RULES)] | None = None


class Tenant(ResponseModel):
    """The caller's tenant and its settings."""

    tenant_id: str
    name: str
    require_signatures: bool = Field(description="Agents sign what changes something (RFC 9421).")
    allowed_origins: list[str] = Field(
        description="Origins whose pages may read what its agents are answered."
    )
    max_pending: int | None = Field(
        description="The limit on pending events, and separately on scheduled events, in all inboxes "
        "together. Beyond it, publishing returns 429. null means no limit."
    )
    redacted_paths: list[str] = Field(
        description="What operators of the console are not shown of payloads, administrators excepted."
    )


TENANT_EXAMPLE: dict[str, Any] = {
    "tenant_id": "ten_0198c5a1f3da7b28a0b2c4d6e8f01234",
    "name": "acme",
    "require_signatures": True,
    "allowed_origins": ["https://app.example.com"],
    "max_pending": None,
    "redacted_paths": ["/customer/iban", "/lines/*/price"],
}


@Endpoint(
    method="GET",
    access=any_permission(Permission.SETTINGS_WRITE),
    tag=TAG,
    summary="Read the tenant's settings",
    description="Those of the tenant that the token is of.",
    response=Tenant,
    response_examples={"plain": TENANT_EXAMPLE},
).route(admin, "/tenant")
def get_tenant(session: Session, call: ApiRequest) -> ApiResponse:
    """Return the tenant's settings."""
    return ApiResponse(read_settings(session, current_admin(call)).to_dict())


@Endpoint(
    method="PATCH",
    access=any_permission(Permission.SETTINGS_WRITE),
    tag=TAG,
    summary="Change the tenant's settings",
    description="Every server goes by them within a second. `require_signatures` is about the agents' unsafe "
    "methods. `allowed_origins` are the pages that browsers let read answers of `/api/v1` (but not of "
    f"`/api/v1/admin`) to this tenant's tokens: at most {MAX_ORIGINS}, compared exactly, no `*`. "
    "`max_pending` is a limit of all inboxes together. `redacted_paths` are JSON Pointers, `*` for every "
    "member or element; the API's answers are not redacted.",
    body=UpdateTenantRequest,
    examples={
        "pages": {"allowed_origins": ["https://app.example.com", "http://localhost:3000"]},
        "a limit": {"max_pending": 500000, "require_signatures": True},
        "no limit": {"max_pending": None},
        "redaction": {"redacted_paths": ["/customer/iban", "/lines/*/price"]},
    },
    response=Tenant,
    response_examples={"changed": TENANT_EXAMPLE},
).route(admin, "/tenant")
def update_tenant(session: Session, call: ApiRequest) -> ApiResponse:
    """Update the settings that the body names."""
    body: UpdateTenantRequest = call.body
    changes = {
        name: value
        for name in body.model_fields_set
        # A null `max_pending` removes the limit. Any other null field counts as omitted.
        if (value := getattr(body, name)) is not None or name == "max_pending"
    }
    return ApiResponse(change_settings(session, current_admin(call), changes).to_dict())
