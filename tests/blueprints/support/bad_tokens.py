"""Invalid tokens of every kind, each derived from a valid token."""

from __future__ import annotations

import json
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

from joserfc.jwk import OKPKey
from sqlalchemy import delete, insert

from restante.audit.entries import IN_PROCESS
from restante.auth.authenticator import KEY_RELOAD_SECONDS
from restante.auth.server_keys import remove_server_key
from restante.ids import Prefix, decode_id, encode_id
from restante.models.auth import Credential
from restante.storage.clock import database_now
from tests.blueprints.oauth.forged_tokens import encode, header_of, payload_of, sign_token
from tests.support.serving import SECRET_KEY
from tests.support.world import Caller, World


@dataclass(frozen=True)
class BadCredential:
    """Request headers, the expected error, and whether the denial is audited."""

    name: str
    headers: dict[str, str]
    audited: bool
    status: int = 401
    problem: str = "unauthenticated"
    error: str = 'error="invalid_token"'


def bearer(name: str, token: str, *, audited: bool = True) -> BadCredential:
    return BadCredential(name, {"Authorization": f"Bearer {token}"}, audited)


def bad_credentials(world: World, who: Caller, *, removed: str) -> Iterator[BadCredential]:
    """Yield every kind of invalid token. `removed` was signed with a deleted key."""
    yield BadCredential("none", {"Authorization": ""}, False, error='Bearer realm="restante"')
    yield BadCredential(
        "of another scheme", {"Authorization": "Basic YTpi"}, False, error="Bearer realm"
    )
    twice = f"Bearer {who.token}, Bearer {who.token}"
    yield BadCredential("two", {"Authorization": twice}, False, 400, "ambiguous-credentials", "")
    yield bearer("rubbish", "rubbish")
    yield bearer("no token at all", "a b")
    yield bearer("cut", who.token[:-4])
    key, strange = own_key(world), OKPKey.generate_key("Ed25519")
    head, overrides = header_of(who.token), payload_of(who.token)
    yield bearer("of another server", sign_token(head, overrides, strange))
    yield bearer("of another server's key", sign_token({**head, "kid": "x"}, overrides, strange))
    yield bearer("without alg", f"{encode(json.dumps({**head, 'alg': 'none'}).encode())}.e30.")
    for member, value in (("typ", "JWT"), ("typ", ""), ("alg", "HS256"), ("jku", "https://x.test")):
        yield bearer(f"{member} {value}", sign_token({**head, member: value}, overrides, key))
    for claim, value in (
        ("iss", "https://other.example"),
        ("aud", "https://other.example"),
        ("aud", []),
        ("sub", "admin"),
        ("exp", overrides["iat"] + 100_000),
        ("scope", ["agent:main:read"]),
    ):
        yield bearer(f"{claim} {value}", sign_token(head, {**overrides, claim: value}, key))
    over = {**overrides, "iat": overrides["iat"] - 700, "exp": overrides["exp"] - 700}
    yield bearer("over", sign_token(head, over, key), audited=False)
    yield bearer("of a removed key", removed)
    yield bearer("revoked", revoked(world, who))
    yield bearer("of a revoked credential", token_with_revoked_credential(world, who))


def own_key(world: World) -> OKPKey:
    """Return the server's current private signing key."""
    keys = world.state.token_keys.keys
    return world.state.database.run(lambda s: keys.get_active_key(s, database_now(s)))[1]


def remove_key(world: World, token: str) -> None:
    """Delete the server key that signed the token."""
    kid = header_of(token)["kid"]
    world.state.database.run(lambda s: remove_server_key(s, kid, [SECRET_KEY], audit=IN_PROCESS))
    world.state.authenticator._next_key_reload_at -= KEY_RELOAD_SECONDS
    world.state.token_keys.keys._cached_key = None


def revoked(world: World, who: Caller) -> str:
    """Return a new token of the caller that has been revoked."""
    other = world.narrowed(who, payload_of(who.token)["scope"].split(" "))
    response = world.client.post(
        "/oauth/revoke", data={"token": other.token}, auth=(who.id, who.secret)
    )
    assert response.status_code == 200
    return other.token


def token_with_revoked_credential(world: World, who: Caller) -> str:
    """Return a token that names a revoked credential of the caller."""
    overrides: dict[str, Any] = payload_of(who.token)
    raw = decode_id(Prefix.KEY, overrides["credential"])

    def revoke(session: Any) -> bytes:
        connection = session.connection()
        row = connection.execute(
            Credential.__table__.select().where(Credential.credential_id == raw)
        ).one()
        now = database_now(session) - timedelta(seconds=1)
        other = {**row._mapping, "credential_id": bytes(16), "revoked_at": now}
        connection.execute(delete(Credential).where(Credential.credential_id == bytes(16)))
        connection.execute(insert(Credential).values(other))
        return bytes(16)

    other = encode_id(Prefix.KEY, world.state.database.run(revoke))
    return sign_token(header_of(who.token), {**overrides, "credential": other}, own_key(world))
