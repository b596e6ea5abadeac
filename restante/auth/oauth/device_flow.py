"""The device's side of the device authorization grant (RFC 8628).

A device obtains a device code and a user code, then polls until a member has approved or denied
the login. The member's side is in `device_approval`.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import timedelta
from enum import StrEnum

from sqlalchemy import Row, select, update
from sqlalchemy.orm import Session

from restante.accounts.grants import load_login_scopes
from restante.audit.chain import record
from restante.audit.entries import Action, AuditContext
from restante.auth.denials import record_token_denial
from restante.auth.oauth.device_approval import get_user_codes
from restante.auth.oauth.refresh_tokens import (
    LoginGrant,
    create_family,
    recover_new_login,
)
from restante.ids import Prefix, decode_id, encode_id
from restante.models.accounts import Client, PrincipalKind
from restante.models.auth import AuthorizationCode, DeviceAuthorization, Login
from restante.models.types import not_null
from restante.permissions.scopes import ProjectScope, Scope, parse_scope
from restante.permissions.token_scopes import InvalidScope, check_scope_count, split_scopes
from restante.storage.clock import database_now
from restante.storage.loading import change_rows
from restante.tokens import hash_secret, new_secret

ANY_AGENT = "restante-agent"
"""The client id of a device that knows no agent's id. It sends a name, or the member chooses."""
LIFETIME = timedelta(seconds=600)
INTERVAL_SECONDS = 5
SLOW_DOWN_SECONDS = 5
NO_SCOPES_LEFT = "the agent is not active, or its approved scopes are no longer granted"
_MAX_INTERVAL_SECONDS = 300
_PREFIX = "rstd_"


class DevicePollError(StrEnum):
    """The errors that a polling device can receive (RFC 8628, section 3.5)."""

    PENDING = "authorization_pending"
    SLOW_DOWN = "slow_down"
    DENIED = "access_denied"
    EXPIRED = "expired_token"
    INVALID = "invalid_grant"


@dataclass(frozen=True, slots=True)
class DeviceCodes:
    """The contents of a device authorization response (RFC 8628, section 3.2)."""

    device_code: str = field(repr=False)
    user_code: str = field(repr=False)
    expires_in_seconds: int
    interval_seconds: int


def is_public_client(client: str) -> bool:
    """Return whether this client id may skip authentication: an agent's id or `ANY_AGENT`."""
    return client == ANY_AGENT or decode_id(Prefix.AGENT, client) is not None


def start_device_login(
    session: Session,
    client: str,
    *,
    requested_scope: str | None,
    agent_name: str | None = None,
    host: str | None = None,
    user_agent: str | None = None,
    address: str | None = None,
) -> DeviceCodes | None:
    """Start a device login and return its codes.

    Returns None if `client` is neither the id of an active agent nor `ANY_AGENT`. `agent_name` is
    stored without a lookup, so the response does not reveal which names exist.

    Raises:
        InvalidScope: The request has too many scopes, or one that no agent can have.
    """
    agent = _find_active_agent(session, client)
    if agent is None and client != ANY_AGENT:
        return None
    scope = validate_login_scopes(requested_scope)
    codes = get_user_codes(session)
    device_code, user_code = new_secret(_PREFIX), codes.make()
    now = database_now(session)
    session.add(
        DeviceAuthorization(
            device_code_hash=hash_secret(device_code),
            user_code_hash=codes.hashed(user_code),
            client=client,
            tenant_id=agent and agent.tenant_id,
            principal_id=agent and agent.principal_id,
            requested_agent=sanitize_text(agent_name, 190),
            requested_scopes=scope,
            host=sanitize_text(host, 190),
            user_agent=sanitize_text(user_agent, 512),
            address=address,
            interval_seconds=INTERVAL_SECONDS,
            created_at=now,
            expires_at=now + LIFETIME,
        )
    )
    session.flush()
    return DeviceCodes(device_code, user_code, int(LIFETIME.total_seconds()), INTERVAL_SECONDS)


def poll_device_login(
    session: Session,
    device_code: str,
    *,
    client: str,
    audit: AuditContext,
    derived_tokens: Sequence[str] = (),
) -> LoginGrant | DevicePollError:
    """Return the device's login, or the reason why there is none.

    A code starts one login. If the request has a retry key, `derived_tokens` are the code's
    successors. The same request then returns that login again until its refresh token is used.

    The caller must commit in either case, because the time of the poll is recorded.
    """
    is_this_device = DeviceAuthorization.device_code_hash == hash_secret(device_code)
    row = session.scalar(select(DeviceAuthorization).where(is_this_device).with_for_update())
    now = database_now(session)
    may_be_spent = row.status == "spent" if row else device_code.startswith(_PREFIX)  # Or pruned.
    if may_be_spent and (repeated := recover_new_login(session, derived_tokens, client)):
        return repeated
    if row is None:
        return _refuse_code(session, client, "unknown", audit)
    if row.client != client or row.status == "spent":
        reason = "issued to another client" if row.client != client else "already used"
        return _refuse_code(session, client, reason, audit)
    if row.status == "denied":
        return DevicePollError.DENIED
    if row.expires_at <= now:
        return DevicePollError.EXPIRED
    wait = timedelta(seconds=row.interval_seconds)
    if row.polled_at is not None and now - row.polled_at < wait:
        row.interval_seconds = min(row.interval_seconds + SLOW_DOWN_SECONDS, _MAX_INTERVAL_SECONDS)
        row.polled_at = now
        session.flush()
        return DevicePollError.SLOW_DOWN
    if row.status == "pending":
        row.polled_at = now
        session.flush()
        return DevicePollError.PENDING
    approved = update(DeviceAuthorization).where(is_this_device).filter_by(status="approved")
    redeemed = change_rows(session, approved.values(status="spent"))
    scopes = load_remaining_scopes(session, row)
    agent = encode_id(Prefix.AGENT, not_null(row.principal_id))
    if not redeemed or not scopes:
        return _refuse_code(session, agent, NO_SCOPES_LEFT, audit)
    login = Login(
        principal_id=not_null(row.principal_id),
        tenant_id=not_null(row.tenant_id),
        client=client,
        scopes=row.granted_scopes,
        approved_by=row.decided_by,
        host=row.host,
        user_agent=row.user_agent,
        address=row.address,
    )
    record(session, row.tenant_id, audit, Action.TOKEN_ISSUE, agent, reason="device")
    first_token = next(iter(derived_tokens), None)
    return create_family(session, login, scopes, now=now, first_token=first_token)


def _refuse_code(session: Session, client: str, why: str, audit: AuditContext) -> DevicePollError:
    record_token_denial(session, client, f"the device code is invalid ({why})", audit=audit)
    return DevicePollError.INVALID


def load_remaining_scopes(
    session: Session, row: DeviceAuthorization | AuthorizationCode
) -> frozenset[Scope]:
    """Return the approved scopes that are still granted, or none if the agent is not active."""
    agent = _find_active_agent(session, encode_id(Prefix.AGENT, not_null(row.principal_id)))
    if agent is None:
        return frozenset()
    return load_login_scopes(session, agent.tenant_id, agent.principal_id, row.granted_scopes or "")


def _find_active_agent(session: Session, client: str) -> Row[bytes, bytes] | None:
    return session.execute(
        select(Client.principal_id, Client.tenant_id).filter_by(
            principal_id=decode_id(Prefix.AGENT, client) or bytes(16),
            kind=PrincipalKind.AGENT.value,
            status="active",
        )
    ).one_or_none()


def validate_login_scopes(requested_scope: str | None) -> str | None:
    """Return a `scope` parameter without duplicates, or None if it is empty.

    Raises:
        InvalidScope: There are too many scopes, or one that no agent can have.
    """
    texts = split_scopes(requested_scope)
    if not texts:
        return None
    for text in texts:
        scope = parse_scope(text)
        if not isinstance(scope, ProjectScope) or scope.project == "*":
            raise InvalidScope(
                "The scope parameter contains a scope that an agent cannot request. Use project "
                "scopes without wildcards, such as agent:shop:read."
            )
    check_scope_count(texts)
    return " ".join(texts)


def sanitize_text(text: str | None, max_length: int) -> str | None:
    """Return a client's text with spaces for unprintable characters, or None if nothing is left."""
    printable = "".join(char if char.isprintable() else " " for char in text or "")
    return printable[:max_length].strip() or None
