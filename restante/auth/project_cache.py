"""Cache each tenant's projects in the process until the tenant's `projects_revision` changes."""

from __future__ import annotations

import threading
from collections.abc import Mapping
from dataclasses import dataclass, field

from sqlalchemy.orm import Session

from restante.accounts.projects import load_projects, projects_revision
from restante.cache import LRUCache
from restante.permissions.principal import Project
from restante.storage.transaction import Database

MAX_TENANTS = 20_000


@dataclass(slots=True)
class _TenantProjects:
    lock: threading.Lock = field(default_factory=threading.Lock)
    revision: bytes | None = None
    projects: Mapping[str, Project] = field(default_factory=dict)


class ProjectCache:
    """A cache of projects by tenant. Loading one tenant's projects never blocks another tenant."""

    def __init__(self, database: Database) -> None:
        self._database = database
        self._tenants: LRUCache[bytes, _TenantProjects] = LRUCache(MAX_TENANTS)

    def get(self, tenant_id: bytes, revision: bytes | None) -> Mapping[str, Project]:
        """Return the tenant's projects by slug, as of `revision` or later.

        Opens a transaction if the cache has another revision, or if the tenant has none yet.
        """

        def load(session: Session) -> tuple[bytes | None, Mapping[str, Project]]:
            # The revision is read first, so the projects are never older than it.
            return projects_revision(session, tenant_id), load_projects(session, tenant_id)

        cached = self._tenants.get_or_add(tenant_id, _TenantProjects)
        with cached.lock:
            if revision is None or cached.revision != revision:
                cached.revision, cached.projects = self._database.run(load)
            return cached.projects
