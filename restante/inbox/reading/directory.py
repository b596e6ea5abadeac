"""The directory, which lists the agents that a producer may publish to.

It follows the rule in `recipients`: an agent is listed if it is not removed and may read or claim
in a project in which the producer may publish.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

import orjson
from sqlalchemy import select
from sqlalchemy.orm import Session

from restante.accounts.clients import NAME_INDEX_HINT
from restante.accounts.projects import map_receiving_scopes
from restante.context import PAGE_BYTES, PAGE_EXAMINED
from restante.ids import Prefix, encode_id
from restante.inbox.events.page_size import ITEM_OVERHEAD_BYTES
from restante.inbox.reading.presence import get_presences
from restante.models.accounts import Client, ClientStatus, GrantedScope, PrincipalKind
from restante.permissions.principal import Principal
from restante.permissions.scopes import ScopeAction
from restante.storage import pagination
from restante.storage.pagination import Page

BATCH_SIZE = 100
"""The number of agents that one query examines."""

DirectoryEntry = dict[str, Any]


@dataclass(frozen=True, slots=True, kw_only=True)
class DirectoryQuery:
    """A request for a page of the directory. `project` is a slug."""

    project: str | None = None
    capability: str | None = None
    limit: int = 10
    page_token: str | None = None


def list_directory(
    session: Session, producer: Principal, query: DirectoryQuery
) -> Page[DirectoryEntry]:
    """Return one page of agents, sorted by name.

    A page also ends at `PAGE_BYTES`, or after `PAGE_EXAMINED` agents were examined. It can
    therefore be short, or even empty, although more pages follow.

    Raises:
        InsufficientScope: The producer may not publish in `query.project`, or in any project.
        PageTokenInvalid: The token does not belong to this producer and these filters.
    """
    if query.project is not None:
        producer.require(ScopeAction.PUBLISH, query.project)
    list_key = ("directory", producer.public_id, query.project or "", query.capability or "")
    # The position is an id, because a token is readable and the agent may be a hidden one.
    position = pagination.decode(session, list_key, query.page_token)
    page: dict[bytes, DirectoryEntry] = {}
    size, token = 0, None
    for examined, (agent_id, entry) in enumerate(_scan(session, producer, query, position)):
        size += 0 if entry is None else len(orjson.dumps(entry)) + ITEM_OVERHEAD_BYTES
        is_full = entry is not None and (len(page) == query.limit or size > PAGE_BYTES)
        if is_full or examined == PAGE_EXAMINED:
            last = next(reversed(page)).hex() if is_full else position
            token = pagination.encode(session, list_key, last)
            break
        position = agent_id.hex()
        if entry is not None:
            page[agent_id] = entry
    presences = get_presences(session, list(page))
    return Page([entry | {"presence": presences[key]} for key, entry in page.items()], token)


def _scan(
    session: Session, producer: Principal, query: DirectoryQuery, position: str | None
) -> Iterator[tuple[bytes, DirectoryEntry | None]]:
    """Yield the id of each agent after `position`, with its entry if the query selects it."""
    slugs = [project.slug for project in producer.allowed_projects(ScopeAction.PUBLISH)]
    agents = _AGENTS.where(Client.tenant_id == producer.tenant_id)
    after = None
    if position is not None:
        after = session.scalar(select(Client.name).filter_by(principal_id=bytes.fromhex(position)))
    while True:
        batch = agents if after is None else agents.where(Client.name > after)
        rows = [_AgentRow(*row) for row in session.execute(batch)]
        granted = _load_granted_slugs(session, [row.principal_id for row in rows], slugs)
        for row in rows:
            own = granted[row.principal_id]
            entry = _build_entry(row, slugs if "*" in own else sorted(own))
            is_selected = (
                row.status != ClientStatus.REMOVED
                and entry["projects"]
                and query.project in (None, *entry["projects"])
                and query.capability in (None, *entry["capabilities"])
            )
            yield row.principal_id, entry if is_selected else None
        if len(rows) < BATCH_SIZE:
            return
        after = rows[-1].name


def _load_granted_slugs(
    session: Session, agent_ids: Sequence[bytes], slugs: Sequence[str]
) -> defaultdict[bytes, set[str]]:
    """Return those of `slugs` and `*` in which each agent may receive events."""
    granted: defaultdict[bytes, set[str]] = defaultdict(set)
    # With the scopes in the query, the database could start from every tenant's grants.
    slug_by_scope = map_receiving_scopes(slugs)
    for agent_id, scope in session.execute(
        select(GrantedScope.__table__).where(GrantedScope.principal_id.in_(agent_ids))
    ):
        if scope in slug_by_scope:
            granted[agent_id].add(slug_by_scope[scope])
    return granted


class _AgentRow(NamedTuple):
    principal_id: bytes
    name: str
    status: ClientStatus
    description: str | None
    capabilities: Sequence[str]


def _build_entry(row: _AgentRow, projects: list[str]) -> DirectoryEntry:
    return {
        "agent_id": encode_id(Prefix.AGENT, row.principal_id),
        "name": row.name,
        "description": row.description,
        "capabilities": list(row.capabilities),
        "projects": projects,
    }


_AGENTS = (
    select(*Client.__table__.c[_AgentRow._fields])
    .with_hint(Client, NAME_INDEX_HINT, "mysql")
    .where(Client.kind == PrincipalKind.AGENT.value)
    .order_by(Client.name)
    .limit(BATCH_SIZE)
)
