"""Who may be written to: agents of the tenant that are not removed and hold the project."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import NamedTuple

from sqlalchemy import bindparam, select
from sqlalchemy.orm import Session

from restante.cache import Recent
from restante.context import context
from restante.errors import RecipientRefused, ValidationFailed
from restante.inbox.publishing.publication import Publication
from restante.permissions.principal import Principal, Project
from restante.permissions.scopes import TenantScope, Verb
from restante.storage.clock import database_now, offset, utc_now
from restante.storage.ids import Prefix, encode_id
from restante.storage.mysql.statements import Statement
from restante.storage.tables.accounts import granted_scope, principal, tenant

# MERGED restante/inbox/recipients


class RecipientRow(NamedTuple):
    """A recipient with its limits and one of its matching scopes, if it has any."""

    principal_id: bytes
    max_pending: int | None
    tenant_limit: int | None
    scope: str | None
    now: datetime


@dataclass(frozen=True, slots=True)
class Recipients:
    """The database's time, and how much may wait for each recipient and in the tenant."""

    now: datetime
    limits: dict[bytes, int]
    tenant_limit: int | None


def project_of(producer: Principal, publication: Publication, pointer: str) -> Project:
    """The project of a publication that the producer may publish in."""
    if (
        TenantScope.EVENTS_PUBLISH in producer.scopes
        and publication.project not in producer.projects
    ):
        raise ValidationFailed.at(f"{pointer}/project", "there is no such project in this tenant")
    return producer.require(Verb.PUBLISH, publication.project)


def check_recipients(
    session: Session, producer: Principal, publications: Sequence[Publication]
) -> Recipients:
    """Look all recipients up at once; RecipientRefused names those refused, whatever the cause."""
    wanted: set[tuple[bytes, str | None]] = {
        (r, p.project) for p in publications for r in p.recipients
    }
    wanted |= {(p.reply_to, None) for p in publications if p.reply_to}
    most = context(session).limits.max_pending
    known = context(session).recipients
    if known is not None and (limits := known.limits(producer.tenant_id, wanted)) is not None:
        return Recipients(
            now=database_now(session),
            limits={r: most if limit is None else limit for r, limit in limits[0].items()},
            tenant_limit=limits[1],
        )
    slugs = sorted({p.project for p in publications})
    enough = [f"agent:{s}:{v}" for s in (*slugs, "*") for v in (Verb.READ, Verb.CLAIM)]
    queried_at = 0.0 if known is None else known.clock()
    rows = _LOOK_UP.rows(
        session,
        {
            "recipients": sorted({r for r, _ in wanted}),
            "tenant": producer.tenant_id,
            "enough": enough,
        },
    )
    held: dict[bytes, set[str]] = {}
    for row in rows:
        held.setdefault(row.principal_id, set()).add((row.scope or "::").split(":")[1])
    refused = {
        r for r, slug in wanted if r not in held or (slug is not None and not held[r] & {slug, "*"})
    }
    if refused:
        raise RecipientRefused(recipients=sorted(encode_id(Prefix.AGENT, r) for r in refused))
    if known is not None:
        known.record(producer.tenant_id, wanted, rows, queried_at=queried_at)
    return Recipients(
        now=rows[0].now + offset(session),
        limits={
            row.principal_id: most if row.max_pending is None else row.max_pending for row in rows
        },
        tenant_limit=rows[0].tenant_limit,
    )


def current_limits(
    session: Session, recipient_ids: Collection[bytes]
) -> tuple[dict[bytes, int], int | None]:
    """Return `max_pending` of each recipient and of their tenant, bypassing the cache."""
    most = context(session).limits.max_pending
    query = (
        select(
            principal.c.principal_id, principal.c.max_pending, tenant.c.max_pending.label("total")
        )
        .join(tenant, tenant.c.tenant_id == principal.c.tenant_id)
        .where(principal.c.principal_id.in_(sorted(recipient_ids)))
    )
    rows = session.connection().execute(query).all()
    limits = {r.principal_id: most if r.max_pending is None else r.max_pending for r in rows}
    return limits, rows[0].total


_LOOK_UP = Statement(
    select(
        principal.c.principal_id,
        principal.c.max_pending,
        tenant.c.max_pending.label("tenant_limit"),
        granted_scope.c.scope,
        utc_now().label("now"),
    )
    .join(tenant, tenant.c.tenant_id == principal.c.tenant_id)
    .outerjoin(
        granted_scope,
        (granted_scope.c.principal_id == principal.c.principal_id)
        & granted_scope.c.scope.in_(bindparam("enough", expanding=True)),
    )
    .where(
        principal.c.principal_id.in_(bindparam("recipients", expanding=True)),
        principal.c.tenant_id == bindparam("tenant"),
        principal.c.kind == "agent",
        principal.c.status != "removed",
    ),
    RecipientRow,
)


# MERGED restante/inbox/known_recipients
# Recipients that a process has just found, so that the next publish need not look them up again.

FRESH_SECONDS = 0.5
"""So old may be what a publish goes by: a grant that is withdrawn holds within a second."""

_KEPT = 10_000

Wanted = Collection[tuple[bytes, str | None]]
"""(recipient id, project slug) of each; without a slug it is only named."""


class Known:
    """Recipients that were found to hold a project, and their limits. Never who was refused."""

    def __init__(self, *, clock: Callable[[], float] = time.monotonic) -> None:
        self.clock = clock
        self._found: Recent[tuple[bytes, bytes, str], tuple[float, int | None, int | None]] = (
            Recent(_KEPT)
        )

    def limits(
        self, tenant_id: bytes, wanted: Wanted
    ) -> tuple[dict[bytes, int | None], int | None] | None:
        """({recipient: max_pending}, the tenant's) where all are known and fresh, else None."""
        oldest = self.clock() - FRESH_SECONDS
        limits: dict[bytes, int | None] = {}
        tenant_limit = None
        for recipient_id, slug in wanted:
            found = None if slug is None else self._found.get((tenant_id, recipient_id, slug))
            if found is None or found[0] < oldest:
                return None
            limits[recipient_id], tenant_limit = found[1:]
        return limits, tenant_limit

    def record(
        self,
        tenant_id: bytes,
        wanted: Wanted,
        rows: Sequence[RecipientRow],
        *,
        queried_at: float,
    ) -> None:
        """These were found, by a look that began at `queried_at`."""
        by_id = {row.principal_id: row for row in rows}
        for recipient_id, slug in wanted:
            if slug is not None:
                row = by_id[recipient_id]
                found = (queried_at, row.max_pending, row.tenant_limit)
                self._found.put((tenant_id, recipient_id, slug), found)
