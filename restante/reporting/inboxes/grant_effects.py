"""Explain what a change of a client's grants means for its credentials, events and callbacks."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from urllib.parse import urlsplit

from sqlalchemy.orm import Session

from restante.accounts.grants import allows
from restante.accounts.projects import load_projects
from restante.auth.credentials import select_usable_credentials
from restante.callbacks.access import list_callback_projects
from restante.callbacks.callbacks import select_callbacks
from restante.models.accounts import PrincipalKind
from restante.models.callbacks import Callback, CallbackMode, CallbackStatus
from restante.permissions.principal import Principal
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
    lines += describe_callback_changes(session, tenant_id, client_id, before=before, after=after)
    if gained := new - old:
        lines += _describe_gains(session, client_id, gained)
    return list(dict.fromkeys(lines))


def describe_callback_changes(
    session: Session,
    tenant_id: bytes,
    client_id: bytes,
    *,
    before: Collection[Scope],
    after: Collection[Scope],
) -> list[str]:
    """Say which projects each of the client's approved callbacks gains or loses."""
    projects = load_projects(session, tenant_id)

    def list_slugs(hook: Callback, grants: Collection[Scope]) -> set[str]:
        scopes = frozenset(expand_grants(grants, projects))
        agent = Principal(tenant_id, PrincipalKind.AGENT, client_id, "", scopes, projects, None)
        return {project.slug for project in list_callback_projects(agent, hook)}

    is_approved = Callback.status.in_((CallbackStatus.ACTIVE, CallbackStatus.SUSPENDED))
    approved = select_callbacks().where(Callback.agent_id == client_id, is_approved)
    lines = []
    for hook in session.scalars(approved.order_by(Callback.callback_id)).all():
        old, new = list_slugs(hook, before), list_slugs(hook, after)
        name = f"The callback at {urlsplit(hook.url).netloc}"
        delivers = hook.mode is CallbackMode.DELIVER
        content = "the events of" if delivers else "notifications about"
        if gained := ", ".join(sorted(new - old)):
            payloads = ", with their payloads" if delivers else ""
            lines.append(f"{name} will also get {content} {gained}{payloads}.")
        if lost := ", ".join(sorted(old - new)):
            lines.append(f"{name} will no longer get {content} {lost}.")
    return lines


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
