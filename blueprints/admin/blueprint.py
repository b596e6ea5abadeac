"""What is under /api/v1/admin, and who calls there."""

from __future__ import annotations

from blueprints.api.auth import Access, any_of
from blueprints.api.call import Call, origin_of
from blueprints.api.endpoint import DbSessionBlueprint
from restante.accounts.operators import Administrator
from restante.permissions.roles import Right, scopes_of

admin = DbSessionBlueprint("admin", __name__, url_prefix="/api/v1/admin")


def having(*rights: Right) -> Access:
    """A service with a scope for one of these rights (docs/roles.md)."""
    return any_of(*dict.fromkeys(scope for right in rights for scope in scopes_of(right)))


def administrator(call: Call) -> Administrator:
    """Who calls, as verbs want it."""
    return Administrator.of_service(call.principal, origin_of(call.request, call.principal))
