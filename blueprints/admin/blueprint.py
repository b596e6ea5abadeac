"""The blueprint for `/api/v1/admin`, and helpers that authorize and identify its callers."""

from __future__ import annotations

from blueprints.api.auth import Access, any_of
from blueprints.api.call import ApiRequest, build_audit_context
from blueprints.api.endpoint import DbSessionBlueprint
from restante.accounts.operators import Administrator
from restante.permissions.roles import Permission, scopes_for_permission

admin = DbSessionBlueprint("admin", __name__, url_prefix="/api/v1/admin")


def any_permission(*permissions: Permission) -> Access:
    """Return an access rule for services whose scopes give any of these permissions."""
    return any_of(
        *dict.fromkeys(
            scope for permission in permissions for scope in scopes_for_permission(permission)
        )
    )


def current_admin(call: ApiRequest) -> Administrator:
    """Return the calling service as the `Administrator` that operations take."""
    return Administrator.from_service(
        call.principal, build_audit_context(call.http_request, call.principal)
    )
