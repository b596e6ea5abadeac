"""The member's side of the device authorization grant (RFC 8628): review, approve or deny.

A member identifies a device by typing its user code (section 6.1). A code that has expired, was
decided by another member or belongs to another tenant is treated like an unknown code. Wrong
codes are audited, and counted per member, per IP address and per tenant. Callers must therefore
commit even when no device is found.
"""

from __future__ import annotations

import hmac
import secrets
from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from enum import StrEnum

from sqlalchemy import func, select
from sqlalchemy.orm import Session

from restante.accounts.clients import load_agent
from restante.accounts.grants import get_grants
from restante.accounts.names import find_agent_id_by_name, load_client_name
from restante.accounts.projects import load_projects
from restante.audit.chain import record, record_refusal
from restante.audit.entries import IN_PROCESS, Action, AuditContext, abbreviate
from restante.auth.approved_logins import select_live_logins
from restante.auth.rate_limits import check_failure_limit, count_failure
from restante.context import UserCodeHasher, context
from restante.crypto import derive_key
from restante.egress.addresses import get_network
from restante.errors import NotFound
from restante.ids import Prefix, encode_id
from restante.models.accounts import Client, ClientStatus, PrincipalKind
from restante.models.auth import GRANTED, DeviceAuthorization, Login
from restante.models.members import Member
from restante.permissions.roles import Permission, require
from restante.permissions.scopes import Scope
from restante.permissions.token_scopes import MAX_SCOPES, InvalidScope, expand_grants
from restante.storage.clock import database_now

USER_CODE_ALPHABET = "BCDFGHJKLMNPQRSTVWXZ"
"""There are no vowels, to avoid words, and no digits, to avoid confusing 0 and O."""
USER_CODE_LENGTH = 10
"""There are 20^10 codes. A tenant's 2,000 guesses per code lifetime succeed with odds of 2^-32."""


class UserCodes:
    """A generator and hasher of user codes.

    The hash is keyed, because a plain hash of so short a code could be reversed by brute force.
    """

    def __init__(self, secret_keys: Sequence[str]) -> None:
        self._keys = [derive_key(key, "user-codes") for key in secret_keys]

    def make(self) -> str:
        """Return a random code such as `BCDFG-HJKLM`."""
        return format_user_code(
            "".join(secrets.choice(USER_CODE_ALPHABET) for _ in range(USER_CODE_LENGTH))
        )

    def hashed(self, code: str) -> bytes:
        """Return the hash to store for a new code."""
        return self.hashes(code)[0]

    def hashes(self, code: str) -> list[bytes]:
        """Return the hashes that a typed code may be stored under, one for each secret key."""
        typed = normalize_user_code(code).encode()
        return [hmac.digest(key, typed, "sha256") for key in self._keys]


def normalize_user_code(typed: str) -> str:
    """Convert a typed code to upper case and drop spaces, hyphens and other characters."""
    return "".join(letter for letter in typed[:64].upper() if letter in USER_CODE_ALPHABET)


def format_user_code(typed: str) -> str:
    """Format a code as devices display it, with a hyphen in the middle."""
    letters = normalize_user_code(typed)[:USER_CODE_LENGTH]
    return f"{letters[: USER_CODE_LENGTH // 2]}-{letters[USER_CODE_LENGTH // 2 :]}"


def get_user_codes(session: Session) -> UserCodeHasher:
    """Return the session's user code hasher. Raises RuntimeError if its context has none."""
    codes = context(session).user_codes
    if codes is None:
        raise RuntimeError("The device flow needs EngineContext.user_codes to be set.")
    return codes


MAX_OFFERED_SCOPES = 200
MAX_WRONG_CODES = 10
MAX_WRONG_CODES_PER_TENANT = 200


class Decision(StrEnum):
    """A member's decision on a device login."""

    APPROVED = "approved"
    DENIED = "denied"


@dataclass(frozen=True, slots=True)
class DeviceRequest:
    """A locked device authorization, and the agent that it names in the member's tenant.

    `principal_id` is None if the member must pick or create an agent.
    """

    authorization: DeviceAuthorization
    principal_id: bytes | None
    agent_name: str | None

    @property
    def decided(self) -> Decision | None:
        """The decision that this same member has already made, if any."""
        return _DECISIONS.get(self.authorization.status)


def find_device_request(
    session: Session, user_code: str, *, member: Member, audit: AuditContext = IN_PROCESS
) -> DeviceRequest | None:
    """Find and lock the pending device login with this user code in the member's tenant.

    A login that this member has already decided is also returned, so that submitting a form twice
    gives the same result. Any other code returns None and counts as a failure.

    Raises:
        PermissionDenied: The member's role may not approve devices.
        RateLimited: The member or their IP address has sent 10 wrong codes within a minute, or
            the tenant 200.
    """
    require(member.role, Permission.DEVICES_APPROVE)
    tenant_subject = f"user_code:{(member.tenant_id or b'').hex()}"
    subjects = [f"user_code:{encode_id(Prefix.MEMBER, member.id)}"]
    if audit.address is not None:
        subjects.append(f"{tenant_subject}:{get_network(audit.address)}")
    check_failure_limit(session, subjects, limit=MAX_WRONG_CODES)
    check_failure_limit(session, [tenant_subject], limit=MAX_WRONG_CODES_PER_TENANT)
    query = select(DeviceAuthorization).where(
        DeviceAuthorization.user_code_hash.in_(get_user_codes(session).hashes(user_code))
    )
    row = session.scalars(query.with_for_update()).one_or_none()
    # Read the clock in every case, so that timing does not reveal whether the code exists.
    now = database_now(session)
    if row is None or not _is_visible(row, member, now):
        count_failure(session, [*subjects, tenant_subject])
        reason = "no pending device login has this code"
        record_refusal(session, member.tenant_id, audit, Action.DEVICE_REFUSE, reason=reason)
        return None
    agent_id = row.principal_id
    if agent_id is None and row.requested_agent and member.tenant_id:
        agent_id = find_agent_id_by_name(session, member.tenant_id, row.requested_agent)
    agent_name = load_client_name(session, agent_id) if agent_id else None
    return DeviceRequest(row, agent_id, agent_name)


_DECISIONS = {
    "approved": Decision.APPROVED,
    "spent": Decision.APPROVED,
    "denied": Decision.DENIED,
}


def _is_visible(row: DeviceAuthorization, member: Member, now: datetime) -> bool:
    if member.tenant_id is None or row.tenant_id not in (None, member.tenant_id):
        return False
    if row.status == "pending":
        return bool(row.expires_at > now)
    return bool(row.decided_by == member.id)


def check_selected_scopes(selected: Collection[str], offered: Sequence[Scope]) -> None:
    """Raise InvalidScope unless the member's selection is among the offered scopes and fits a token."""
    if not 1 <= len(selected) <= MAX_SCOPES:
        raise InvalidScope(f"Select at least 1 and at most {MAX_SCOPES} scopes.")
    if not set(map(str, offered)).issuperset(selected):
        raise InvalidScope("A selected scope is not available. Select from the scopes below.")


def approve(
    session: Session,
    member: Member,
    *,
    user_code: str,
    principal_id: bytes | None = None,
    scopes: Collection[str] | None = None,
    audit: AuditContext = IN_PROCESS,
) -> DeviceRequest | None:
    """Let a device log in as the agent that it named, or as the agent that the member picked.

    An earlier decision is never changed; check `decided` on the result. A wrong code returns None
    and is counted, as in `find_device_request`, whose errors also apply. `scopes` narrows the login.
    A login that neither the device nor the member has narrowed follows the agent's grants.

    Raises:
        NotFound: The agent is not an active agent of this tenant, or is not the one that the device
            named.
        InvalidScope: The login would have no scopes or too many, or one that was not requested or
            is not granted.
    """
    request = find_device_request(session, user_code, member=member, audit=audit)
    if request is None or member.tenant_id is None or request.decided:
        return request
    agent_id = request.principal_id or (
        None if request.authorization.requested_agent else principal_id
    )
    if agent_id is None or principal_id not in (None, agent_id):
        raise NotFound
    agent_name = require_agent(session, member.tenant_id, agent_id)
    review = review_device(session, member.tenant_id, request, principal_id=agent_id)
    if review.blocked_reason and scopes is None:
        raise InvalidScope(review.blocked_reason)
    selected = dict.fromkeys(map(str, review.granted_scopes) if scopes is None else scopes)
    is_everything = selected.keys() == set(map(str, review.granted_scopes))
    granted = listed = " ".join(selected)
    if selected and is_everything and request.authorization.requested_scopes is None:
        granted, listed = GRANTED, f"all current and future scopes, now {listed}"
    else:
        check_selected_scopes(selected, review.granted_scopes)
    target = encode_id(Prefix.AGENT, agent_id)
    reason = f"{_describe_location(request)}: {listed}"
    record(session, member.tenant_id, audit, Action.DEVICE_APPROVE, target, reason=reason)
    approved = replace(request, principal_id=agent_id, agent_name=agent_name)
    return _save_decision(session, approved, member, Decision.APPROVED, granted)


def deny(
    session: Session,
    member: Member,
    *,
    user_code: str,
    audit: AuditContext = IN_PROCESS,
) -> DeviceRequest | None:
    """Deny a device login. Wrong codes and earlier decisions are handled as in `approve`."""
    request = find_device_request(session, user_code, member=member, audit=audit)
    if request is None or request.decided:
        return request
    agent_id = request.principal_id
    target = encode_id(Prefix.AGENT, agent_id) if agent_id else request.authorization.client
    reason = _describe_location(request)
    record(session, member.tenant_id, audit, Action.DEVICE_DENY, target, reason=reason)
    return _save_decision(session, request, member, Decision.DENIED)


def _save_decision(
    session: Session,
    request: DeviceRequest,
    member: Member,
    decision: Decision,
    granted: str | None = None,
) -> DeviceRequest:
    stored, now = request.authorization, database_now(session)
    stored.status, stored.decided_by, stored.decided_at = decision.value, member.id, now
    stored.tenant_id, stored.principal_id = member.tenant_id, request.principal_id
    stored.granted_scopes = granted
    session.flush()
    return request


def require_agent(session: Session, tenant_id: bytes, principal_id: bytes) -> str:
    """Return the name of one of the tenant's active agents, or raise NotFound."""
    agent = load_agent(session, tenant_id, principal_id)
    if agent.status is not ClientStatus.ACTIVE:
        raise NotFound
    return agent.name


def _describe_location(request: DeviceRequest) -> str:
    host, address = abbreviate(request.authorization.host), request.authorization.address
    return (host or "a device") + (f" at {address}" if address else "")


@dataclass(frozen=True, slots=True)
class DeviceReview:
    """What a member sees before deciding on a device login. Times are in UTC.

    Attributes:
        granted_scopes: The requested scopes that the agent has.
        omitted_scopes: The agent's other scopes, which the device will not receive.
        blocked_reason: Why the login cannot be approved as requested, or None.
        logins: The number of the agent's live device logins.
        last_login_seen_at: When any of those logins was last refreshed.
    """

    agent_id: str
    agent_name: str
    granted_scopes: Sequence[Scope]
    omitted_scopes: Sequence[Scope]
    blocked_reason: str | None
    logins: int
    last_login_seen_at: datetime | None
    now: datetime


@dataclass(frozen=True, slots=True)
class AgentChoices:
    """A page of agents, ordered by name. `more` is true if another page follows."""

    agents: Sequence[Client]
    more: bool


def review_device(
    session: Session, tenant_id: bytes, device: DeviceRequest, *, principal_id: bytes
) -> DeviceReview:
    """Preview the result of approving the device as the given agent.

    `tenant_id` must be the tenant of the member for whom `find_device_request` found the device.

    Raises:
        NotFound: The tenant has no such agent.
    """
    agent = load_agent(session, tenant_id, principal_id)
    grants = expand_grants(get_grants(session, principal_id), load_projects(session, tenant_id))
    granted = {str(scope): scope for scope in grants}
    named = (device.authorization.requested_scopes or "").split()
    requested = named or list(granted)[:MAX_OFFERED_SCOPES]
    blocked_reason = None
    if agent.status is not ClientStatus.ACTIVE:
        blocked_reason = f"This agent is {agent.status}."
    elif missing := [text for text in requested if text not in granted]:
        blocked_reason = f"The scope {missing[0]} is not granted to this client."
    elif not requested:
        blocked_reason = "This agent has no scopes."
    scopes = [granted[text] for text in requested if text in granted]
    live = select_live_logins(session).where(Login.principal_id == principal_id)
    totals = live.with_only_columns(func.count(), func.max(Login.refreshed_at))
    logins, seen_at = session.execute(totals).one()
    return DeviceReview(
        agent_id=agent.public_id,
        agent_name=agent.name,
        granted_scopes=scopes,
        omitted_scopes=[scope for text, scope in granted.items() if text not in requested],
        blocked_reason=blocked_reason,
        logins=logins,
        last_login_seen_at=seen_at,
        now=database_now(session),
    )


def list_agent_choices(
    session: Session, tenant_id: bytes, *, search: str = "", after: str = "", limit: int = 12
) -> AgentChoices:
    """Return a page of active agents whose name contains `search` and sorts after `after`."""
    query = select(Client).where(
        Client.tenant_id == tenant_id,
        Client.kind == PrincipalKind.AGENT.value,
        Client.status == "active",
        Client.name > after,
        ~Client.answered_by_people,  # A login could not claim from a question inbox.
    )
    if search:
        query = query.where(func.lower(Client.name).contains(search.lower(), autoescape=True))
    agents = session.scalars(query.order_by(Client.name).limit(limit + 1)).all()
    return AgentChoices(agents[:limit], more=len(agents) > limit)
