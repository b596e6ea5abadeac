"""Derive the key with which an agent signs the requests of one access token.

The key is an HMAC of the token's ID. The HMAC's secret comes from the private server key that signed
the token. Every server that accepts the token can therefore compute its key without storing it, and
rotating `RESTANTE_SECRET_KEY` does not change it. Only the token response contains the key.
"""

from __future__ import annotations

import hmac
from dataclasses import dataclass, field

from joserfc.jwk import OKPKey

from restante.auth.access_tokens import Claims
from restante.crypto import derive_key
from restante.ids import Prefix
from restante.models.accounts import PrincipalKind
from restante.models.auth import Audience
from restante.tokens import encode_base64url

_SECRET_PREFIX = "rstk_"


@dataclass(frozen=True, slots=True)
class SigningKey:
    """A token's key for `hmac-sha256` (RFC 9421, section 3.3.3), which uses `secret` as UTF-8."""

    key_id: str
    secret: str = field(repr=False)


def derive_signing_key(claims: Claims, server_key: OKPKey) -> SigningKey | None:
    """Return the signing key of a token, or None unless it is an agent's API token.

    Args:
        claims: The token's claims.
        server_key: The private key that signed the token.
    """
    if claims.kind is not PrincipalKind.AGENT or claims.audience is not Audience.API:
        return None
    root = derive_key(str(server_key["d"]), "request-signing")
    secret = hmac.digest(root, claims.token_id.encode(), "sha256")
    return SigningKey(f"{Prefix.KEY}_{claims.token_id}", _SECRET_PREFIX + encode_base64url(secret))
