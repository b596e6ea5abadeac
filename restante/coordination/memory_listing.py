"""Show an agent's memory to administrators. Values are read separately, because that is audited."""

from __future__ import annotations

from sqlalchemy import select
from sqlalchemy.orm import Session, joinedload

from restante.accounts.admin import AdminCaller
from restante.accounts.projects import load_project_slugs, load_projects
from restante.accounts.redaction import RedactedJson
from restante.accounts.tenants import load_redacted_paths
from restante.audit.entries import Action
from restante.errors import NotFound
from restante.inbox.events.publication import hash_key
from restante.models.accounts import Client
from restante.models.coordination import MemoryEntry
from restante.permissions.roles import Permission
from restante.storage.pagination import Page, fetch_page


def list_memory(
    session: Session,
    admin: AdminCaller,
    agent: Client,
    *,
    limit: int,
    token: str | None = None,
    project: str | None = None,
    key: str | None = None,
) -> Page[MemoryEntry]:
    """Return a page of keys, most recently written first.

    Deleted keys are included.

    `agent` is an agent that the caller has already loaded for this tenant. Pass `project` to list
    only the keys in this project. Pass `key` to list only this exact key.
    """
    admin.require(Permission.EVENTS_READ)
    list_key = ("memory", agent.public_id, project or "", key or "")
    slugs = load_project_slugs(session, admin.tenant_id)
    project_ids = [id_ for id_, slug in slugs.items() if project in (None, slug)]
    query = select(MemoryEntry).options(joinedload(MemoryEntry.project))
    query = query.where(
        MemoryEntry.agent_id == agent.id, MemoryEntry.project_id.in_(sorted(project_ids))
    )
    if key is not None:
        query = query.where(MemoryEntry.key_hash == hash_key(key))
    page = fetch_page(
        session,
        query,
        list_key,
        by=MemoryEntry.revision,
        limit=limit,
        token=token,
        descending=True,
    )
    return page.map(lambda row: row[0])


def read_value(
    session: Session, admin: AdminCaller, agent: Client, *, project: str, key: str
) -> RedactedJson:
    """Return the value of a key with the tenant's redaction rules applied, and audit the read.

    Raises:
        NotFound: The key does not exist or was deleted.
    """
    admin.require(Permission.EVENTS_READ)
    found_project = load_projects(session, admin.tenant_id).get(project)
    if found_project is None:
        raise NotFound
    query = select(MemoryEntry.value).where(
        MemoryEntry.agent_id == agent.id,
        MemoryEntry.project_id == found_project.id,
        MemoryEntry.key_hash == hash_key(key),
    )
    value: bytes | None = session.scalar(query)
    if value is None:
        raise NotFound
    # A key can hold personal data, and the audit log cannot be erased.
    reason = f"memory of {project}: key with SHA-256 {hash_key(key).hex()[:16]}"
    admin.record(session, Action.PAYLOAD_READ, agent.public_id, reason=reason)
    return RedactedJson(value, load_redacted_paths(session, admin))
