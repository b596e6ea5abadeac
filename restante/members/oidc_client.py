"""Call an OpenID Connect provider through the egress client, and verify its ID tokens.

No call is made while a transaction is open. The provider's metadata (OpenID Connect Discovery 1.0
and RFC 8414) and keys are cached for an hour. An unknown key id reloads the keys at most twice a
minute, so forged tokens cannot overload the provider.

ID tokens (OpenID Connect Core, section 3.1.3.7) are verified only with the keys that the provider
publishes. Header fields that supply keys (`jwk`, `jku`, `x5u` and `x5c`) are ignored. The algorithm
must be asymmetric and match the key's type, which rules out `none` and HMAC with a public key as
the secret.
"""

from __future__ import annotations

import hmac
import math
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from functools import partial
from typing import Any, Generic, TypeVar, cast
from urllib.parse import urlencode

from authlib.oauth2.auth import ClientAuth
from authlib.oauth2.claims import ClaimsOption
from authlib.oauth2.client import OAuth2Client
from authlib.oidc.core import CodeIDToken
from joserfc import jws
from joserfc.errors import ClaimError, JoseError
from joserfc.jwk import JWKRegistry

from restante.auth.access_tokens import parse_json_object
from restante.egress.client import Egress, EgressResponse
from restante.egress.errors import CallFailed, EgressRefused, FailureCause
from restante.egress.policy import Purpose
from restante.egress.url import parse_url
from restante.errors import RestanteError
from restante.members.oidc_quirks import ENTRA_TENANT_REMEDY, is_multi_tenant, list_issuer_names
from restante.members.oidc_settings import SKEW_SECONDS, WELL_KNOWN, OidcConfig
from restante.members.oidc_state import LoginSecrets
from restante.tokens import decode_base64url, hash_secret

MAX_TOKEN_AGE_SECONDS = 600
"""The maximum age of an ID token when it is received. Entra ID backdates `iat` by 300 seconds."""
_MAX_TOKEN_LENGTH = 64 * 1024
_MAX_SUBJECT_LENGTH = 255
_MAX_KEYS = 64
_MIN_RSA_BYTES = 256
_RSA = ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512")
ALGORITHMS: Mapping[str, tuple[str, str | None]] = {
    **dict.fromkeys(_RSA, ("RSA", None)),
    "ES256": ("EC", "P-256"),
    "ES384": ("EC", "P-384"),
    "ES512": ("EC", "P-521"),
    "EdDSA": ("OKP", "Ed25519"),
    "Ed25519": ("OKP", "Ed25519"),
}
"""The accepted algorithms, each with the type and curve of its keys."""
_VALIDATED_CLAIMS = ("iss", "sub", "aud", "exp", "iat", "nbf", "nonce", "azp", "at_hash")
_SIGNING_KEY_REMEDY = (
    "Make the provider sign ID tokens with an RSA or EC key (in Authentik, select a signing key)"
)
_CLOCK_REMEDY = ". Check the clocks of the provider and the database"
_CLAIM_REMEDIES = {
    **dict.fromkeys(("exp", "iat", "nbf"), _CLOCK_REMEDY),
    **dict.fromkeys(("aud", "azp"), ". Check RESTANTE_OIDC_CLIENT_ID"),
    "iss": ". Check RESTANTE_OIDC_ISSUER",
}
_INVALID_INPUT_ERRORS = (ValueError, TypeError, KeyError, RecursionError, OverflowError, JoseError)


class InvalidIdToken(RestanteError):
    """The identity provider's token is invalid. `note` gives details for the log and the audit log."""

    def __init__(self, note: str) -> None:
        super().__init__()
        self.note = note


class UnknownProviderKey(InvalidIdToken):
    """The ID token is signed with an unknown key."""


@dataclass(frozen=True, slots=True)
class ExpectedClaims:
    """The values that an ID token must match. `now` is Unix time; `nonce_hash` is a SHA-256 hash."""

    issuer: str
    client_id: str
    nonce_hash: bytes
    now: float
    access_token: str | None = None


def verify_id_token(
    token: str,
    keys: Sequence[Mapping[str, Any]],
    expected: ExpectedClaims,
    *,
    algorithms: frozenset[str] | None = None,
) -> Mapping[str, Any]:
    """Verify an ID token and return its claims.

    Args:
        token: The JWT in compact serialisation.
        keys: The provider's public keys, as JWKs.
        expected: The values that the claims must match.
        algorithms: The algorithms that the provider's metadata lists, if it lists any.

    Raises:
        UnknownProviderKey: The token does not match exactly one of the keys.
        InvalidIdToken: The token is invalid for any other reason.
    """
    header = _parse_header(token)
    algorithm = header.get("alg")
    if not isinstance(algorithm, str) or algorithm not in ALGORITHMS:
        raise InvalidIdToken(
            f"the ID token uses the unsupported algorithm {algorithm!r:.80}. {_SIGNING_KEY_REMEDY}"
        )
    if algorithms is not None and algorithm not in algorithms:
        raise InvalidIdToken(
            f"the ID token uses the algorithm {algorithm}, which the provider's metadata does not "
            "list"
        )
    key = _select_key(header.get("kid"), algorithm, keys)
    try:
        verified = jws.deserialize_compact(token, key, algorithms=[algorithm])
        claims = parse_json_object(verified.payload)
    except _INVALID_INPUT_ERRORS as error:
        raise InvalidIdToken(
            f"the ID token's signature is invalid ({type(error).__name__})"
        ) from None
    _validate_claims(claims, expected, algorithm)
    return claims


def get_time_claim(claims: Mapping[str, Any], name: str) -> float:
    """Return a claim as Unix time. Raises InvalidIdToken if it is not a finite number."""
    value = claims.get(name)
    if isinstance(value, bool) or not isinstance(value, int | float) or not math.isfinite(value):
        raise InvalidIdToken(f"the claim {name} is not a timestamp")
    return float(value)


def _parse_header(token: str) -> Mapping[str, Any]:
    if len(token) > _MAX_TOKEN_LENGTH:
        raise InvalidIdToken("the ID token is too long")
    if token.count(".") == 4:  # RFC 7516, section 9
        raise InvalidIdToken(
            "the ID token is encrypted. Turn off token encryption at the provider (in Authentik, "
            "clear the encryption key)"
        )
    try:
        head, body, signature = token.split(".")
        decode_base64url(body), decode_base64url(signature)
        header = parse_json_object(decode_base64url(head))
        kind = header.get("typ", "JWT")
        if "crit" in header or kind.lower() != "jwt":
            raise InvalidIdToken("the ID token has an unsupported typ or crit header")
    except (*_INVALID_INPUT_ERRORS, AttributeError):
        raise InvalidIdToken("the ID token is malformed") from None
    return header


def _select_key(kid: object, algorithm: str, keys: Sequence[Mapping[str, Any]]) -> Any:
    """Return the only key that matches. Without a `kid`, it must be the only key of its type."""
    key_type, curve = ALGORITHMS[algorithm]
    matching = [
        key
        for key in keys[:_MAX_KEYS]
        if key.get("kty") == key_type
        and key.get("crv") == curve
        and key.get("use", "sig") == "sig"
        and key.get("alg", algorithm) == algorithm
        and kid in (None, key.get("kid"))
    ]
    if len(matching) != 1:
        raise UnknownProviderKey(
            "the ID token must match exactly one of the provider's keys, but matches "
            f"{len(matching)}"
        )
    public_fields = ("kty", "crv", "n", "e", "x", "y")  # Omit private and usage fields.
    try:
        public = {name: matching[0][name] for name in public_fields if name in matching[0]}
        if key_type == "RSA" and len(decode_base64url(public["n"]).lstrip(b"\0")) < _MIN_RSA_BYTES:
            raise InvalidIdToken("the provider's key is shorter than 2048 bits")
        return JWKRegistry.import_key(public)
    except (*_INVALID_INPUT_ERRORS, AttributeError):
        raise InvalidIdToken("the provider's key is malformed") from None


def _validate_claims(claims: Mapping[str, Any], expected: ExpectedClaims, algorithm: str) -> None:
    """Validate the claims with Authlib. The options add the checks that are stricter than its own."""
    oldest = expected.now - MAX_TOKEN_AGE_SECONDS - SKEW_SECONDS
    options: dict[str, ClaimsOption] = {
        "iss": {"validate": lambda _, name: name in list_issuer_names(expected.issuer)},
        "sub": {"validate": lambda _, subject: 0 < len(subject) <= _MAX_SUBJECT_LENGTH},
        "exp": {"validate": lambda _, expires_at: math.isfinite(expires_at)},
        "iat": {"validate": lambda _, issued_at: issued_at >= oldest},
        # Only a hash of the nonce is stored, so Authlib cannot compare the nonce itself.
        "nonce": {
            "essential": True,
            "validate": lambda _, nonce: (
                isinstance(nonce, str)
                and hmac.compare_digest(hash_secret(nonce), expected.nonce_hash)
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
        remedy = _CLAIM_REMEDIES.get(error.claim, "")
        raise InvalidIdToken(
            f"the claim {error.claim} is missing, invalid or expired{remedy}"
        ) from None
    except _INVALID_INPUT_ERRORS:
        raise InvalidIdToken("a claim is malformed") from None


BASIC, POST = "client_secret_basic", "client_secret_post"


class ProviderFailureCause(StrEnum):
    """The reason why a call to the identity provider failed."""

    REFUSED = "refused"  # Our egress policy blocked the call.
    UNREACHABLE = "unreachable"
    STATUS = "status"
    TOO_LARGE = "too_large"
    UNREADABLE = "unreadable"
    ISSUER = "issuer"
    UNFIT = "unfit"
    CLIENT = "client"  # The provider rejected our client credentials.


class ProviderFailed(RestanteError):
    """The identity provider could not be reached, or its response is unusable.

    `note` is for the server's log and for `doctor`. It is not shown to the user who is signing in.
    """

    def __init__(self, cause: ProviderFailureCause, note: str) -> None:
        super().__init__()
        self.cause = cause
        self.note = note


@dataclass(frozen=True, slots=True)
class ProviderMetadata:
    """The validated metadata of an identity provider."""

    authorization_endpoint: str
    token_endpoint: str
    jwks_uri: str
    userinfo_endpoint: str | None
    end_session_endpoint: str | None
    auth_method: str
    algorithms: frozenset[str] | None
    sends_issuer: bool
    """Whether the provider includes `iss` in its authorization responses (RFC 9207)."""
    may_verify_email: bool
    """False if the provider lists the claims that it supports, and `email_verified` is not one."""
    may_send_auth_time: bool
    """The same for `auth_time`."""


def _unfit_error(note: str) -> ProviderFailed:
    return ProviderFailed(ProviderFailureCause.UNFIT, note)


def discovery_url(issuer: str) -> str:
    """Return the URL of the issuer's metadata (OpenID Connect Discovery, section 4)."""
    return issuer.removesuffix("/") + WELL_KNOWN


def parse_metadata(document: Mapping[str, Any], issuer: str) -> ProviderMetadata:
    """Parse provider metadata. Raises ProviderFailed for a wrong issuer or a missing feature."""
    if is_multi_tenant(str(document.get("issuer"))):
        note = f"RESTANTE_OIDC_ISSUER is a multi-tenant endpoint. {ENTRA_TENANT_REMEDY}"
        raise ProviderFailed(ProviderFailureCause.ISSUER, note)
    if document.get("issuer") != issuer:
        note = (
            f"the provider reports the issuer {document.get('issuer')!r}, but "
            f"RESTANTE_OIDC_ISSUER is {issuer!r}. They must be equal, including any trailing slash"
        )
        raise ProviderFailed(ProviderFailureCause.ISSUER, note)
    methods = _get_string_set(document, "token_endpoint_auth_methods_supported")
    if methods and not methods & {BASIC, POST}:
        raise _unfit_error(f"the provider's token endpoint supports neither {BASIC} nor {POST}")
    challenges = _get_string_set(document, "code_challenge_methods_supported")
    if challenges and "S256" not in challenges:
        raise _unfit_error("the provider does not support PKCE with code_challenge_method=S256")
    algorithms = _get_string_set(document, "id_token_signing_alg_values_supported")
    if algorithms and algorithms.isdisjoint(ALGORITHMS):
        raise _unfit_error(
            f"the provider signs only with {', '.join(sorted(algorithms)):.80}. {_SIGNING_KEY_REMEDY}"
        )
    claims = _get_string_set(document, "claims_supported")
    return ProviderMetadata(
        authorization_endpoint=_get_required_url(document, "authorization_endpoint", issuer),
        token_endpoint=_get_required_url(document, "token_endpoint", issuer),
        jwks_uri=_get_required_url(document, "jwks_uri", issuer),
        userinfo_endpoint=_find_url(document, "userinfo_endpoint", issuer),
        end_session_endpoint=_find_url(document, "end_session_endpoint", issuer),
        auth_method=POST if methods and BASIC not in methods else BASIC,
        algorithms=algorithms or None,
        sends_issuer=document.get("authorization_response_iss_parameter_supported") is True,
        may_verify_email=not claims or "email_verified" in claims,
        may_send_auth_time=not claims or "auth_time" in claims,
    )


def _get_required_url(document: Mapping[str, Any], name: str, issuer: str) -> str:
    url = _find_url(document, name, issuer)
    if url is None:
        raise _unfit_error(f"the provider's metadata has no {name}")
    return url


def _find_url(document: Mapping[str, Any], name: str, issuer: str) -> str | None:
    """Return a URL field unchanged. It must use https, unless the issuer uses http on loopback."""
    value = document.get(name)
    if value is None:
        return None
    try:
        scheme = parse_url(value).scheme if isinstance(value, str) else ""
    except EgressRefused as error:
        raise _unfit_error(f"the provider's {name} is not a valid URL: {error.note}") from None
    if scheme not in ("https", parse_url(issuer).scheme):
        raise _unfit_error(f"the provider's {name} is not an https URL")
    return str(value)


def _get_string_set(document: Mapping[str, Any], name: str) -> frozenset[str]:
    value = document.get(name)
    items = value if isinstance(value, list) else []
    return frozenset(item for item in items if isinstance(item, str))


T = TypeVar("T")

TIMEOUT_SECONDS = 5.0
CACHE_SECONDS = 3600.0
KEY_RELOAD_SECONDS = 30.0
"""The minimum age of the cached keys before an unknown key id reloads them."""
FAILURE_CACHE_SECONDS = 3.0
"""How long a failure is cached, so that waiting callers do not each wait for a timeout."""


@dataclass(frozen=True, slots=True)
class ProviderTokens:
    """The tokens from the provider's token response. The ID token is not verified yet."""

    id_token: str
    access_token: str | None


class OidcProvider:
    """A client for one identity provider, with per-process caches of its metadata and keys."""

    def __init__(
        self,
        configuration: OidcConfig,
        egress: Egress,
        *,
        monotonic: Callable[[], float] = time.monotonic,
    ) -> None:
        self.configuration = configuration
        self._egress = egress
        self._metadata = _CachedResponse(self._load_metadata, monotonic)
        self._keys = _CachedResponse(self._load_keys, monotonic)

    def metadata(self) -> ProviderMetadata:
        """Return the provider's metadata, fetching it if needed. Raises ProviderFailed."""
        return self._metadata.get(CACHE_SECONDS)

    def cached_metadata(self) -> ProviderMetadata | None:
        """Return the cached metadata, if any, without calling the provider."""
        return self._metadata.value

    def check(self) -> None:
        """Check that the metadata and keys that a login needs are available. Raises ProviderFailed."""
        self.metadata()
        if not self._keys.get(CACHE_SECONDS):
            raise _unfit_error(f"the provider publishes no signing keys. {_SIGNING_KEY_REMEDY}")

    def authorization_url(
        self, metadata: ProviderMetadata, login: LoginSecrets, **parameters: Any
    ) -> str:
        """Build the URL of an authorization request with a PKCE challenge (RFC 7636).

        `parameters` are added to the query.
        """
        endpoint = metadata.authorization_endpoint
        url, _ = self._client(metadata).create_authorization_url(
            endpoint, login.state, login.verifier, nonce=login.nonce, **parameters
        )
        return url

    def redeem(self, code: str, verifier: str) -> ProviderTokens:
        """Exchange an authorization code for tokens (OpenID Connect Core, section 3.1.3).

        Raises:
            InvalidIdToken: The provider rejected the code or returned no ID token.
            ProviderFailed: The call failed, or the provider rejected the client credentials.
        """
        metadata = self.metadata()
        tokens = self._client(metadata).fetch_token(
            metadata.token_endpoint, code=code, code_verifier=verifier
        )
        if "id_token" not in tokens:
            raise InvalidIdToken("the token response has no ID token")
        return ProviderTokens(tokens["id_token"], tokens.get("access_token"))

    def verify(self, tokens: ProviderTokens, *, nonce_hash: bytes, now: float) -> Mapping[str, Any]:
        """Verify the ID token and return its claims. Raises InvalidIdToken or ProviderFailed."""
        issuer, client_id = self.configuration.issuer, self.configuration.client_id
        expected = ExpectedClaims(issuer, client_id, nonce_hash, now, tokens.access_token)
        verify = partial(verify_id_token, tokens.id_token, algorithms=self.metadata().algorithms)
        try:
            return verify(self._keys.get(CACHE_SECONDS), expected)
        except UnknownProviderKey:
            return verify(self._keys.get(KEY_RELOAD_SECONDS), expected)

    def userinfo(self, tokens: ProviderTokens, subject: object) -> Mapping[str, Any]:
        """Return the UserInfo claims (OpenID Connect Core, section 5.3), or {} if unavailable."""
        endpoint = self.metadata().userinfo_endpoint
        if endpoint is None or tokens.access_token is None:
            return {}
        document = self._get_json(endpoint, Authorization=f"Bearer {tokens.access_token}")
        if document.get("sub") != subject:
            raise InvalidIdToken("the UserInfo response and the ID token have different subjects")
        return document

    def _client(self, metadata: ProviderMetadata) -> OAuth2Client[Any, Any]:
        """Create a client for one login. A client stores its tokens, so it cannot be shared."""
        return OAuth2Client(
            _EgressSession(self._call),
            client_id=self.configuration.client_id,
            client_secret=self.configuration.client_secret,
            token_endpoint_auth_method=metadata.auth_method,
            scope=self.configuration.scope,
            redirect_uri=self.configuration.redirect_uri,
            code_challenge_method="S256",
        )

    def _load_metadata(self) -> ProviderMetadata:
        issuer = self.configuration.issuer
        return parse_metadata(self._get_json(discovery_url(issuer)), issuer)

    def _load_keys(self) -> Sequence[Mapping[str, Any]]:
        keys = self._get_json(self.metadata().jwks_uri).get("keys")
        if not isinstance(keys, list):
            raise ProviderFailed(
                ProviderFailureCause.UNREADABLE,
                f"the response from the provider's jwks_uri has no list of keys. {_SIGNING_KEY_REMEDY}",
            )
        return [key for key in keys if isinstance(key, dict)]

    def _get_json(self, url: str, **headers: str) -> Mapping[str, Any]:
        return _parse_response(self._call("GET", url, {**headers, "Accept": "application/json"}))

    def _call(
        self, method: str, url: str, headers: Mapping[str, str], body: bytes | None = None
    ) -> EgressResponse:
        endpoint = url.partition("?")[0]
        try:
            response = self._egress.send(
                method,
                url,
                headers=headers,
                body=body,
                purpose=Purpose.OIDC,
                total_seconds=TIMEOUT_SECONDS,
            )
        except EgressRefused as error:
            raise ProviderFailed(
                ProviderFailureCause.REFUSED,
                f"the egress policy blocks {endpoint}: {error.note}. See RESTANTE_EGRESS_ALLOW",
            ) from None
        except CallFailed as error:
            remedy = (
                "If the provider uses a private CA, set RESTANTE_EGRESS_CA_FILE"
                if error.cause is FailureCause.TLS
                else "If the provider is reached through a proxy, set RESTANTE_EGRESS_PROXY"
            )
            note = f"the request to {endpoint} failed ({error.cause}): {error.note.rstrip('.')}. {remedy}"
            raise ProviderFailed(ProviderFailureCause.UNREACHABLE, note) from None
        except ValueError as error:  # The access token is not a valid header value.
            raise ProviderFailed(
                ProviderFailureCause.UNREADABLE,
                f"the request to {endpoint} has an invalid header ({type(error).__name__})",
            ) from None
        if response.truncated:
            raise ProviderFailed(
                ProviderFailureCause.TOO_LARGE, f"the response from {endpoint} is too large"
            )
        return response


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

    send: Callable[[str, str, Mapping[str, str], bytes], EgressResponse]

    def post(
        self, url: str, *, data: Mapping[str, str], headers: Mapping[str, str], auth: ClientAuth
    ) -> _TokenResponse:
        """Authenticate and send a token request. Raises ProviderFailed or InvalidIdToken."""
        url, headers, body = auth.prepare("POST", url, dict(headers), urlencode(data))
        response = self.send("POST", url, headers, body.encode())
        if response.status in (400, 401, 403):
            raise _build_token_error(response)
        return _TokenResponse(response.status, _parse_response(response))


class _CachedResponse(Generic[T]):
    """A cached response. One caller loads it at a time, and the others wait for the result."""

    def __init__(self, load: Callable[[], T], monotonic: Callable[[], float]) -> None:
        self._load = load
        self._monotonic = monotonic
        self._lock = threading.Lock()
        self._loaded_at = self._failed_at = 0.0
        self._failure: ProviderFailed | None = None
        self.value: T | None = None

    def get(self, max_age_seconds: float) -> T:
        """Return the value, reloading it if it is older than `max_age_seconds`."""
        with self._lock:
            now = self._monotonic()
            if self.value is not None and now - self._loaded_at < max_age_seconds:
                return self.value
            if self._failure is not None and now - self._failed_at < FAILURE_CACHE_SECONDS:
                raise ProviderFailed(self._failure.cause, self._failure.note)
            try:
                self.value = self._load()
            except ProviderFailed as error:
                self._failed_at, self._failure = self._monotonic(), error
                raise
            self._loaded_at, self._failure = now, None
            return self.value


def _parse_response(response: EgressResponse) -> Mapping[str, Any]:
    if not response.ok:
        raise ProviderFailed(
            ProviderFailureCause.STATUS, f"the provider returned HTTP {response.status}"
        )
    try:
        return parse_json_object(response.body)
    except (ValueError, TypeError, RecursionError):
        raise ProviderFailed(
            ProviderFailureCause.UNREADABLE, "the provider's response is not a JSON object"
        ) from None


def _build_token_error(response: EgressResponse) -> ProviderFailed | InvalidIdToken:
    """Map a token error (RFC 6749, section 5.2) to a configuration problem or a bad code."""
    try:
        error_code = parse_json_object(response.body).get("error")
    except (ValueError, TypeError, RecursionError):
        error_code = None
    if error_code == "invalid_grant":
        return InvalidIdToken("the provider rejected the authorization code")
    if not isinstance(error_code, str):
        note = (
            f"the provider's token endpoint returned HTTP {response.status} without an OAuth "
            "error. Check the proxies and firewalls between this server and the provider"
        )
        return ProviderFailed(ProviderFailureCause.STATUS, note)
    safe_code = (
        error_code if error_code.isascii() and len(error_code) <= 40 else "invalid error code"
    )
    note = (
        f"the provider's token endpoint returned HTTP {response.status} ({safe_code}). Check "
        "RESTANTE_OIDC_CLIENT_ID and RESTANTE_OIDC_CLIENT_SECRET"
    )
    return ProviderFailed(ProviderFailureCause.CLIENT, note)
