"""An identity provider, asked through the egress: what it is, its keys, a code's tokens, its user.

Every call is made without a transaction open. What it says of itself and its keys are kept for an
hour; a key that is not known has the keys fetched again, at most twice a minute, so that tokens with
made-up key ids cost the provider nothing.
"""

from __future__ import annotations

import hashlib
import hmac
import logging
import math
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Any, Generic, TypeVar, cast
from urllib.parse import urlencode

from authlib.oauth2.auth import ClientAuth
from authlib.oauth2.claims import ClaimsOption
from authlib.oauth2.client import OAuth2Client
from authlib.oidc.core import CodeIDToken
from joserfc import jws
from joserfc.errors import ClaimError, JoseError
from joserfc.jwk import JWKRegistry

from restante.auth.access_tokens import decoded, json_object
from restante.auth.login.oidc_settings import Configuration
from restante.egress.client import Answer, Egress
from restante.egress.errors import CallFailed, EgressRefused
from restante.egress.policy import Purpose
from restante.egress.url import parse_url
from restante.errors import RestanteError

# MERGED restante/identity/oidc/id_token
# ID tokens (OpenID Connect Core, section 3.1.3.7), read strictly. Pure.
#
# The keys are those that the provider publishes and nothing else: what a header says of keys (`jwk`,
# `jku`, `x5u`, `x5c`) is not looked at. The algorithm is one of an asymmetric list and has to fit the
# key's kind, so that neither `none` nor a secret made of a public key will do.

SKEW_SECONDS = 30
"""How far the provider's clock may be from ours."""
OLDEST_SECONDS = 600
"""How long before it was handed over it may have been made."""
_LONGEST = 64 * 1024
_SUBJECT_CHARACTERS = 255
_MOST_KEYS = 64
_LEAST_RSA_BYTES = 256
_RSA = ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512")
ALGORITHMS: Mapping[str, tuple[str, str | None]] = {
    **dict.fromkeys(_RSA, ("RSA", None)),
    "ES256": ("EC", "P-256"),
    "ES384": ("EC", "P-384"),
    "ES512": ("EC", "P-521"),
    "EdDSA": ("OKP", "Ed25519"),
    "Ed25519": ("OKP", "Ed25519"),
}
"""Those taken, each with the kind and curve of its keys."""
_VALIDATED_CLAIMS = ("iss", "sub", "aud", "exp", "iat", "nbf", "nonce", "azp", "at_hash")
_FAULTS = (ValueError, TypeError, KeyError, RecursionError, OverflowError, JoseError)


class TokenRefused(RestanteError):
    """The identity provider's token does not hold. `note`: what about it, for the log and the audit."""

    def __init__(self, note: str) -> None:
        super().__init__()
        self.note = note


class UnknownKey(TokenRefused):
    """It is signed with a key that is not among those known."""


@dataclass(frozen=True, slots=True)
class Expected:
    """What a token has to say. `now` in seconds since 1970; `nonce_hash`: SHA-256 of the nonce."""

    issuer: str
    client_id: str
    nonce_hash: bytes
    now: float
    access_token: str | None = None


def verify_id_token(
    token: str,
    keys: Sequence[Mapping[str, Any]],
    expected: Expected,
    *,
    algorithms: frozenset[str] | None = None,
) -> Mapping[str, Any]:
    """Its claims; TokenRefused where anything does not hold, UnknownKey where no key is known.

    `algorithms`: those that the provider says it uses, if it says so.
    """
    header = _header(token)
    algorithm = header.get("alg")
    if not isinstance(algorithm, str) or algorithm not in ALGORITHMS:
        raise TokenRefused(f"it is signed by {algorithm!r}, which is not taken")
    if algorithms is not None and algorithm not in algorithms:
        raise TokenRefused(f"it is signed by {algorithm}, which the provider says it does not use")
    key = _key(header.get("kid"), algorithm, keys)
    try:
        opened = jws.deserialize_compact(token, key, algorithms=[algorithm])
        claims = json_object(opened.payload)
    except _FAULTS as error:
        raise TokenRefused(f"its signature does not hold: {type(error).__name__}") from None
    _validate_claims(claims, expected, algorithm)
    return claims


def instant(claims: Mapping[str, Any], name: str) -> float:
    """A claim that is an instant, in seconds since 1970; TokenRefused where it is none."""
    found = claims.get(name)
    if isinstance(found, bool) or not isinstance(found, int | float) or not math.isfinite(found):
        raise TokenRefused(f"{name} is no instant")
    return float(found)


def _header(token: str) -> Mapping[str, Any]:
    if len(token) > _LONGEST:
        raise TokenRefused("it is too long")
    try:
        head, body, signature = token.split(".")
        decoded(body), decoded(signature)
        header = json_object(decoded(head))
        kind = header.get("typ", "JWT")
        if "crit" in header or kind.lower() != "jwt":
            raise TokenRefused("it is no ID token by its header")
    except (*_FAULTS, AttributeError):
        raise TokenRefused("it cannot be read") from None
    return header


def _key(kid: object, algorithm: str, keys: Sequence[Mapping[str, Any]]) -> Any:
    """The one key that may have signed it. Without `kid`: the only one there is of its kind."""
    kind, curve = ALGORITHMS[algorithm]
    fitting = [
        key
        for key in keys[:_MOST_KEYS]
        if key.get("kty") == kind
        and key.get("crv") == curve
        and key.get("use", "sig") == "sig"
        and key.get("alg", algorithm) == algorithm
        and kid in (None, key.get("kid"))
    ]
    if len(fitting) != 1:
        raise UnknownKey(f"{len(fitting)} of the provider's keys fit it")
    members = ("kty", "crv", "n", "e", "x", "y")  # nothing of a private key, nor of its uses
    try:
        public = {name: fitting[0][name] for name in members if name in fitting[0]}
        if kind == "RSA" and len(decoded(public["n"]).lstrip(b"\0")) < _LEAST_RSA_BYTES:
            raise TokenRefused("the provider's key is shorter than 2048 bits")
        return JWKRegistry.import_key(public)
    except (*_FAULTS, AttributeError):
        raise TokenRefused("the provider's key cannot be read") from None


def _validate_claims(claims: Mapping[str, Any], expected: Expected, algorithm: str) -> None:
    """Validate the claims with Authlib. The options add the checks that are stricter than its own."""
    oldest = expected.now - OLDEST_SECONDS - SKEW_SECONDS
    options: dict[str, ClaimsOption] = {
        "iss": {"value": expected.issuer},
        "sub": {"validate": lambda _, subject: 0 < len(subject) <= _SUBJECT_CHARACTERS},
        "exp": {"validate": lambda _, expires_at: math.isfinite(expires_at)},
        "iat": {"validate": lambda _, issued_at: issued_at >= oldest},
        # Only a hash of the nonce is stored, so Authlib cannot compare the nonce itself.
        "nonce": {
            "essential": True,
            "validate": lambda _, nonce: (
                isinstance(nonce, str) and hmac.compare_digest(_sha256(nonce), expected.nonce_hash)
            ),
        },
        # Authlib treats an empty value of these two claims as absent.
        "azp": {"allow_blank": True, "validate": lambda _, azp: azp in (None, expected.client_id)},
        "at_hash": {"allow_blank": True, "validate": lambda _, value: value is None or bool(value)},
    }
    # OpenID Connect does not define at_hash for EdDSA.
    access_token = None if ALGORITHMS[algorithm][0] == "OKP" else expected.access_token
    token = CodeIDToken(
        {name: claims[name] for name in _VALIDATED_CLAIMS if name in claims},
        {"alg": algorithm},
        options,
        {"client_id": expected.client_id, "access_token": access_token},
    )
    try:
        # The cast keeps the fraction of a second, which Authlib compares correctly.
        token.validate(now=cast("int", expected.now), leeway=SKEW_SECONDS)
    except ClaimError as error:
        raise TokenRefused(f"the claim {error.claim} is missing, invalid or expired") from None
    except _FAULTS:
        raise TokenRefused("a claim is malformed") from None


def _sha256(text: str) -> bytes:
    return hashlib.sha256(text.encode("utf-8", "surrogatepass")).digest()


# MERGED restante/identity/oidc/metadata
# What a provider says of itself (OpenID Connect Discovery 1.0, RFC 8414), as far as it is gone by. Pure.

WELL_KNOWN = "/.well-known/openid-configuration"
BASIC, POST = "client_secret_basic", "client_secret_post"


class Cause(StrEnum):
    """Why there was nothing to go by."""

    REFUSED = "refused"  # by our own egress
    UNREACHABLE = "unreachable"
    STATUS = "status"
    TOO_LARGE = "too_large"
    UNREADABLE = "unreadable"
    ISSUER = "issuer"
    UNFIT = "unfit"
    CLIENT = "client"  # it does not take us for its client


class ProviderFailed(RestanteError):
    """The identity provider could not be asked, or its answer does not do.

    `note` is for the log of the machine and for `doctor`; who signs in is not shown it.
    """

    def __init__(self, cause: Cause, note: str) -> None:
        super().__init__()
        self.cause = cause
        self.note = note


@dataclass(frozen=True, slots=True)
class Metadata:
    """A provider that does what we need."""

    authorization_endpoint: str
    token_endpoint: str
    jwks_uri: str
    userinfo_endpoint: str | None
    end_session_endpoint: str | None
    authentication: str
    algorithms: frozenset[str] | None
    names_itself: bool
    """Whether it sends `iss` with its answer (RFC 9207)."""


def address_of(issuer: str) -> str:
    """Where it says it (Discovery, section 4: a slash at the end of the issuer is left out)."""
    return issuer.removesuffix("/") + WELL_KNOWN


def read_metadata(said: Mapping[str, Any], issuer: str) -> Metadata:
    """What it said; ProviderFailed where it is not that issuer, or lacks what a sign-in needs."""
    if said.get("issuer") != issuer:
        note = f"it calls itself {said.get('issuer')!r}, and RESTANTE_OIDC_ISSUER is {issuer!r}"
        raise ProviderFailed(Cause.ISSUER, note)
    methods = _words(said, "token_endpoint_auth_methods_supported")
    if methods and not methods & {BASIC, POST}:
        raise ProviderFailed(Cause.UNFIT, f"its token endpoint takes neither {BASIC} nor {POST}")
    challenges = _words(said, "code_challenge_methods_supported")
    if challenges and "S256" not in challenges:
        raise ProviderFailed(Cause.UNFIT, "it takes no code_challenge_method=S256")
    return Metadata(
        authorization_endpoint=_needed(said, "authorization_endpoint", issuer),
        token_endpoint=_needed(said, "token_endpoint", issuer),
        jwks_uri=_needed(said, "jwks_uri", issuer),
        userinfo_endpoint=_url(said, "userinfo_endpoint", issuer),
        end_session_endpoint=_url(said, "end_session_endpoint", issuer),
        authentication=POST if methods and BASIC not in methods else BASIC,
        algorithms=_words(said, "id_token_signing_alg_values_supported") or None,
        names_itself=said.get("authorization_response_iss_parameter_supported") is True,
    )


def _needed(said: Mapping[str, Any], member: str, issuer: str) -> str:
    url = _url(said, member, issuer)
    if url is None:
        raise ProviderFailed(Cause.UNFIT, f"it names no {member}")
    return url


def _url(said: Mapping[str, Any], member: str, issuer: str) -> str | None:
    """A URL as it was given: https, or http where the issuer itself is (on loopback only)."""
    found = said.get(member)
    if found is None:
        return None
    try:
        scheme = parse_url(found).scheme if isinstance(found, str) else ""
    except EgressRefused as error:
        raise ProviderFailed(Cause.UNFIT, f"its {member} is no URL: {error.note}") from None
    if scheme not in ("https", parse_url(issuer).scheme):
        raise ProviderFailed(Cause.UNFIT, f"its {member} is no https URL")
    return str(found)


def _words(said: Mapping[str, Any], member: str) -> frozenset[str]:
    found = said.get(member)
    return (
        frozenset(one for one in found if isinstance(one, str))
        if isinstance(found, list)
        else frozenset()
    )


# MERGED restante/identity/oidc/provider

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
