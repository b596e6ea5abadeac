"""Resolve `me` in the place of `{agent_id}` in a path."""

from __future__ import annotations

from restante.accounts.names import ME
from restante.errors import NotFound
from restante.models.accounts import PrincipalKind
from restante.permissions.principal import Principal


def resolve_own_agent(principal: Principal, path: dict[str, str]) -> None:
    """Replace `me` or the caller's own name in the URL variables with the caller's id.

    Raises:
        NotFound: The path has `me`, but the caller is a service.
    """
    address = path.get("agent_id")
    if principal.kind is PrincipalKind.AGENT:
        if address in (ME, principal.name):
            path["agent_id"] = principal.public_id
    elif address == ME:
        raise NotFound(
            f"In a URL, `{ME}` means the calling agent, but the token belongs to a service, "
            "which has no inbox. Use the ID of an agent, or an agent's token."
        )
