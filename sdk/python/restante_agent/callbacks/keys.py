"""Fetching and caching the server's public keys."""

from __future__ import annotations

import base64
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey

from restante_agent._internal.http import Response, parse_json_body
from restante_agent._internal.process_state import ProcessLock
from restante_agent._internal.tracebacks import hide_locals
from restante_agent._internal.urls import validate_base_url
from restante_agent.errors import UnexpectedResponse, parse_error
from restante_agent.protocol.network import find_route
from restante_agent.protocol.transport import open_http, translate_errors

_KEY_CACHE_SECONDS = 300  # The max-age of the server's key set.
_KEY_REFETCH_SECONDS = 10

Jwks = Mapping[str, Any]


@hide_locals
def make_key_fetcher(
    server_url: str, *, proxy: str | None = None, ca_file: Path | str | None = None
) -> Callable[[], dict[str, Any]]:
    """Return a function that fetches a server's key set, for the `jwks` argument of `Receiver`.

    `proxy` and `ca_file` work as in `Client`. The function raises a `RestanteError` when it gets no keys.

    Raises:
        ConfigurationError: The URL or the proxy is invalid.

    """
    base_url = validate_base_url(server_url)
    url = f"{base_url}/oauth/jwks.json"
    route = find_route(base_url, proxy, ca_file)

    @hide_locals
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


class KeyCache:
    """The server's public keys. They are fetched again when they are stale or a key ID is unknown."""

    def __init__(self, source: Jwks | Callable[[], Jwks], clock: Callable[[], float]) -> None:
        self._fetch = source if callable(source) else None
        self._jwks: Jwks = {} if callable(source) else source
        self._clock, self._fetched_at = clock, float("-inf")
        self._lock = ProcessLock()

    def find(self, key_id: str) -> Ed25519PublicKey | None:
        """Return the key with this ID, or None if the server has no such key."""
        with self._lock:
            for max_age in (_KEY_CACHE_SECONDS, _KEY_REFETCH_SECONDS):
                self._refresh(max_age)
                for jwk in self._jwks.get("keys", ()):
                    is_ed25519 = (jwk.get("kty"), jwk.get("crv")) == ("OKP", "Ed25519")
                    if is_ed25519 and jwk.get("kid") == key_id:
                        padded = jwk["x"] + "=" * (-len(jwk["x"]) % 4)
                        return Ed25519PublicKey.from_public_bytes(base64.urlsafe_b64decode(padded))
        return None

    def _refresh(self, max_age_seconds: float) -> None:
        now = self._clock()
        if self._fetch is not None and now - self._fetched_at >= max_age_seconds:
            jwks = self._fetch()
            if not isinstance(jwks.get("keys"), list | tuple):  # Such as a proxy's JSON error.
                raise UnexpectedResponse("The jwks function did not return a key set.")
            self._jwks, self._fetched_at = jwks, now
