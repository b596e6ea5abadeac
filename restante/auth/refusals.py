"""Work out whether an error keeps an agent from claiming, and why, so that the console can say so.

Client ids are public. A request therefore counts only if it proves that it comes from the agent: with
a token, a secret or a key that is or was the agent's own. A stranger's guess proves nothing.
"""

from __future__ import annotations

from collections.abc import Sequence

from sqlalchemy import select
from sqlalchemy.orm import Session

from restante.auth import token_state
from restante.auth.credentials import MAX_PUBLIC_KEYS
from restante.auth.oauth.assertions import find_assertion_signer
from restante.auth.signatures import errors
from restante.errors import InsufficientScope, RestanteError, Unauthenticated
from restante.ids import Prefix, decode_id
from restante.models.accounts import Client, ClientStatus
from restante.models.auth import CLIENT_SECRET, DEVICE, PUBLIC_JWK, Credential, Login, RefreshToken
from restante.models.inbox import RefusalCause
from restante.notifications.presence import Refusal
from restante.permissions.principal import ActionNotAllowed
from restante.permissions.scopes import ScopeAction
from restante.storage.clock import database_now
from restante.tokens import hash_secret

# An old token and a request for a new one get the same cause, so their order does not matter.
_REVOCATION_CAUSES = {
    CLIENT_SECRET: RefusalCause.REVOKED_SECRET,
    PUBLIC_JWK: RefusalCause.REVOKED_KEY,
    DEVICE: RefusalCause.ENDED_LOGIN,
}


def explain_request_error(client_id: str, error: RestanteError) -> Refusal | None:
    """Explain the error of a request to claim or settle, whose token was issued to `client_id`."""
    if (agent_id := decode_id(Prefix.AGENT, client_id)) is None:
        return None
    match error:
        case Unauthenticated(reason=token_state.CREDENTIAL_REVOKED, credential_kind=str(kind)):
            cause, detail = _REVOCATION_CAUSES[kind], ""
        case Unauthenticated(reason=token_state.TOKEN_REVOKED):
            cause, detail = RefusalCause.REVOKED_TOKEN, ""
        case errors.SignatureMissing():
            cause, detail = RefusalCause.UNSIGNED, ""
        case errors.SignatureExpired() | errors.SignatureNotYetValid():
            cause, detail = RefusalCause.CLOCK, ""
        case errors.SignatureError() | errors.DigestError():
            cause, detail = RefusalCause.SIGNATURE, error.detail
        case ActionNotAllowed(action=ScopeAction.CLAIM):
            cause, detail = RefusalCause.SCOPE, error.detail
        case InsufficientScope() if _includes_claim(error.scopes):
            cause, detail = RefusalCause.SCOPE, error.detail
        case _:
            return None
    return Refusal(agent_id, cause, detail)


def explain_invalid_scope(client_id: str, requested: str, error: str) -> Refusal | None:
    """Explain why an authenticated client got no token for the space-separated scopes."""
    agent_id = decode_id(Prefix.AGENT, client_id)
    if agent_id is None or not _includes_claim(requested.split()):
        return None
    return Refusal(agent_id, RefusalCause.SCOPE, error)


def explain_secret(session: Session, client_id: str, secret: str) -> Refusal | None:
    """Explain a client secret that the server has not accepted."""
    query = select(Credential.principal_id).where(
        Credential.principal_id == (decode_id(Prefix.AGENT, client_id) or b""),
        Credential.secret_hash == hash_secret(secret),
        Credential.revoked_at.is_not(None),
    )
    agent_id = session.scalar(query)
    return None if agent_id is None else Refusal(agent_id, RefusalCause.REVOKED_SECRET)


def explain_assertion(session: Session, client_id: str, assertion: str) -> Refusal | None:
    """Explain a client assertion that the server has not accepted. Only the newest keys are tried."""
    query = (
        select(*Credential.__table__.c["credential_id", "principal_id", "public_jwk", "revoked_at"])
        .filter_by(principal_id=decode_id(Prefix.AGENT, client_id) or b"", kind=PUBLIC_JWK)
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


def _includes_claim(scopes: Sequence[object]) -> bool:
    return any(str(scope).endswith(f":{ScopeAction.CLAIM}") for scope in scopes)
