"""Fixed caps on the number of objects, so that a faulty client cannot create them without end.

The caps are exact, because a creation holds the lock of the tenant's row until it commits.
Publishing, claiming and authenticating read that row without a lock, so they never wait for it.
"""

from __future__ import annotations

from dataclasses import dataclass

from sqlalchemy import ColumnElement, Table, select
from sqlalchemy.orm import Session

from restante.errors import LimitReached, NotFound
from restante.models.accounts import Tenant
from restante.storage.loading import count_rows


@dataclass(frozen=True, slots=True)
class Cap:
    """The maximum number of objects of one kind. `kind` is a plural noun."""

    kind: str
    limit: int
    remedy: str
    per: str = "tenant"

    def check(self, count: int) -> None:
        """Raise LimitReached unless there is room for one more than `count` objects."""
        if count >= self.limit:
            raise LimitReached(
                f"The limit of {self.limit:,} {self.kind} per {self.per} has been reached, so "
                f"nothing was created. {self.remedy}.",
                kind=self.kind,
                limit=self.limit,
            )

    def reserve(
        self, session: Session, tenant_id: bytes, table: Table, *conditions: ColumnElement[bool]
    ) -> None:
        """Lock the tenant, and check that it has room for another matching row in `table`.

        Raises:
            LimitReached: The tenant has no room.
            NotFound: The tenant does not exist.
        """
        lock_tenant_row(session, tenant_id)
        rows = select(table.c.tenant_id).where(table.c.tenant_id == tenant_id, *conditions)
        self.check(count_rows(session, rows))


AGENTS = Cap("agents", 100_000, "Remove an agent first")
SERVICES = Cap("services", 1_000, "Remove a service first")
PROJECTS = Cap("projects", 1_000, "Use an existing project")
ROOMS = Cap("rooms", 10_000, "Use an existing room")
SCHEDULES = Cap("schedules", 1_000, "Delete a schedule first")
SOURCES = Cap("sources", 1_000, "Delete a source first")
MEMORY_KEYS = Cap("keys", 10_000, "Delete a memory key first", per="agent and project")


def lock_tenant_row(session: Session, tenant_id: bytes) -> None:
    """Lock a tenant's row, or raise NotFound.

    Call this before checking that a name is free. Otherwise the second of two concurrent creations
    with the same name could be told that the limit is reached, instead of that the object exists.
    """
    query = select(Tenant.status).filter_by(tenant_id=tenant_id)
    if session.execute(query.with_for_update()).first() is None:
        raise NotFound("The tenant does not exist.")
