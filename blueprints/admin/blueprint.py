"""The blueprint for `/api/v1/admin`, and the access rule of its endpoints."""

from __future__ import annotations

from flask import Blueprint

from blueprints.api_common.auth import Access, any_of
from restante.permissions.roles import Permission, scopes_for_permission

admin = Blueprint("admin", __name__, url_prefix="/api/v1/admin")


def any_permission(*permissions: Permission) -> Access:
    """Return an access rule for services whose scopes give any of these permissions."""
    return any_of(
        *dict.fromkeys(
            scope for permission in permissions for scope in scopes_for_permission(permission)
        )
    )
