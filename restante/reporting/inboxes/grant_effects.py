"""Explain what a change of a client's grants means for its credentials and its events."""

from __future__ import annotations

from collections.abc import Collection, Iterator

from sqlalchemy.orm import Session

from restante.accounts.grants import allows
from restante.accounts.projects import load_projects
from restante.auth.credentials import select_usable_credentials
from restante.permissions.scopes import ProjectScope, Scope, ScopeAction, parse_scopes
from restante.permissions.token_scopes import expand_grants
from restante.reporting.stats.depths import EMPTY, measure_depths


def describe_effects(
    session: Session,
    tenant_id: bytes,
    client_id: bytes,
    *,
    before: Collection[Scope],
    after: Collection[Scope],
) -> list[str]:
    """Return sentences for the console and the command line. They contain a device's own text."""
    projects = load_projects(session, tenant_id)
    old, new = (expand_grants(grants, projects).keys() for grants in (before, after))
    lost = old - new
    lines = sorted(
        f"{removed} keeps working, because {kept} also allows it."
        for removed in set(before).difference(after)
        for kept in after
        if allows(kept, removed)
    )
    for inbox in measure_depths(session, b"", only=[client_id])[0]:
        for slug, project in sorted(projects.items()):
            depth = inbox.projects.get(project.id, EMPTY)
            count = depth.backlog + depth.scheduled
            if count and ProjectScope(slug, ScopeAction.CLAIM) in lost:
                events = "1 event" if count == 1 else f"{count:,} events"
                lines.append(f"{events} in {slug} can no longer be claimed.")
    if gained := new - old:
        lines += _describe_gains(session, client_id, gained)
    return list(dict.fromkeys(lines))


def _describe_gains(session: Session, client_id: bytes, gained: set[Scope]) -> Iterator[str]:
    for credential in session.scalars(select_usable_credentials(session, client_id)).all():
        label, approved = credential.label, parse_scopes((credential.scopes or "").split())
        if not credential.has_fixed_scopes:
            yield f"{label} gains the added scopes at once."
        else:
            if regained := sorted(map(str, gained & approved)):
                yield f"{label} regains {', '.join(regained)} with its next access token."
            if gained - approved:
                yield f"{label} has fixed scopes. It must log in again to get new ones."
