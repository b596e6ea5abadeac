"""The member's side of a browser login: choose an agent and its scopes, then approve or deny.

The rules are those of `device_approval`, except that scopes which the agent lacks are left out.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass

from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.accounts.grants import get_grants
from restante.accounts.projects import load_projects
from restante.audit.entries import Action, abbreviate
from restante.auth.oauth.device_approval import (
    MAX_OFFERED_SCOPES,
    check_selected_scopes,
    require_agent,
)
from restante.auth.oauth.login_clients import APPROVED_LIFETIME, keep_client
from restante.auth.oauth.redirect_uris import parse_redirect_uri
from restante.ids import Prefix, encode_id
from restante.models.auth import Audience, OAuthClient
from restante.permissions.roles import Permission
from restante.permissions.scopes import ProjectScope, Scope, ScopeAction
from restante.permissions.token_scopes import MAX_SCOPES, expand_grants

_SUGGESTED_ACTIONS = (ScopeAction.READ, ScopeAction.CLAIM, ScopeAction.PUBLISH, ScopeAction.MEMORY)


@dataclass(frozen=True, slots=True)
class LoginRequest:
    """A client's validated request. `scopes` is empty if the client leaves them to the member."""

    client: OAuthClient
    redirect_uri: str
    scopes: Sequence[str]
    audience: Audience

    @property
    def redirect_host(self) -> str:
        """The host and port that receive the authorization code."""
        return parse_redirect_uri(self.redirect_uri).authority

    def describe(self) -> str:
        """Return the client and the redirect's host, for the audit log."""
        return f"{abbreviate(self.client.client_id)} at {abbreviate(self.redirect_host)}"


@dataclass(frozen=True, slots=True)
class ScopeOffer:
    """The scopes that a member can give to a login as one agent.

    Attributes:
        scopes: The agent's scopes. If the client requested scopes, only those are included.
        suggested: The scopes to select by default.
        unavailable: The requested scopes that the agent does not have.
    """

    agent_id: str
    agent_name: str
    scopes: Sequence[Scope]
    suggested: Sequence[Scope]
    unavailable: Sequence[str]


@dataclass(frozen=True, slots=True)
class Approval:
    """A member's approval of a login, for which an authorization code can be issued."""

    request: LoginRequest
    tenant_id: bytes
    principal_id: bytes
    scopes: Sequence[str]
    approved_by: bytes


def offer_scopes(
    session: Session, admin: AdminCaller, request: LoginRequest, principal_id: bytes
) -> ScopeOffer:
    """Return the scopes that the login can get as this agent.

    Raises:
        NotFound: The agent is not an active agent of the administrator's tenant.
    """
    admin.require(Permission.DEVICES_APPROVE)
    name = require_agent(session, admin.tenant_id, principal_id)
    slugs = load_projects(session, admin.tenant_id)
    scopes = list(expand_grants(get_grants(session, principal_id), slugs))
    if request.scopes:
        scopes = suggested = [scope for scope in scopes if str(scope) in request.scopes]
    else:
        scopes = scopes[:MAX_OFFERED_SCOPES]
        suggested = [
            scope
            for scope in scopes
            if isinstance(scope, ProjectScope) and scope.action in _SUGGESTED_ACTIONS
        ]
    offered = set(map(str, scopes))
    unavailable = [text for text in request.scopes if text not in offered]
    agent_id = encode_id(Prefix.AGENT, principal_id)
    return ScopeOffer(agent_id, name, scopes, suggested[:MAX_SCOPES], unavailable)


def approve_login(
    session: Session,
    admin: AdminCaller,
    request: LoginRequest,
    *,
    member_id: bytes,
    principal_id: bytes,
    scopes: Collection[str],
) -> Approval:
    """Check and audit the member's choice of an agent and its scopes.

    Raises:
        NotFound: The agent is not an active agent of the administrator's tenant.
        InvalidScope: There are no scopes or too many, or one of them was not offered.
    """
    offer, chosen = offer_scopes(session, admin, request, principal_id), sorted(set(scopes))
    check_selected_scopes(chosen, offer.scopes)
    keep_client(session, request.client.client_id, APPROVED_LIFETIME)
    reason = f"{request.describe()}: {' '.join(chosen)}"
    admin.record(session, Action.CLIENT_APPROVE, offer.agent_id, reason=reason)
    return Approval(request, admin.tenant_id, principal_id, chosen, member_id)


def deny_login(session: Session, admin: AdminCaller, request: LoginRequest) -> None:
    """Audit that the member denied a login."""
    admin.require(Permission.DEVICES_APPROVE)
    admin.record(session, Action.CLIENT_DENY, reason=request.describe())
