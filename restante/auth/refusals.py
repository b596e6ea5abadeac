"""Work out whether an error keeps an agent from claiming or a service from publishing, and why.

Client ids are public. A request therefore counts only if it proves that it comes from the client: with
a token, a secret or a key that is or was the client's own. A stranger's guess proves nothing.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

from sqlalchemy import select
from sqlalchemy.orm import Session

from restante.accounts.grants import WORK_ACTIONS, grants_work
from restante.auth import token_state
from restante.auth.credentials import MAX_PUBLIC_KEYS
from restante.auth.oauth.assertions import find_assertion_signer
from restante.auth.signatures import errors
from restante.errors import InsufficientScope, RestanteError, Unauthenticated
from restante.ids import decode_id
from restante.models.accounts import Client, ClientStatus, PrincipalKind
from restante.models.auth import CLIENT_SECRET, DEVICE, PUBLIC_JWK, Credential, Login, RefreshToken
from restante.models.inbox import RefusalCause
from restante.notifications.presence import Refusal
from restante.permissions.principal import ActionNotAllowed
from restante.permissions.scopes import parse_scope
from restante.storage.clock import database_now
from restante.tokens import hash_secret

# An old token and a request for a new one get the same cause, so their order does not matter.
_REVOCATION_CAUSES = {
    CLIENT_SECRET: RefusalCause.REVOKED_SECRET,
    PUBLIC_JWK: RefusalCause.REVOKED_KEY,
    DEVICE: RefusalCause.ENDED_LOGIN,
}


def explain_request_error(
    client_id: str, error: RestanteError, route_scopes: Collection[object]
) -> Refusal | None:
    """Explain the error of a request whose token was issued to `client_id`.

    Args:
        route_scopes: The actions and scopes that the request's route accepts.
    """
    kind, principal_id = _parse_client_id(client_id)
    if not principal_id or WORK_ACTIONS[kind] not in route_scopes:
        return None
    match error:
        case Unauthenticated(reason=token_state.CREDENTIAL_REVOKED, credential_kind=str(name)):
            cause, detail = _REVOCATION_CAUSES[name], ""
        case Unauthenticated(reason=token_state.TOKEN_REVOKED):
            cause, detail = RefusalCause.REVOKED_TOKEN, ""
        case errors.SignatureMissing():
            cause, detail = RefusalCause.UNSIGNED, ""
        case errors.SignatureExpired() | errors.SignatureNotYetValid():
            cause, detail = RefusalCause.CLOCK, ""
        case errors.SignatureError() | errors.DigestError():
            cause, detail = RefusalCause.SIGNATURE, error.detail
        case ActionNotAllowed() if error.action is WORK_ACTIONS[kind]:
            cause, detail = RefusalCause.SCOPE, error.detail
        case InsufficientScope() if _includes_work(kind, error.scopes):
            cause, detail = RefusalCause.SCOPE, error.detail
        case _:
            return None
    return Refusal(principal_id, cause, detail)


def explain_invalid_scope(client_id: str, requested: str, error: str) -> Refusal | None:
    """Explain why an authenticated client got no token for the space-separated scopes."""
    kind, principal_id = _parse_client_id(client_id)
    if not principal_id or not _includes_work(kind, requested.split()):
        return None
    return Refusal(principal_id, RefusalCause.SCOPE, error)


def explain_secret(session: Session, client_id: str, secret: str) -> Refusal | None:
    """Explain a client secret that the server has not accepted."""
    query = select(Credential.principal_id).where(
        Credential.principal_id == _parse_client_id(client_id)[1],
        Credential.secret_hash == hash_secret(secret),
        Credential.revoked_at.is_not(None),
    )
    principal_id = session.scalar(query)
    return None if principal_id is None else Refusal(principal_id, RefusalCause.REVOKED_SECRET)


def explain_assertion(session: Session, client_id: str, assertion: str) -> Refusal | None:
    """Explain a client assertion that the server has not accepted. Only the newest keys are tried."""
    query = (
        select(*Credential.__table__.c["credential_id", "principal_id", "public_jwk", "revoked_at"])
        .filter_by(principal_id=_parse_client_id(client_id)[1], kind=PUBLIC_JWK)
        .join(Client, Client.principal_id == Credential.principal_id)
        .where(Client.status == ClientStatus.ACTIVE)
        .order_by(Credential.created_at.desc())
        .limit(2 * MAX_PUBLIC_KEYS)
    )
    key = find_assertion_signer(assertion, session.execute(query).all())
    if key is None:
        return None
    cause = RefusalCause.REVOKED_KEY if key.revoked_at else RefusalCause.ASSERTION
    return Refusal(key.principal_id, cause)


def explain_refresh_token(session: Session, token: str) -> Refusal | None:
    """Explain a refresh token that the server has not accepted."""
    has_ended = (
        Credential.revoked_at.is_not(None)
        | Login.lost_at.is_not(None)
        | (Login.expires_at <= database_now(session))
    )
    query = (
        select(Login.principal_id)
        .join_from(RefreshToken, Login, Login.family_id == RefreshToken.family_id)
        .join(Login.credential)
        .where(RefreshToken.token_hash == hash_secret(token), has_ended)
    )
    agent_id = session.scalar(query)
    return None if agent_id is None else Refusal(agent_id, RefusalCause.ENDED_LOGIN)


def _parse_client_id(client_id: str) -> tuple[PrincipalKind, bytes]:
    """Return the kind and the id that a public ID names. The id is empty if it names no client."""
    for kind in WORK_ACTIONS:
        if principal_id := decode_id(kind.prefix, client_id):
            return kind, principal_id
    return PrincipalKind.AGENT, b""


def _includes_work(kind: PrincipalKind, scopes: Sequence[object]) -> bool:
    return any(grants_work(kind, parse_scope(str(scope))) for scope in scopes)
