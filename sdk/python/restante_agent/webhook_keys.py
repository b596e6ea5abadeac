"""Fetching the server's public keys for a webhook receiver."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import httpx2

from restante_agent.base_url import checked_url
from restante_agent.errors import UnexpectedAnswer, Unreachable
from restante_agent.problem import error_of
from restante_agent.transport import lower, open_http
from restante_agent.wire.call import document
from restante_agent.wire.step import Answer

JWKS_PATH = "/oauth/jwks.json"
TIMEOUT_SECONDS = 5.0


def make_key_fetcher(server_url: str) -> Callable[[], dict[str, Any]]:
    """Return a function that fetches a server's key set, for the `jwks` argument of `Receiver`.

    The function uses proxies as `Client` does, and raises a `RestanteError` when it gets no keys.

    Raises:
        ConfigurationError: `server_url` is not a valid base URL.

    """
    base_url = checked_url(server_url)

    def fetch() -> dict[str, Any]:
        try:
            with open_http(base_url, None) as http:
                response = http.get(base_url + JWKS_PATH, timeout=TIMEOUT_SECONDS)
        except httpx2.RequestError as error:
            raise Unreachable(f"the keys of {base_url} cannot be had: {error}") from error
        answer = Answer(
            status=response.status_code, headers=lower(response.headers), content=response.content
        )
        if not answer.is_json_success:
            raise error_of(answer.status, answer.headers, answer.content)
        keys: dict[str, Any] = document(answer)
        if not isinstance(keys.get("keys"), list):
            raise UnexpectedAnswer(f"{base_url + JWKS_PATH} is not a key set; check the URL")
        return keys

    return fetch
