"""Preview how a change of grants would affect agents' leases, pending events and access."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime

from sqlalchemy import select

from restante.accounts.clients import Client, ClientStatus, find_client
from restante.accounts.grants import ALL_PROJECTS, ScopeChange, count_reachable, get_grants
from restante.accounts.operators import Administrator
from restante.accounts.projects import load_projects
from restante.errors import NotFound
from restante.inbox import indexes
from restante.inbox.summary import STREAM_TIMEOUT
from restante.lifecycle import PENDING_STATES
from restante.permissions.principal import PrincipalKind, Project
from restante.permissions.roles import Permission
from restante.permissions.scopes import ProjectScope, Scope, ScopeAction
from restante.session import Session
from restante.storage.clock import database_now
from restante.storage.ids import Prefix, encode_id
from restante.storage.loading import count_rows
from restante.storage.tables.inbox import agent_inbox, lease_entry, queue_entry
from restante.storage.tables.notifications import node, open_stream
from restante.storage.tables.webhooks import callback

MAX_LEASES = 10
COUNT_CAP = 10_000
AGENT_COUNT_CAP = 1_000
ActionsByProject = Mapping[str, frozenset[ScopeAction]]
"""An agent's scope actions by project slug, with `*` expanded to every project."""


@dataclass(frozen=True, slots=True)
class AffectedLease:
    """A lease that the change would invalidate."""

    event_id: str
    project: str
    sequence_number: int
    consumer: str
    ends_at: datetime


@dataclass(frozen=True, slots=True, kw_only=True)
class GrantImpact:
    """The effect of grant changes on one agent. Event counts stop at COUNT_CAP + 1.

    Attributes:
        unfit: Changes that grant a scope that is already held, or revoke one that is not.
        lost: The actions that the agent loses, by project.
        gained: The actions that the agent gains, by project.
        stuck: The pending events that it can no longer claim, by project.
        claimable: The pending events that it can now claim, by project.
        reaches: The agents that it can now publish to, by project, up to AGENT_COUNT_CAP + 1.
        streams: Its open streams, if it loses read access to a project.
        reads: The projects that it can still read.
        webhooks: Its active callbacks, if it loses access that they may need.
    """

    agent: Client
    changes: Sequence[ScopeChange]
    unfit: Sequence[ScopeChange]
    lost: ActionsByProject
    gained: ActionsByProject
    leases: Sequence[AffectedLease]
    more_leases: bool
    stuck: Mapping[str, int]
    claimable: Mapping[str, int]
    reaches: Mapping[str, int]
    streams: int
    reads: Sequence[str]
    webhooks: int


def expand_grants(
    grants: Iterable[Scope], slugs: Collection[str]
) -> dict[str, frozenset[ScopeAction]]:
    """Return the actions that the grants allow in each project."""
    granted = {(scope.project, scope.action) for scope in grants if isinstance(scope, ProjectScope)}
    return {
        slug: frozenset(
            verb for verb in ScopeAction if {(slug, verb), (ALL_PROJECTS, verb)} & granted
        )
        for slug in slugs
    }


def preview_grant_changes(
    session: Session, administrator: Administrator, changes: Sequence[ScopeChange]
) -> list[GrantImpact]:
    """Return each agent's impact, ordered by name. Raise NotFound for a missing or removed agent."""
    administrator.require(Permission.GRANTS_READ, Permission.AGENTS_READ)
    projects = load_projects(session, administrator.tenant_id)
    impacts = []
    for public_id in sorted({change.agent for change in changes}):
        agent = find_client(session, administrator.tenant_id, PrincipalKind.AGENT, public_id)
        if agent.status is ClientStatus.REMOVED:
            raise NotFound
        agent_changes = sorted((item for item in changes if item.agent == public_id), key=_sort_key)
        impacts.append(
            _compute_impact(session, agent, agent_changes, projects, administrator.tenant_id)
        )
    return sorted(impacts, key=lambda item: item.agent.name)


def _sort_key(change: ScopeChange) -> tuple[str, int]:
    return change.project, list(ScopeAction).index(change.scope.action)


def _compute_impact(
    session: Session,
    agent: Client,
    changes: Sequence[ScopeChange],
    projects: Mapping[str, Project],
    tenant_id: bytes,
) -> GrantImpact:
    held = get_grants(session, agent.id)
    granted = {item.scope for item in changes if item.given}
    revoked = {item.scope for item in changes if not item.given}
    before, after = expand_grants(held, projects), expand_grants(held - revoked | granted, projects)
    lost = {slug: before[slug] - after[slug] for slug in projects}
    gained = {slug: after[slug] - before[slug] for slug in projects}
    lost_claim = [slug for slug in projects if ScopeAction.CLAIM in lost[slug]]
    leases = _list_leases(session, agent.id, {projects[slug].id: slug for slug in lost_claim})
    stopped = [
        slug
        for slug in projects
        if lost[slug] & {ScopeAction.CLAIM, ScopeAction.CALLBACK, ScopeAction.READ}
    ]
    return GrantImpact(
        agent=agent,
        changes=changes,
        unfit=[item for item in changes if (item.scope in held) is item.given],
        lost={slug: verbs for slug, verbs in lost.items() if verbs},
        gained={slug: verbs for slug, verbs in gained.items() if verbs},
        leases=leases[:MAX_LEASES],
        more_leases=len(leases) > MAX_LEASES,
        stuck=_count_pending(session, agent.id, [projects[slug] for slug in lost_claim]),
        claimable=_count_pending(
            session, agent.id, [projects[s] for s in projects if ScopeAction.CLAIM in gained[s]]
        ),
        reaches={
            slug: count_reachable(session, tenant_id, slug, exclude=agent.id, limit=AGENT_COUNT_CAP)
            for slug in projects
            if ScopeAction.PUBLISH in gained[slug]
        },
        streams=_count_streams(session, agent.id)
        if any(ScopeAction.READ in lost[s] for s in projects)
        else 0,
        reads=[slug for slug in projects if ScopeAction.READ in after[slug]],
        webhooks=_count_callbacks(session, agent.id) if stopped else 0,
    )


def _list_leases(
    session: Session, agent_id: bytes, slugs: Mapping[bytes, str]
) -> list[AffectedLease]:
    if not slugs:
        return []
    rows = session.execute(
        indexes.select_events(lease_entry, agent_inbox)
        .where(
            lease_entry.c.recipient_id == agent_id,
            lease_entry.c.due_at > database_now(session),
            lease_entry.c.project_id.in_(sorted(slugs)),
        )
        .limit(MAX_LEASES + 1)
    )
    return [
        AffectedLease(
            event_id=encode_id(Prefix.EVENT, row.event_id),
            project=slugs[row.project_id],
            sequence_number=row.sequence_number,
            consumer=row.consumer,
            ends_at=row.claim_expires_at,
        )
        for row in rows
    ]


def _count_pending(
    session: Session, agent_id: bytes, projects: Sequence[Project]
) -> dict[str, int]:
    """Count the pending events by project, omitting projects that have none."""
    pending = select(queue_entry.c.sequence_number).where(
        queue_entry.c.recipient_id == agent_id,
        queue_entry.c.state.in_([state.value for state in PENDING_STATES]),
    )
    capped = pending.limit(COUNT_CAP + 1)
    counts = {p.slug: count_rows(session, capped.filter_by(project_id=p.id)) for p in projects}
    return {slug: number for slug, number in counts.items() if number}


def _count_streams(session: Session, agent_id: bytes) -> int:
    alive = node.c.seen_at > database_now(session) - STREAM_TIMEOUT
    streams = select(open_stream.c.node_id).join(node, node.c.node_id == open_stream.c.node_id)
    return count_rows(session, streams.where(open_stream.c.recipient_id == agent_id, alive))


def _count_callbacks(session: Session, agent_id: bytes) -> int:
    """Count the agent's active callbacks. An agent has few, so the count needs no cap."""
    active = select(callback.c.callback_id).filter_by(agent_id=agent_id, status="active")
    return count_rows(session, active)
