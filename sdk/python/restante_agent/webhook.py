"""Verifying webhook deliveries and answering challenges, for any web framework.

A delivery has two signatures: Standard Webhooks, made with the callback's secret, and RFC 9421, made
with the server's key. For Flask and ASGI, see `restante_agent.webhook_adapters`.
"""

from __future__ import annotations

import base64
import hashlib
import hmac
import json
import re
import time
from collections import OrderedDict
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

from restante_agent._internal.checks import check_blocking_function
from restante_agent._internal.http import Response, parse_json_body
from restante_agent._internal.process_state import ProcessLock
from restante_agent._internal.urls import validate_base_url
from restante_agent.auth.signing import content_digest, signature_base
from restante_agent.errors import UnexpectedResponse, parse_error
from restante_agent.protocol.network import find_route
from restante_agent.protocol.transport import open_http, translate_errors

__all__ = ["ChallengeResponse", "Delivery", "Receiver", "VerificationError", "make_key_fetcher"]

MAX_BODY_BYTES = 16 * 1024 * 1024
_MAX_AGE_SECONDS = 300
_CLOCK_SKEW_SECONDS = 30
_KEY_CACHE_SECONDS = 300  # The max-age of the server's key set.
_KEY_REFETCH_SECONDS = 10
_REQUIRED_COMPONENTS = {"@method", "@authority", "@path", "content-digest", "webhook-id"}
# Challenges and deliveries use the same HMAC, and the text signed for a delivery contains dots.
# Answering a challenge that contains a dot would let anyone forge deliveries.
_CHALLENGE = re.compile(r"[A-Za-z0-9_~+/=-]{1,256}")
_SIGNATURE_INPUT = re.compile(
    r'([a-z*][a-z0-9_.*-]*)=(\(((?:"[^"\\]*" ?)*)\)((?:;[a-z]+=(?:"[^"\\]*"|-?[0-9]{1,15}))*))'
)
_SIGNATURE = re.compile(r"([a-z*][a-z0-9_.*-]*)=:([A-Za-z0-9+/=]*):")
_PARAMETER = re.compile(r';([a-z]+)=(?:"([^"]*)"|(-?[0-9]+))')

Jwks = Mapping[str, Any]


class VerificationError(Exception):
    """The request is malformed, forged, too old or replayed. Respond with 401."""


@dataclass(frozen=True, slots=True)
class Delivery:
    """A verified delivery. `id` is the same for each retry of an event. `body` is the parsed JSON."""

    id: str
    body: dict[str, Any]

    if not TYPE_CHECKING:  # Type checkers must still report misspelled attributes.

        def __getattr__(self, name: str) -> Any:
            if name != "body" and name in self.body:
                return self.body[name]
            raise AttributeError(
                f"A webhook's Delivery has no attribute {name!r}. The event is the dict delivery.body."
            )


@dataclass(frozen=True, slots=True)
class ChallengeResponse:
    """The response to a challenge or a test delivery. Send `body` with status 200, as application/json."""

    body: bytes
    is_test: bool = False


@dataclass
class Receiver:
    """Verifies the requests to one callback URL. It is thread-safe.

    It rejects a replay of a request. A retry by the server has a new signature and is accepted, so
    use `Delivery.id` to detect duplicates.

    Args:
        secrets: The callback's secrets, newest first. Pass both during a rotation.
        jwks: The server's key set (``{"keys": [...]}``), or a function that fetches it (see
            `make_key_fetcher`). If None, only the signature made with the secret is verified.
        clock: A function that returns the Unix time in seconds.

    Raises:
        ValueError: `secrets` is empty or is a single string, or a secret is malformed.
        ConfigurationError: `jwks` is neither a key set nor a plain function.

    """

    secrets: Sequence[str] = field(repr=False)
    jwks: Jwks | Callable[[], Jwks] | None = None
    clock: Callable[[], float] = time.time

    def __post_init__(self) -> None:
        if not self.secrets or isinstance(self.secrets, str):
            raise ValueError("secrets must be a list of the callback's secrets, newest first.")
        if self.jwks is not None and not isinstance(self.jwks, Mapping):
            check_blocking_function(self.jwks, "jwks")
        self._hmac_keys = [_decode_secret(secret) for secret in self.secrets]
        self._server_keys = None if self.jwks is None else _KeyCache(self.jwks, self.clock)
        self._seen: OrderedDict[bytes, float] = OrderedDict()
        self._lock = ProcessLock()

    def receive(
        self, method: str, url: str, headers: Mapping[str, str], body: bytes
    ) -> Delivery | ChallengeResponse:
        """Verify a request, and return the delivery or the response to a challenge.

        A test delivery from the console is verified like any delivery. It carries no event, so the
        result is a `ChallengeResponse` and your handler does not see it.

        Args:
            method: The HTTP method.
            url: The full URL that the server requested, including the query.
            headers: The request headers. Names are case-insensitive.
            body: The raw request body.

        Raises:
            VerificationError: The request failed verification. Respond with 401.
            RestanteError: The server's keys cannot be fetched. Respond with 5xx to get a retry.

        """
        headers = {name.lower(): value.strip() for name, value in headers.items()}
        message = _parse_object(body)
        if message.get("type") == "callback_challenge" and "webhook-id" not in headers:
            return self._answer_challenge(message.get("challenge"))
        signed = self._verify_hmac(headers, body)
        if self._server_keys is not None:
            signed = _verify_signature(self._server_keys, method, url, headers, body, self.clock())
        self._reject_replay(signed)
        if message.get("type") == "callback_test" and "event_id" not in message:
            return ChallengeResponse(b'{"verified": true}', is_test=True)
        return Delivery(headers["webhook-id"], message)

    def _answer_challenge(self, challenge: object) -> ChallengeResponse:
        if not isinstance(challenge, str) or not _CHALLENGE.fullmatch(challenge):
            raise VerificationError("The challenge is malformed.")
        mac = hmac.digest(self._hmac_keys[0], challenge.encode(), "sha256")
        return ChallengeResponse(json.dumps({"challenge_response": mac.hex()}).encode())

    def _verify_hmac(self, headers: Mapping[str, str], body: bytes) -> bytes:
        """Verify the Standard Webhooks signature and return the signed bytes."""
        message_id, timestamp = headers.get("webhook-id", ""), headers.get("webhook-timestamp", "")
        if not message_id or not re.fullmatch(r"[0-9]{1,12}", timestamp):
            raise VerificationError(
                "The webhook-id or webhook-timestamp header is missing or malformed."
            )
        if abs(self.clock() - int(timestamp)) > _MAX_AGE_SECONDS:
            raise VerificationError("The webhook-timestamp header is too old or in the future.")
        signed = f"{message_id}.{timestamp}.".encode("utf-8", "surrogatepass") + body
        expected = [hmac.digest(key, signed, "sha256") for key in self._hmac_keys]
        for signature in headers.get("webhook-signature", "").split(" "):
            version, _, encoded = signature.partition(",")
            with suppress(ValueError):
                actual = base64.b64decode(encoded, validate=True)
                if version == "v1" and any(hmac.compare_digest(actual, mac) for mac in expected):
                    return signed
        raise VerificationError("The webhook-signature header does not match any secret.")

    def _reject_replay(self, signed: bytes) -> None:
        # This compares the signed bytes, because a signature header can be rewritten and stay valid.
        digest, now = hashlib.sha256(signed).digest(), self.clock()
        with self._lock:
            while self._seen and next(iter(self._seen.values())) < now:
                self._seen.popitem(last=False)
            if digest in self._seen:
                raise VerificationError("The request is a replay of an earlier delivery.")
            self._seen[digest] = now + 2 * _MAX_AGE_SECONDS


def make_key_fetcher(
    server_url: str, *, proxy: str | None = None, ca_file: Path | str | None = None
) -> Callable[[], dict[str, Any]]:
    """Return a function that fetches a server's key set, for the `jwks` argument of `Receiver`.

    `proxy` and `ca_file` work as in `Client`. The function raises a `RestanteError` when it gets no keys.

    Raises:
        ConfigurationError: The URL, the proxy or a CA file is invalid.

    """
    base_url = validate_base_url(server_url)
    url = f"{base_url}/oauth/jwks.json"
    route = find_route(base_url, proxy, ca_file)

    def fetch() -> dict[str, Any]:
        with translate_errors(route), open_http(route) as http:
            raw = http.get(url, headers=route.get_headers(url), timeout=5.0)
        response = Response(status=raw.status_code, headers=dict(raw.headers), content=raw.content)
        if not response.is_json_success:
            raise parse_error(response.status, response.headers, response.content)
        jwks: dict[str, Any] = parse_json_body(response)
        if not isinstance(jwks.get("keys"), list):
            raise UnexpectedResponse(
                f"{url} is not a key set. Check that the URL is a Restante server."
            )
        return jwks

    return fetch


class _KeyCache:
    """The server's public keys. They are fetched again when they are stale or a key ID is unknown."""

    def __init__(self, source: Jwks | Callable[[], Jwks], clock: Callable[[], float]) -> None:
        self._fetch = source if callable(source) else None
        self._jwks: Jwks = {} if callable(source) else source
        self._clock, self._fetched_at = clock, float("-inf")
        self._lock = ProcessLock()

    def get(self, key_id: str) -> Ed25519PublicKey:
        with self._lock:
            for max_age in (_KEY_CACHE_SECONDS, _KEY_REFETCH_SECONDS):
                self._refresh(max_age)
                for jwk in self._jwks.get("keys", ()):
                    is_ed25519 = (jwk.get("kty"), jwk.get("crv")) == ("OKP", "Ed25519")
                    if is_ed25519 and jwk.get("kid") == key_id:
                        padded = jwk["x"] + "=" * (-len(jwk["x"]) % 4)
                        return Ed25519PublicKey.from_public_bytes(base64.urlsafe_b64decode(padded))
        raise VerificationError("The signing key is unknown. Fetch /oauth/jwks.json again.")

    def _refresh(self, max_age_seconds: float) -> None:
        now = self._clock()
        if self._fetch is not None and now - self._fetched_at >= max_age_seconds:
            jwks = self._fetch()
            if not isinstance(jwks.get("keys"), list | tuple):  # Such as a proxy's JSON error.
                raise UnexpectedResponse("The jwks function did not return a key set.")
            self._jwks, self._fetched_at = jwks, now


def _verify_signature(
    keys: _KeyCache, method: str, url: str, headers: Mapping[str, str], body: bytes, now: float
) -> bytes:
    """Verify the RFC 9421 signature and return its signature base, which is unique to the request."""
    signature_input = _SIGNATURE_INPUT.fullmatch(headers.get("signature-input", ""))
    signature = _SIGNATURE.fullmatch(headers.get("signature", ""))
    if signature_input is None or signature is None or signature_input[1] != signature[1]:
        raise VerificationError("The Signature or Signature-Input header is missing or malformed.")
    names = re.findall(r'"([^"]*)"', signature_input[3])
    if not set(names) >= _REQUIRED_COMPONENTS or ("?" in url) != ("@query" in names):
        raise VerificationError("The signature does not cover the whole request.")
    parameters: dict[str, str | int] = {
        name: int(number) if number else text
        for name, text, number in _PARAMETER.findall(signature_input[4])
    }
    if parameters.get("tag") != "restante-webhook" or len(set(names)) != len(names):
        raise VerificationError("The signature has the wrong tag or repeats a component.")
    created, expires = parameters.get("created"), parameters.get("expires")
    if not isinstance(created, int) or not isinstance(expires, int):
        raise VerificationError("The signature has no created or expires parameter.")
    if not created - _CLOCK_SKEW_SECONDS <= now <= min(expires, created + _MAX_AGE_SECONDS):
        raise VerificationError("The signature is too old or in the future.")
    if headers.get("content-digest") != content_digest(body):
        raise VerificationError("The Content-Digest header does not match the body.")
    parts = urlsplit(url)
    values = {
        **headers,
        "@method": method,
        "@authority": parts.netloc.lower().removesuffix(":443"),
        "@path": parts.path or "/",
        "@query": f"?{parts.query}",
    }
    base = signature_base({name: values.get(name, "") for name in names}, signature_input[2])
    key = keys.get(str(parameters.get("keyid", "")))
    try:
        key.verify(base64.b64decode(signature[2], validate=True), base)
    except (InvalidSignature, ValueError):
        raise VerificationError(
            f"The signature is invalid for {method} {url}. Check that this is the callback's"
            " public URL."
        ) from None
    return base


def _decode_secret(secret: str) -> bytes:
    if not secret.startswith("whsec_"):
        return secret.encode()
    try:
        return base64.b64decode(secret.removeprefix("whsec_"), validate=True)
    except ValueError:
        raise ValueError("A secret starts with whsec_, but the rest is not valid base64.") from None


def _parse_object(body: bytes) -> dict[str, Any]:
    with suppress(ValueError, RecursionError):
        if isinstance(message := json.loads(body), dict):
            return message
    raise VerificationError("The body is not a JSON object.")
