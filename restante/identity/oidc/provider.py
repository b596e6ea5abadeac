"""An identity provider, asked through the egress: what it is, its keys, a code's tokens, its user.

Every call is made without a transaction open. What it says of itself and its keys are kept for an
hour; a key that is not known has the keys fetched again, at most twice a minute, so that tokens with
made-up key ids cost the provider nothing.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Generic, TypeVar
from urllib.parse import urlencode

from authlib.oauth2.auth import ClientAuth
from authlib.oauth2.client import OAuth2Client

from restante.egress.client import Answer, Egress
from restante.egress.policy import Purpose
from restante.egress.refusal import CallFailed, EgressRefused
from restante.identity.oidc.configuration import Configuration
from restante.identity.oidc.id_token import Expected, TokenRefused, UnknownKey, verify_id_token
from restante.identity.oidc.metadata import (
    Cause,
    Metadata,
    ProviderFailed,
    address_of,
    read_metadata,
)
from restante.identity.strict_jwt import json_object

log = logging.getLogger("restante.oidc")
T = TypeVar("T")

CALL_SECONDS = 5.0
KEPT_SECONDS = 3600.0
AGAIN_SECONDS = 30.0
"""How long keys are good enough whatever key is asked for."""
FAILED_SECONDS = 3.0
"""How long a failure is remembered: those who wait for the same answer do not each wait for a time-out."""


@dataclass(frozen=True, slots=True)
class Tokens:
    """What a code was good for; the ID token is not yet verified."""

    id_token: str
    access_token: str | None


class Provider:
    """One provider as one process knows it."""

    def __init__(
        self,
        configuration: Configuration,
        egress: Egress,
        *,
        monotonic: Callable[[], float] = time.monotonic,
    ) -> None:
        self.configuration = configuration
        self._egress = egress
        self._metadata = _Kept(self._load_metadata, monotonic)
        self._keys = _Kept(self._load_keys, monotonic)

    def metadata(self) -> Metadata:
        """What it says of itself; ProviderFailed."""
        return self._metadata.get(KEPT_SECONDS)

    def known_metadata(self) -> Metadata | None:
        """The same without asking, if it is known."""
        return self._metadata.held

    def check(self) -> None:
        """Ask for what every sign-in needs of it; ProviderFailed."""
        self.metadata()
        if not self._keys.get(KEPT_SECONDS):
            raise ProviderFailed(Cause.UNFIT, "it publishes no key")

    def authorization_url(
        self, metadata: Metadata, *, state: str, nonce: str, verifier: str, **parameters: Any
    ) -> str:
        """Build the URL of an authorization request with a PKCE challenge (RFC 7636).

        Extra query `parameters`, such as `prompt`, are omitted if their value is None.
        """
        url, _ = self._client(metadata).create_authorization_url(
            metadata.authorization_endpoint, state, verifier, nonce=nonce, **parameters
        )
        return url

    def redeem(self, code: str, verifier: str) -> Tokens:
        """Exchange an authorization code for tokens (OpenID Connect Core, section 3.1.3).

        Raises:
            TokenRefused: The provider rejected the code or returned no ID token.
            ProviderFailed: The call failed, or the provider rejected the client credentials.

        """
        metadata = self.metadata()
        tokens = self._client(metadata).fetch_token(
            metadata.token_endpoint, code=code, code_verifier=verifier
        )
        if "id_token" not in tokens:
            raise TokenRefused("the token response has no ID token")
        return Tokens(tokens["id_token"], tokens.get("access_token"))

    def verify(self, tokens: Tokens, *, nonce_hash: bytes, now: float) -> Mapping[str, Any]:
        """The claims of the ID token; TokenRefused, ProviderFailed."""
        own = self.configuration
        expected = Expected(own.issuer, own.client_id, nonce_hash, now, tokens.access_token)
        algorithms = self.metadata().algorithms
        try:
            return verify_id_token(
                tokens.id_token, self._keys.get(KEPT_SECONDS), expected, algorithms=algorithms
            )
        except UnknownKey:
            keys = self._keys.get(AGAIN_SECONDS)
            return verify_id_token(tokens.id_token, keys, expected, algorithms=algorithms)

    def userinfo(self, tokens: Tokens, subject: object) -> Mapping[str, Any]:
        """What else it says of the subject (Core, section 5.3); empty where it says nothing here."""
        where = self.metadata().userinfo_endpoint
        if where is None or tokens.access_token is None:
            return {}
        fields = {"Authorization": f"Bearer {tokens.access_token}", "Accept": "application/json"}
        said = _object(self._call("GET", where, fields))
        if said.get("sub") != subject:
            raise TokenRefused("userinfo is about somebody else")
        return said

    def _client(self, metadata: Metadata) -> OAuth2Client[Any, Any]:
        """Create a client for one login. A client stores its tokens, so it cannot be shared."""
        return OAuth2Client(
            _EgressSession(self._call),
            client_id=self.configuration.client_id,
            client_secret=self.configuration.client_secret,
            token_endpoint_auth_method=metadata.authentication,
            scope=self.configuration.scope,
            redirect_uri=self.configuration.redirect_uri,
            code_challenge_method="S256",
        )

    def _load_metadata(self) -> Metadata:
        issuer = self.configuration.issuer
        said = _object(self._call("GET", address_of(issuer), {"Accept": "application/json"}))
        return read_metadata(said, issuer)

    def _load_keys(self) -> Sequence[Mapping[str, Any]]:
        said = _object(self._call("GET", self.metadata().jwks_uri, {"Accept": "application/json"}))
        keys = said.get("keys")
        if not isinstance(keys, list):
            raise ProviderFailed(Cause.UNREADABLE, "its jwks_uri has no list of keys")
        return [key for key in keys if isinstance(key, dict)]

    def _call(
        self, method: str, url: str, fields: Mapping[str, str], body: bytes | None = None
    ) -> Answer:
        where = url.partition("?")[0]
        try:
            answer = self._egress.send(
                method,
                url,
                fields=fields,
                body=body,
                purpose=Purpose.OIDC,
                total_seconds=CALL_SECONDS,
            )
        except EgressRefused as error:
            raise ProviderFailed(
                Cause.REFUSED, f"{where} may not be called: {error.note}"
            ) from None
        except CallFailed as error:
            note = f"{where} does not answer ({error.cause}): {error.note}"
            raise ProviderFailed(Cause.UNREACHABLE, note) from None
        except ValueError as error:  # an access token that is no field's value
            raise ProviderFailed(Cause.UNREADABLE, f"{where}: {type(error).__name__}") from None
        if answer.truncated:
            raise ProviderFailed(Cause.TOO_LARGE, f"the answer of {where} is too large")
        return answer


@dataclass(frozen=True, slots=True)
class _TokenResponse:
    """A successful token response, in the shape that Authlib reads."""

    status_code: int
    document: Mapping[str, Any]

    def json(self) -> dict[str, str]:
        """Return only the tokens, so that a malformed field that is unused cannot fail a login."""
        tokens = {name: self.document.get(name) for name in ("id_token", "access_token")}
        return {name: value for name, value in tokens.items() if isinstance(value, str)}


@dataclass(frozen=True, slots=True)
class _EgressSession:
    """The HTTP session for Authlib. It sends token requests through the egress client."""

    send: Callable[[str, str, Mapping[str, str], bytes], Answer]

    def post(
        self, url: str, *, data: Mapping[str, str], headers: Mapping[str, str], auth: ClientAuth
    ) -> _TokenResponse:
        """Authenticate and send a token request. Raises ProviderFailed or TokenRefused."""
        url, headers, body = auth.prepare("POST", url, dict(headers), urlencode(data))
        response = self.send("POST", url, headers, body.encode())
        if response.status in (400, 401, 403):
            raise _refusal(response)
        return _TokenResponse(response.status, _object(response))


class _Kept(Generic[T]):
    """An answer, and when it came. One caller asks at a time; the others wait for his answer."""

    def __init__(self, load: Callable[[], T], monotonic: Callable[[], float]) -> None:
        self._load = load
        self._monotonic = monotonic
        self._lock = threading.Lock()
        self._at = 0.0
        self._failed: tuple[float, ProviderFailed] | None = None
        self.held: T | None = None

    def get(self, at_most_seconds: float) -> T:
        """One that is not older than that."""
        with self._lock:
            now = self._monotonic()
            if self.held is not None and now - self._at < at_most_seconds:
                return self.held
            if self._failed is not None and now - self._failed[0] < FAILED_SECONDS:
                raise ProviderFailed(self._failed[1].cause, self._failed[1].note)
            try:
                self.held = self._load()
            except ProviderFailed as error:
                self._failed = (self._monotonic(), error)
                raise
            self._at, self._failed = now, None
            return self.held


def _object(answer: Answer) -> Mapping[str, Any]:
    if not answer.ok:
        raise ProviderFailed(Cause.STATUS, f"it answers {answer.status}")
    try:
        return json_object(answer.body)
    except (ValueError, TypeError, RecursionError):
        raise ProviderFailed(Cause.UNREADABLE, "its answer is no JSON object") from None


def _refusal(answer: Answer) -> ProviderFailed | TokenRefused:
    """Why there are no tokens (RFC 6749, section 5.2): our doing, or that of who came with the code."""
    try:
        word = json_object(answer.body).get("error")
    except (ValueError, TypeError, RecursionError):
        word = None
    if word == "invalid_grant":
        return TokenRefused("the provider does not take the code")
    if not isinstance(word, str):
        note = (
            f"its token endpoint returned {answer.status} without an OAuth error: "
            "check the proxies and firewalls between this server and the provider"
        )
        return ProviderFailed(Cause.STATUS, note)
    shown = word if word.isascii() and len(word) <= 40 else "no reason"
    note = (
        f"its token endpoint answers {answer.status} ({shown}): look at the client's id and secret"
    )
    return ProviderFailed(Cause.CLIENT, note)
