"""Check a publication's project and recipients.

A valid recipient is an agent of the producer's tenant that is not removed and may read or claim in
the project. Each process caches successful checks briefly, so that most publishes need no query.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import NamedTuple

from sqlalchemy import bindparam, select
from sqlalchemy.orm import Session

from restante.cache import LRUCache
from restante.context import context
from restante.errors import RecipientRefused, ValidationFailed
from restante.inbox.publishing.publication import Publication
from restante.permissions.principal import Principal, Project
from restante.permissions.scopes import ScopeAction, TenantScope
from restante.storage.clock import clock_offset, database_now, utc_now
from restante.storage.ids import Prefix, encode_id
from restante.storage.mysql.statements import CompiledStatement
from restante.storage.tables.accounts import granted_scope, principal, tenant

CACHE_SECONDS = 0.5
"""How long a check is cached. A revoked grant must take effect within one second."""

_CACHE_SIZE = 10_000

RecipientProjects = Collection[tuple[bytes, str | None]]
"""Pairs of agent id and project slug. The slug is None for `reply_to`, which needs no access."""


class RecipientRow(NamedTuple):
    """A recipient with its limits and one of its matching scopes, if it has any."""

    principal_id: bytes
    max_pending: int | None
    tenant_limit: int | None
    scope: str | None
    now: datetime


@dataclass(frozen=True, slots=True)
class RecipientCheck:
    """The result of a recipient check: the database's time and the `max_pending` limits."""

    now: datetime
    limits: dict[bytes, int]
    tenant_limit: int | None


def authorize_project(producer: Principal, publication: Publication, pointer: str) -> Project:
    """Return a publication's project, after checking that the producer may publish in it.

    Raises:
        InsufficientScope: The producer may not publish in the project.
        ValidationFailed: The producer may publish in the whole tenant, but the project does not
            exist.
    """
    if (
        TenantScope.EVENTS_PUBLISH in producer.scopes
        and publication.project not in producer.projects
    ):
        raise ValidationFailed.at(
            f"{pointer}/project",
            f"is {publication.project[:64]!r}, which is not a project in this tenant. Check the "
            "slug, or create the project.",
        )
    return producer.require(ScopeAction.PUBLISH, publication.project)


def check_recipients(
    session: Session, producer: Principal, publications: Sequence[Publication]
) -> RecipientCheck:
    """Check all recipients and `reply_to` agents in at most one query, and return their limits.

    Raises:
        RecipientRefused: Lists the invalid agents, without revealing why they are invalid.
    """
    pairs: set[tuple[bytes, str | None]] = {
        (r, p.project) for p in publications for r in p.recipients
    }
    pairs |= {(p.reply_to, None) for p in publications if p.reply_to}
    default_limit = context(session).limits.max_pending
    cache = context(session).recipients
    if cache is not None and (limits := cache.get_limits(producer.tenant_id, pairs)) is not None:
        return RecipientCheck(
            now=database_now(session),
            limits={r: default_limit if limit is None else limit for r, limit in limits[0].items()},
            tenant_limit=limits[1],
        )
    slugs = sorted({p.project for p in publications})
    sufficient_scopes = [
        f"agent:{s}:{v}" for s in (*slugs, "*") for v in (ScopeAction.READ, ScopeAction.CLAIM)
    ]
    queried_at = 0.0 if cache is None else cache.clock()
    rows = _SELECT_RECIPIENTS.rows(
        session,
        {
            "recipients": sorted({r for r, _ in pairs}),
            "tenant": producer.tenant_id,
            "scopes": sufficient_scopes,
        },
    )
    granted_projects: dict[bytes, set[str]] = {}
    for row in rows:
        granted_projects.setdefault(row.principal_id, set()).add((row.scope or "::").split(":")[1])
    invalid = {
        r
        for r, slug in pairs
        if r not in granted_projects or (slug is not None and not granted_projects[r] & {slug, "*"})
    }
    if invalid:
        raise RecipientRefused(recipients=sorted(encode_id(Prefix.AGENT, r) for r in invalid))
    if cache is not None:
        cache.record(producer.tenant_id, pairs, rows, queried_at=queried_at)
    return RecipientCheck(
        now=rows[0].now + clock_offset(session),
        limits={
            row.principal_id: default_limit if row.max_pending is None else row.max_pending
            for row in rows
        },
        tenant_limit=rows[0].tenant_limit,
    )


def current_limits(
    session: Session, recipient_ids: Collection[bytes]
) -> tuple[dict[bytes, int], int | None]:
    """Return `max_pending` of each recipient and of their tenant, bypassing the cache."""
    default_limit = context(session).limits.max_pending
    query = (
        select(
            principal.c.principal_id, principal.c.max_pending, tenant.c.max_pending.label("total")
        )
        .join(tenant, tenant.c.tenant_id == principal.c.tenant_id)
        .where(principal.c.principal_id.in_(sorted(recipient_ids)))
    )
    rows = session.connection().execute(query).all()
    limits = {
        r.principal_id: default_limit if r.max_pending is None else r.max_pending for r in rows
    }
    return limits, rows[0].total


class RecipientCache:
    """A per-process cache of valid recipients and their limits. Failed checks are not cached."""

    def __init__(self, *, clock: Callable[[], float] = time.monotonic) -> None:
        self.clock = clock
        self._entries: LRUCache[tuple[bytes, bytes, str], tuple[float, int | None, int | None]] = (
            LRUCache(_CACHE_SIZE)
        )

    def get_limits(
        self, tenant_id: bytes, pairs: RecipientProjects
    ) -> tuple[dict[bytes, int | None], int | None] | None:
        """Return `max_pending` by recipient and of the tenant, or None if any entry is missing or stale."""
        oldest = self.clock() - CACHE_SECONDS
        limits: dict[bytes, int | None] = {}
        tenant_limit = None
        for recipient_id, slug in pairs:
            entry = None if slug is None else self._entries.get((tenant_id, recipient_id, slug))
            if entry is None or entry[0] < oldest:
                return None
            limits[recipient_id], tenant_limit = entry[1:]
        return limits, tenant_limit

    def record(
        self,
        tenant_id: bytes,
        pairs: RecipientProjects,
        rows: Sequence[RecipientRow],
        *,
        queried_at: float,
    ) -> None:
        """Cache the result of a successful query that started at `queried_at`."""
        by_id = {row.principal_id: row for row in rows}
        for recipient_id, slug in pairs:
            if slug is not None:
                row = by_id[recipient_id]
                entry = (queried_at, row.max_pending, row.tenant_limit)
                self._entries.put((tenant_id, recipient_id, slug), entry)


_SELECT_RECIPIENTS = CompiledStatement(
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
        & granted_scope.c.scope.in_(bindparam("scopes", expanding=True)),
    )
    .where(
        principal.c.principal_id.in_(bindparam("recipients", expanding=True)),
        principal.c.tenant_id == bindparam("tenant"),
        principal.c.kind == "agent",
        principal.c.status != "removed",
    ),
    RecipientRow,
)
