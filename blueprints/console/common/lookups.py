"""Look up names, projects and agents in the signed-in member's tenant."""

from __future__ import annotations

from collections.abc import Iterable

from sqlalchemy.orm import Session

from blueprints.console.common.user import current_user
from restante.accounts.clients import read_client
from restante.accounts.grants import get_grants
from restante.accounts.names import display_names
from restante.accounts.projects import load_projects
from restante.errors import NotFound
from restante.models.accounts import Client, ClientStatus, PrincipalKind


def load_names(session: Session, ids: Iterable[str | None]) -> dict[str, str]:
    """Map public ids to display names, leaving out ids that do not belong to the tenant."""
    return display_names(session, current_user.admin.tenant_id, ids)


def load_slugs(session: Session) -> list[str]:
    """Return the slugs of all projects, sorted."""
    return sorted(load_projects(session, current_user.admin.tenant_id))


def load_live_client(session: Session, kind: PrincipalKind, public_id: str) -> Client:
    """Return an agent or a service. Raise NotFound if it does not exist or has been removed."""
    client = read_client(session, current_user.admin, kind, public_id)
    if client.status is ClientStatus.REMOVED:
        raise NotFound
    return client


def describe_access(session: Session, client: Client) -> dict[str, str]:
    """Return the shown values of a form that enables an agent or a service, or creates its secret."""
    scopes = sorted(map(str, get_grants(session, client.id)))
    return {"Status": client.status, "Scopes": "\n".join(scopes) or "None"}
