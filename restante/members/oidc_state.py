"""Store the state of OIDC logins while the user is at the identity provider.

Each login is a row that can be used once, within ten minutes, by the browser that started it. The
code verifier and the nonce leave the server only as PKCE (RFC 7636) and OpenID Connect require.
"""

from __future__ import annotations

import hmac
from dataclasses import dataclass
from datetime import datetime, timedelta
from enum import StrEnum

from sqlalchemy import delete, insert, select
from sqlalchemy.orm import Session

from restante.crypto import DecryptionFailed, Encryptor
from restante.models.members import OidcTransaction
from restante.storage.clock import database_now, to_unix_time
from restante.storage.loading import change_rows
from restante.tokens import hash_secret, new_secret

LOGIN_STATE_LIFETIME = timedelta(minutes=10)
LOGIN_ENCRYPTION_PURPOSE = "sign-ins through a provider"
_MAX_STATE_LENGTH = 200


class InvalidState(StrEnum):
    """Why a callback's `state` was rejected. Values are unique across `LoginFailureReason`."""

    EXPIRED = "over"  # The state is unknown, expired or already used.
    OTHER_BROWSER = "other_browser"


@dataclass(frozen=True, slots=True)
class LoginSecrets:
    """The secrets of a new login. `state` and `nonce` are stored hashed, and `verifier` encrypted."""

    state: str
    nonce: str
    verifier: str


@dataclass(frozen=True, slots=True)
class LoginState:
    """The stored state of a login whose callback has arrived. Times are by the database's clock.

    `session_id` is set if the login re-authenticates an existing session.
    """

    nonce_hash: bytes
    verifier: str
    return_path: str
    session_id: bytes | None
    began_at: datetime
    ended_at: datetime

    @property
    def now(self) -> float:
        """The Unix time at which the callback arrived."""
        return to_unix_time(self.ended_at)


def create_login_state(
    session: Session,
    encryptor: Encryptor,
    *,
    browser: str,
    return_path: str,
    session_id: bytes | None = None,
) -> LoginSecrets:
    """Store a new login. `browser` is a cookie value that the callback must present again."""
    login = LoginSecrets(state=new_secret(), nonce=new_secret(), verifier=new_secret())
    now, state_hash = database_now(session), hash_secret(login.state)
    session.execute(
        insert(OidcTransaction).values(
            state_hash=state_hash,
            browser_hash=hash_secret(browser),
            nonce_hash=hash_secret(login.nonce),
            verifier_encrypted=encryptor.encrypt(login.verifier.encode(), state_hash.hex()),
            return_path=return_path,
            session_id=session_id,
            created_at=now,
            expires_at=now + LOGIN_STATE_LIFETIME,
        )
    )
    return login


def consume_login_state(
    session: Session, encryptor: Encryptor, *, state: str, browser: str | None
) -> LoginState | InvalidState:
    """Consume the state of a login. Only one concurrent caller succeeds.

    A request from another browser does not consume it, so the original browser can still finish.
    """
    if len(state) > _MAX_STATE_LENGTH:
        return InvalidState.EXPIRED
    state_hash = hash_secret(state)
    row = session.execute(
        select(OidcTransaction.__table__).filter_by(state_hash=state_hash)
    ).one_or_none()
    now = database_now(session)
    if row is None or row.expires_at <= now:
        return InvalidState.EXPIRED
    if browser is None or not hmac.compare_digest(hash_secret(browser), row.browser_hash):
        return InvalidState.OTHER_BROWSER
    deleted = change_rows(session, delete(OidcTransaction).filter_by(state_hash=state_hash))
    try:
        verifier = encryptor.decrypt(row.verifier_encrypted, state_hash.hex()).decode()
    except DecryptionFailed:  # The login started before the secret key was changed.
        return InvalidState.EXPIRED
    if not deleted:
        return InvalidState.EXPIRED
    return LoginState(
        nonce_hash=row.nonce_hash,
        verifier=verifier,
        return_path=row.return_path,
        session_id=row.session_id,
        began_at=row.created_at,
        ended_at=now,
    )
