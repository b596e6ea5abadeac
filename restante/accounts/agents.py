"""Create agents and change their description, capabilities, limits and paused state.

An agent is a client that has exactly one inbox.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping, Sequence
from typing import Any

import orjson
from sqlalchemy import insert
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.accounts.clients import get_client, lock_live_client
from restante.accounts.enrollment import EnrolledClient, enroll_client
from restante.accounts.grants import check_grants
from restante.accounts.names import ME
from restante.accounts.projects import load_projects
from restante.accounts.tenants import check_server_limit
from restante.accounts.throttle import notify_agent
from restante.audit.entries import IN_PROCESS, Action, AuditContext
from restante.errors import ValidationFailed
from restante.ids import new_id
from restante.models.accounts import Client, ClientStatus, PrincipalKind
from restante.models.inbox import Inbox
from restante.permissions.roles import Permission
from restante.storage.clock import database_now

MAX_CAPABILITIES = 100
_CAPABILITY = re.compile(r"[A-Za-z0-9._:/-]{1,128}")
MAX_DESCRIPTION_LENGTH = 1_000
DESCRIPTION_PATTERN = r"^[^\x00-\x08\x0b\x0c\x0e-\x1f\x7f-\x9f]*$"
"""The pattern for a description: no control characters except tabs and line breaks."""

DESCRIPTION_MESSAGE = "must not contain control characters other than tabs and line breaks"


def create_agent(
    session: Session,
    tenant_id: bytes,
    *,
    name: str,
    grants: Sequence[str] = (),
    capabilities: Sequence[str] = (),
    description: str | None = None,
    a2a: bool = False,
    with_secret: bool = True,
    audit: AuditContext = IN_PROCESS,
) -> EnrolledClient:
    """Create an agent with an empty inbox and a new epoch, without a permission check.

    Raises:
        ValidationFailed: The name is taken or reserved, the description is invalid, or a grant is
            not a scope or names an unknown project.
    """
    if name == ME:
        raise ValidationFailed.at(
            "/name", f"must not be {ME!r}, which means the caller in a URL. Choose another name"
        )
    slugs = load_projects(session, tenant_id)
    scopes = check_grants(grants, PrincipalKind.AGENT, slugs=slugs, pointer="/grants")
    agent = enroll_client(
        session,
        tenant_id,
        PrincipalKind.AGENT,
        name=name,
        grants=scopes,
        audit=audit,
        with_secret=with_secret,
        capabilities=tuple(check_capabilities(capabilities)),
        description=_check_description(description),
        a2a=a2a,
    )
    session.execute(
        insert(Inbox).values(
            recipient_id=agent.id,
            tenant_id=tenant_id,
            epoch=new_id(),
            changed_at=database_now(session),  # This keeps a poller's first interval short.
        )
    )
    return agent


def check_capabilities(capabilities: Sequence[str]) -> list[str]:
    """Return the capabilities sorted and without duplicates, or raise ValidationFailed."""
    for index, text in enumerate(capabilities):
        if not _CAPABILITY.fullmatch(text):
            raise ValidationFailed.at(
                f"/capabilities/{index}",
                "must be 1 to 128 characters long and contain only letters, digits and . _ : / -",
            )
    unique = sorted(set(capabilities))
    if len(unique) > MAX_CAPABILITIES:
        raise ValidationFailed.at(
            "/capabilities", f"must have at most {MAX_CAPABILITIES} items, but has {len(unique)}"
        )
    return unique


def _check_description(description: str | None) -> str | None:
    if description is None:
        return None
    if len(description) > MAX_DESCRIPTION_LENGTH:
        raise ValidationFailed.at(
            "/description",
            f"must have at most {MAX_DESCRIPTION_LENGTH} characters, but has {len(description)}",
        )
    # A command-line argument that is not valid UTF-8 contains surrogates.
    has_surrogate = re.search("[\ud800-\udfff]", description)
    if has_surrogate or not re.fullmatch(DESCRIPTION_PATTERN, description):
        raise ValidationFailed.at("/description", DESCRIPTION_MESSAGE)
    return description


MAX_IN_FLIGHT = 1_000_000
MAX_CLAIMS_PER_HOUR = 1_000_000_000
MIN_WAIT_SECONDS, MAX_WAIT_SECONDS = 300, 30 * 86_400
_LIMIT_RANGES = {
    "max_claims_per_hour": (1, MAX_CLAIMS_PER_HOUR),
    "max_wait_seconds": (MIN_WAIT_SECONDS, MAX_WAIT_SECONDS),
}


def add_agent(
    session: Session,
    admin: AdminCaller,
    *,
    name: str,
    grants: Sequence[str] = (),
    capabilities: Sequence[str] = (),
    description: str | None = None,
    with_secret: bool = True,
) -> EnrolledClient:
    """Create an agent on behalf of an administrator, and return it with its secret.

    Passing `grants` also requires the permission to assign grants. An agent that will log in
    through a browser needs no secret. Raises ValidationFailed as `create_agent` does.
    """
    admin.require(Permission.AGENTS_WRITE)
    if grants:
        admin.require(Permission.GRANTS_WRITE)
    return create_agent(
        session,
        admin.tenant_id,
        name=name,
        grants=grants,
        capabilities=capabilities,
        description=description,
        with_secret=with_secret,
        audit=admin.audit,
    )


def change_agent(
    session: Session, admin: AdminCaller, public_id: str, changes: Mapping[str, Any]
) -> Client:
    """Update an agent's settings and return the agent.

    The new values apply to claims and publications within half a second. If no value changes,
    nothing is audited.

    Args:
        changes: Any of `description`, `capabilities`, `a2a`, `max_in_flight`, `max_pending`,
            `max_claims_per_hour` and `max_wait_seconds`. A limit of None selects the default, which
            for `max_claims_per_hour` is no limit.

    Raises:
        NotFound: The agent does not exist or is removed.
        ValidationFailed: `changes` is empty or has an invalid value.
    """
    admin.require(Permission.AGENTS_WRITE)
    checked = _check_changes(changes)
    agent = lock_live_client(session, admin.tenant_id, PrincipalKind.AGENT, public_id)
    changed = {name: value for name, value in checked.items() if value != getattr(agent, name)}
    if not changed:
        return agent
    for name in ("max_in_flight", "max_pending"):
        check_server_limit(session, name, changed.get(name))
    encoded = {name: orjson.dumps(value).decode() for name, value in changed.items()}
    was_throttled = agent.throttle.blocked_until(database_now(session)) is not None
    for name, value in changed.items():
        setattr(agent, name, value)
    if changed.get("max_claims_per_hour", 0) is None:
        agent.claims_in_hour, agent.claim_hour_ends_at = 0, None
    session.flush()
    if was_throttled or "max_in_flight" in changed:
        notify_agent(session, admin.tenant_id, agent.id)  # Does nothing if it is still throttled.
    # The audit log cannot be erased, so it does not get the agent's own text.
    reason = ", ".join(
        f"{name} changed" if name in ("description", "capabilities") else f"{name} {text}"
        for name, text in encoded.items()
    )
    admin.record(session, Action.AGENT_UPDATE, agent.public_id, reason=reason)
    return agent


def pause_agent(
    session: Session, admin: AdminCaller, public_id: str, *, paused: bool = True
) -> Client:
    """Pause or resume an agent, or raise NotFound.

    A paused agent's claims return no events. It still receives events and can settle those that it
    has claimed. Resuming notifies its subscribers if events are claimable.
    """
    admin.require(Permission.INBOXES_PAUSE)
    agent = lock_live_client(session, admin.tenant_id, PrincipalKind.AGENT, public_id)
    if agent.paused is paused:
        return agent
    agent.paused = paused
    session.flush()
    if not paused:
        notify_agent(session, admin.tenant_id, agent.id)
    action = Action.AGENT_PAUSE if paused else Action.AGENT_RESUME
    admin.record(session, action, agent.public_id, reason=agent.name)
    return agent


def set_answered_by_people(session: Session, agent: Client, *, answered: bool) -> None:
    """Record whether members answer the inbox of a locked agent."""
    agent.answered_by_people = answered
    session.flush()


def pause_agents(
    session: Session, admin: AdminCaller, public_ids: Collection[str], *, paused: bool
) -> int:
    """Pause or resume several agents together, and return how many now have that state.

    Removed agents are skipped.

    Raises:
        NotFound: The tenant lacks one of the agents.
    """
    admin.require(Permission.INBOXES_PAUSE)
    # Lock order: all agents in ascending order, then the audit chain.
    agents = [
        get_client(session, admin.tenant_id, PrincipalKind.AGENT, public_id, locked=True)
        for public_id in sorted(public_ids)
    ]
    live = [agent for agent in agents if agent.status is not ClientStatus.REMOVED]
    for agent in live:
        pause_agent(session, admin, agent.public_id, paused=paused)
    return len(live)


def _check_changes(changes: Mapping[str, Any]) -> dict[str, Any]:
    if not changes:
        raise ValidationFailed.at(
            "",
            "must include at least one of description, capabilities, a2a, answered_by, "
            "max_in_flight, max_pending, "
            f"{', '.join(_LIMIT_RANGES)}",
        )
    checked = dict(changes)
    _check_description(checked.get("description"))
    if "capabilities" in checked:
        checked["capabilities"] = tuple(check_capabilities(checked["capabilities"]))
    for name, (minimum, maximum) in _LIMIT_RANGES.items():
        value = checked.get(name)
        if value is not None and not minimum <= value <= maximum:
            raise ValidationFailed.at(
                f"/{name}", f"must be between {minimum} and {maximum}, or null for the default"
            )
    return checked
