"""Endpoints to read and update a tenant's settings."""

from __future__ import annotations

from typing import Annotated, Any, Literal

from pydantic import Field
from sqlalchemy.orm import Session

from blueprints.admin.blueprint import admin, any_permission
from blueprints.api_common import ApiRequest, Router
from blueprints.api_common.fields import JSON_INT, RequestModel
from blueprints.api_common.responses import PublicId, ResponseModel
from restante.accounts.origins import MAX_ORIGINS
from restante.accounts.redaction import MAX_RULE_LENGTH, MAX_RULES
from restante.accounts.tenants import MAX_PENDING, change_settings, read_settings
from restante.permissions.roles import Permission

router = Router(admin, tag="Tenant", access=any_permission(Permission.SETTINGS_WRITE))


_Origin = Annotated[
    str,
    Field(
        max_length=300,
        description="An origin without a path, such as `https://app.example.com`. Include the "
        "port only if it is not the default. `http` is allowed only for localhost.",
    ),
]
_RedactedPath = Annotated[
    str,
    Field(
        max_length=MAX_RULE_LENGTH,
        description="A JSON Pointer, in which `*` matches any field or array element.",
    ),
]
_Protocol = Literal["mcp", "a2a"]
_MaxPending = Annotated[int, Field(ge=1, le=MAX_PENDING), JSON_INT]


class UpdateTenantRequest(RequestModel):
    """Changes to the tenant's settings. Omitted fields are unchanged."""

    require_signatures: bool | None = Field(
        default=None, description="Require agents to sign write requests (RFC 9421)."
    )
    allowed_origins: Annotated[list[_Origin], Field(max_length=MAX_ORIGINS)] | None = Field(
        default=None,
        description="The origins from which browsers may call the API (CORS). Origins must match "
        "exactly, and `*` is not supported. The setting does not apply to `/api/v1/admin`.",
    )
    max_pending: _MaxPending | None = Field(
        default=None,
        description="The maximum number of pending events across all inboxes. It cannot be "
        "higher than the server's `RESTANTE_MAX_PENDING`. Null removes the limit.",
    )
    redacted_paths: Annotated[list[_RedactedPath], Field(max_length=MAX_RULES)] | None = Field(
        default=None,
        description="The payload fields that the console hides from members other than "
        "administrators. API responses are never redacted.",
    )
    protocols: Annotated[list[_Protocol], Field(max_length=10)] | None = Field(
        default=None,
        description="The agent protocols to turn on. Without `mcp`, the tenant's requests to "
        "`/mcp` get 403. The same applies to `a2a` and `/a2a`.",
    )


class Tenant(ResponseModel):
    """The caller's tenant and its settings."""

    tenant_id: PublicId
    name: str
    require_signatures: bool = Field(
        description="Whether agents must sign write requests (RFC 9421)."
    )
    allowed_origins: list[str] = Field(
        description="The origins from which browsers may call the API (CORS)."
    )
    max_pending: int | None = Field(
        description="The maximum number of pending events across all inboxes, or null for no "
        "limit. At the limit, publishing returns 429. Scheduled events have a separate limit of "
        "the same size."
    )
    redacted_paths: list[str] = Field(
        description="JSON Pointers to the payload fields that the console hides from members "
        "other than administrators."
    )
    protocols: list[_Protocol] = Field(description="The agent protocols that are turned on.")


TENANT_EXAMPLE: dict[str, Any] = {
    "tenant_id": "ten_0198c5a1f3da7b28a0b2c4d6e8f01234",
    "name": "acme",
    "require_signatures": True,
    "allowed_origins": ["https://app.example.com"],
    "max_pending": None,
    "redacted_paths": ["/customer/iban", "/lines/*/price"],
    "protocols": ["mcp", "a2a"],
}


@router.get(
    "/tenant",
    summary="Get tenant settings",
    description="Returns the settings of the tenant that your token belongs to.",
    response_examples={"basic": TENANT_EXAMPLE},
)
def get_tenant(session: Session, call: ApiRequest) -> Tenant:
    """Return the tenant's settings."""
    return Tenant.of(read_settings(session, call.admin))


@router.patch(
    "/tenant",
    summary="Update tenant settings",
    description="Updates the tenant's settings. Changes take effect within one second.",
    examples={
        "allowed origins": {
            "allowed_origins": ["https://app.example.com", "http://localhost:3000"]
        },
        "limit and signatures": {"max_pending": 50000, "require_signatures": True},
        "turn MCP off": {"protocols": ["a2a"]},
        "no limit": {"max_pending": None},
        "redaction": {"redacted_paths": ["/customer/iban", "/lines/*/price"]},
    },
    response_examples={"updated": TENANT_EXAMPLE},
)
def update_tenant(session: Session, call: ApiRequest, body: UpdateTenantRequest) -> Tenant:
    """Update the settings that the body names."""
    # A null `max_pending` removes the limit.
    changes = body.dump_changes(ignore_null=body.model_fields_set - {"max_pending"})
    return Tenant.of(change_settings(session, call.admin, changes))
