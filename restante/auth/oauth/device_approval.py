"""Devices that want to log in (RFC 8628): what an operator sees of one, and what he says to it.

A code that is unknown, over, decided by another or of another tenant answers like one that never was.
Codes that do not hold are counted per operator, per address and per tenant, and are in the
audit; callers commit both.
"""

from __future__ import annotations

import hmac
import secrets
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from enum import StrEnum
from typing import Any, Protocol

from sqlalchemy import func, select, update
from sqlalchemy.orm import Session

from restante.accounts.grants import grants_of
from restante.accounts.projects import projects_of
from restante.audit.chain import record
from restante.audit.entries import IN_PROCESS, Action, Entry, Origin, Outcome
from restante.auth.rate_limits import count_failure, network_of, refuse_guessers
from restante.context import UserCodeHasher, context
from restante.crypto import derive
from restante.errors import NotFound
from restante.permissions.principal import PrincipalKind
from restante.permissions.roles import Right, Role, require
from restante.permissions.scopes import Scope
from restante.permissions.token_scopes import InvalidScope, expand, scopes_for_token
from restante.storage.clock import database_now
from restante.storage.ids import Prefix, encode_id
from restante.storage.tables.accounts import credential, principal
from restante.storage.tables.auth import device_authorization as device
from restante.storage.tables.auth import refresh_family

# MERGED restante/identity/user_codes
# User codes: what a person types to say which device is meant (RFC 8628, section 6.1).

LETTERS = "BCDFGHJKLMNPQRSTVWXZ"  # no vowels: no words; no digits: no 0 for O
LENGTH = 10
"""20^10 codes: the 2,000 guesses that one tenant gets in a code's lifetime hit it with 2^-32."""


class UserCodes:
    """Makes codes and the hashes that are kept of them, keyed: a plain hash of so few bits is no secret."""

    def __init__(self, secret_keys: Sequence[str]) -> None:
        self._keys = [derive(key, "user-codes") for key in secret_keys]

    def make(self) -> str:
        """`BCDFG-HJKLM`."""
        return as_shown("".join(secrets.choice(LETTERS) for _ in range(LENGTH)))

    def hashed(self, code: str) -> bytes:
        """What is kept of a new code."""
        return self.hashes(code)[0]

    def hashes(self, code: str) -> list[bytes]:
        """What may have been kept of a typed code: one for each secret key."""
        typed = normal(code).encode()
        return [hmac.digest(key, typed, "sha256") for key in self._keys]


def normal(typed: str) -> str:
    """A code as it was made, whatever case, spaces and hyphens it was typed with."""
    return "".join(letter for letter in typed[:64].upper() if letter in LETTERS)


def as_shown(typed: str) -> str:
    """A code as devices show it."""
    letters = normal(typed)[:LENGTH]
    return f"{letters[: LENGTH // 2]}-{letters[LENGTH // 2 :]}"


def get_user_codes(session: Session) -> UserCodeHasher:
    """Return the session's user code hasher. Raises RuntimeError if its context has none."""
    codes = context(session).user_codes
    if codes is None:
        raise RuntimeError("The device flow needs EngineContext.user_codes to be set.")
    return codes


# MERGED restante/identity/devices

MOST_WRONG_CODES = 10
MAX_WRONG_CODES_PER_TENANT = 200


class Approver(Protocol):
    """What an operator is to this module."""

    @property
    def id(self) -> bytes: ...
    @property
    def tenant_id(self) -> bytes | None: ...
    @property
    def role(self) -> Role: ...


class Decision(StrEnum):
    """What an operator said."""

    APPROVED = "approved"
    DENIED = "denied"


@dataclass(frozen=True, slots=True)
class Device:
    """A device that waits. `principal_id` None: the operator picks the agent.

    `requested_scopes` None: it gets what an agent gets that asks for none. Instants are UTC. `decided`:
    it waits no more, since this operator has said so himself; `granted_scopes` is what it got.
    """

    code_hash: bytes
    client: str
    principal_id: bytes | None
    agent_name: str | None
    requested_scopes: str | None
    host: str | None
    user_agent: str | None
    address: str | None
    created_at: datetime
    expires_at: datetime
    decided: Decision | None = None
    granted_scopes: str | None = None


def look_up(
    session: Session, user_code: str, *, operator: Approver, by: Origin = IN_PROCESS
) -> Device | None:
    """The device that waits with this code for an operator of this tenant; its row is locked.

    Also one that he has decided on himself: whoever sends a form twice is told the same twice. None
    for any other code, which is counted. Raises RightMissing, and RateLimited after 10 wrong codes
    of the operator or from `by.address` in a minute.
    """
    require(operator.role, Right.DEVICES_APPROVE)
    subjects = [f"user_code:{encode_id(Prefix.OPERATOR, operator.id)}"]
    if by.address is not None:
        subjects.append(f"user_code:{network_of(by.address)}")
    refuse_guessers(session, subjects, most=MOST_WRONG_CODES)
    of_tenant = f"user_code:{(operator.tenant_id or b'').hex()}"
    refuse_guessers(session, [of_tenant], most=MAX_WRONG_CODES_PER_TENANT)
    codes = get_user_codes(session)
    row = (
        session.connection()
        .execute(
            select(device)
            .where(device.c.user_code_hash.in_(codes.hashes(user_code)))
            .with_for_update()
        )
        .one_or_none()
    )
    now = database_now(
        session
    )  # asked in any case: a code that is there costs no more than another
    if row is None or not _is_shown(row, operator, now):
        count_failure(session, [*subjects, of_tenant])
        record(
            session,
            Entry(
                operator.tenant_id,
                by,
                Action.DEVICE_REFUSE,
                outcome=Outcome.REFUSED,
                reason="no device waits with the code",
            ),
        )
        return None
    return Device(
        code_hash=row.device_code_hash,
        client=row.client,
        principal_id=row.principal_id,
        agent_name=_name(session, row.principal_id),
        requested_scopes=row.requested_scopes,
        host=row.host,
        user_agent=row.user_agent,
        address=row.address,
        created_at=row.created_at,
        expires_at=row.expires_at,
        decided=_DECISIONS.get(row.status),
        granted_scopes=row.granted_scopes,
    )


_DECISIONS = {
    "approved": Decision.APPROVED,
    "spent": Decision.APPROVED,
    "denied": Decision.DENIED,
}


def _is_shown(row: Any, operator: Approver, now: datetime) -> bool:
    if operator.tenant_id is None or row.tenant_id not in (None, operator.tenant_id):
        return False
    if row.status == "pending":
        return bool(row.expires_at > now)
    return bool(row.decided_by == operator.id)


def scopes_of_login(
    session: Session, tenant_id: bytes, *, principal_id: bytes, asked: str | None
) -> list[Scope]:
    """What the agent's device gets if it is approved now; InvalidScope where it asks for more."""
    return scopes_for_token(
        asked,
        PrincipalKind.AGENT,
        grants=grants_of(session, principal_id),
        slugs=projects_of(session, tenant_id),
    )


def approve(
    session: Session,
    operator: Approver,
    *,
    user_code: str,
    principal_id: bytes | None = None,
    by: Origin = IN_PROCESS,
) -> Device | None:
    """Let the device log in as its agent, or as the one picked; None like `look_up`, and counted.

    What it gives back says by `decided` how it stands: nothing changes what was decided before.
    Raises NotFound (no active agent of this tenant, or another than the one asked for), InvalidScope
    and what `look_up` raises.
    """
    found = look_up(session, user_code, operator=operator, by=by)
    if found is None or operator.tenant_id is None or found.decided:
        return found
    chosen = found.principal_id or principal_id
    if chosen is None or principal_id not in (None, chosen):
        raise NotFound
    _require_agent(session, operator.tenant_id, chosen)
    scopes = scopes_of_login(
        session, operator.tenant_id, principal_id=chosen, asked=found.requested_scopes
    )
    granted = " ".join(map(str, scopes))
    _decide(session, found, operator, Decision.APPROVED, chosen=chosen, granted=granted)
    target = encode_id(Prefix.AGENT, chosen)
    reason = f"{_place(found)}: {granted}"
    record(session, Entry(operator.tenant_id, by, Action.DEVICE_APPROVE, target, reason=reason))
    return replace(
        found,
        principal_id=chosen,
        agent_name=_name(session, chosen),
        decided=Decision.APPROVED,
        granted_scopes=granted,
    )


def deny(
    session: Session,
    operator: Approver,
    *,
    user_code: str,
    by: Origin = IN_PROCESS,
) -> Device | None:
    """Refuse the device; None and raises like `look_up`, and `decided` like `approve`."""
    found = look_up(session, user_code, operator=operator, by=by)
    if found is None or found.decided:
        return found
    _decide(session, found, operator, Decision.DENIED, chosen=found.principal_id, granted=None)
    target = found.principal_id and encode_id(Prefix.AGENT, found.principal_id)
    record(
        session,
        Entry(
            operator.tenant_id,
            by,
            Action.DEVICE_DENY,
            target or found.client,
            Outcome.DONE,
            _place(found),
        ),
    )
    return replace(found, decided=Decision.DENIED)


def _decide(
    session: Session,
    found: Device,
    operator: Approver,
    decision: Decision,
    *,
    chosen: bytes | None,
    granted: str | None,
) -> None:
    session.connection().execute(
        update(device)
        .where(device.c.device_code_hash == found.code_hash, device.c.status == "pending")
        .values(
            status=decision.value,
            tenant_id=operator.tenant_id,
            principal_id=chosen,
            granted_scopes=granted,
            decided_by=operator.id,
            decided_at=database_now(session),
        )
    )


def _require_agent(session: Session, tenant_id: bytes, principal_id: bytes) -> None:
    found = session.connection().execute(
        select(principal.c.principal_id).where(
            principal.c.principal_id == principal_id,
            principal.c.tenant_id == tenant_id,
            principal.c.kind == PrincipalKind.AGENT.value,
            principal.c.status == "active",
        )
    )
    if found.one_or_none() is None:
        raise NotFound


def _name(session: Session, principal_id: bytes | None) -> str | None:
    if principal_id is None:
        return None
    names: Iterable[str] = (
        session.connection()
        .execute(select(principal.c.name).where(principal.c.principal_id == principal_id))
        .scalars()
    )
    return next(iter(names), None)


def _place(found: Device) -> str:
    return " at ".join(filter(None, (found.host or "a device", found.address)))


# MERGED restante/identity/device_review
# What an operator is shown of a device's login before he decides; and the agents he may pick.

_AGENT = PrincipalKind.AGENT.value


@dataclass(frozen=True, slots=True)
class Review:
    """`gets`: what approving gives; nothing where `why_not` says why it cannot be approved.

    `left_out`: what the agent is granted besides. `logins`: its devices that are logged in, and when
    one of them was last seen. Instants are UTC.
    """

    agent_id: str
    agent_name: str
    gets: Sequence[Scope]
    left_out: Sequence[Scope]
    why_not: str | None
    logins: int
    last_login_seen_at: datetime | None
    now: datetime


@dataclass(frozen=True, slots=True)
class Choice:
    """An agent that may be picked."""

    agent_id: str
    name: str


@dataclass(frozen=True, slots=True)
class Choices:
    """Some of them, by name; `more`: others come after the last."""

    agents: Sequence[Choice]
    more: bool


def review(session: Session, tenant_id: bytes, device: Device, *, principal_id: bytes) -> Review:
    """What approving the device as that agent of the tenant would do. NotFound: it has none of that id.

    `tenant_id`: that of the operator to whom `look_up` gave the device.
    """
    row = (
        session.connection()
        .execute(
            select(principal.c.name, principal.c.status).where(
                principal.c.principal_id == principal_id,
                principal.c.tenant_id == tenant_id,
                principal.c.kind == _AGENT,
            )
        )
        .one_or_none()
    )
    if row is None:
        raise NotFound
    granted = expand(grants_of(session, principal_id), projects_of(session, tenant_id))
    gets: list[Scope] = []
    why_not = None
    if row.status != "active":
        why_not = f"This agent is {row.status}."
    else:
        try:
            gets = scopes_of_login(
                session, tenant_id, principal_id=principal_id, asked=device.requested_scopes
            )
        except InvalidScope as error:
            why_not = error.detail
    logins, seen_at = _logins(session, principal_id)
    return Review(
        agent_id=encode_id(Prefix.AGENT, principal_id),
        agent_name=row.name,
        gets=gets,
        left_out=[scope for scope in granted if scope not in gets],
        why_not=why_not,
        logins=logins,
        last_login_seen_at=seen_at,
        now=database_now(session),
    )


def choices(
    session: Session, tenant_id: bytes, *, named: str = "", after: str = "", limit: int = 12
) -> Choices:
    """Active agents of the tenant whose name has `named` in it, those after `after` by name."""
    query = select(principal.c.principal_id, principal.c.name).where(
        principal.c.tenant_id == tenant_id,
        principal.c.kind == _AGENT,
        principal.c.status == "active",
        principal.c.name > after,
    )
    if named:
        query = query.where(func.lower(principal.c.name).contains(named.lower(), autoescape=True))
    rows = session.connection().execute(query.order_by(principal.c.name).limit(limit + 1)).all()
    agents = [Choice(encode_id(Prefix.AGENT, row.principal_id), row.name) for row in rows[:limit]]
    return Choices(agents, more=len(rows) > limit)


def _logins(session: Session, principal_id: bytes) -> tuple[int, datetime | None]:
    family = refresh_family.c
    row = (
        session.connection()
        .execute(
            select(func.count(), func.max(family.refreshed_at))
            .select_from(refresh_family)
            .join(credential, credential.c.credential_id == family.family_id)
            .where(
                family.principal_id == principal_id,
                credential.c.revoked_at.is_(None),
                family.expires_at > database_now(session),
            )
        )
        .one()
    )
    return row[0], row[1]
