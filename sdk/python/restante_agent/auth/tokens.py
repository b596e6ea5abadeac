"""OAuth access tokens, and the requests and responses of the token endpoint (RFC 6749)."""

from __future__ import annotations

import base64
import platform
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from urllib.parse import quote, urlencode

from restante_agent import _json, errors
from restante_agent._internal.http import (
    Reply,
    Response,
    Send,
    SigningKey,
    Token,
    get_connection_error,
)
from restante_agent.version import __version__

TOKEN_PATH = "/oauth/token"
USER_AGENT = f"restante-agent/{__version__} python/{platform.python_version()}"

# OAuth error codes are words joined by underscores and come with 400, except for those listed here.
# Gateways repeat the status text instead, as in "Forbidden" or "bad_request".
_ERROR_CODE = re.compile(r"(?!bad_request)[a-z]+(_[a-z]+)+")
_STATUSES_BY_CODE = {"invalid_request": (400, 405, 413, 415), "invalid_client": (400, 401)}
# The HTTP client would quote a token with other characters in its error.
_HEADER_TEXT = re.compile(r"[!-~]+")
_TEMPORARY_CODES = ("temporarily_unavailable", "server_error", "slow_down")
_ERRORS_BY_CODE = {"invalid_client": errors.InvalidClient, "invalid_scope": errors.InvalidScope}


@dataclass(frozen=True, slots=True)
class ClientCredentials:
    """The ID and secret of an agent or service, for the client credentials grant.

    `scope` is a space-separated list that every token requests. None requests the server's default,
    which is all of the client's grants.
    """

    client_id: str
    client_secret: str = field(repr=False)
    scope: str | None = None

    @property
    def principal_id(self) -> str:
        return self.client_id

    def basic_auth(self) -> str:
        """Return the Authorization header, with both parts form-encoded (RFC 6749 section 2.3.1)."""
        pair = f"{quote(self.client_id, safe='')}:{quote(self.client_secret, safe='')}"
        return "Basic " + base64.b64encode(pair.encode()).decode()

    def token_request(self, scope: str | None) -> dict[str, str]:
        """Return the form fields that request a token with `scope`."""
        return {"grant_type": "client_credentials"} | ({"scope": scope} if scope else {})


@dataclass(frozen=True, slots=True)
class MissingCredentials:
    """Holds the error of a client without credentials until the client is used.

    A test can therefore import a module that creates a client.
    """

    error: Exception

    @property
    def principal_id(self) -> str:
        return ""


def parse_token(response: Response) -> Token:
    """Return the token in a successful response. Its lifetime counts from when the request left."""
    try:
        body = _json.loads(response.content)
        value, life_seconds = body["access_token"], float(body.get("expires_in", 300))
    except (ValueError, KeyError, TypeError, AttributeError) as error:
        raise errors.UnexpectedResponse(
            "The token endpoint returned 200 without a token."
        ) from error
    is_usable = isinstance(value, str) and _HEADER_TEXT.fullmatch(value)
    if not is_usable or str(body.get("token_type", "")).lower() != "bearer":
        raise errors.UnexpectedResponse("The token endpoint did not return a bearer token.")
    key_id, secret = body.get("signing_key_id"), body.get("signing_key")
    key = SigningKey(str(key_id), str(secret)) if key_id and secret else None
    scope = str(body.get("scope") or "")
    return Token(value, response.sent_at + life_seconds, scope, life_seconds, key)


def find_claim(access_token: str, name: str) -> str | None:
    """Return a claim (RFC 9068), unverified because the token came straight from the server."""
    try:
        claims = access_token.split(".")[1]
        return str(_json.loads(base64.urlsafe_b64decode(claims + "=" * (-len(claims) % 4)))[name])
    except (ValueError, IndexError, KeyError, TypeError):
        return None


def build_form_post(
    url: str,
    fields: Mapping[str, str],
    *,
    read_seconds: float,
    authorization: str | None = None,
) -> Send:
    """Build a request to an OAuth endpoint, with `fields` as its form-encoded body."""
    headers = {
        "accept": "application/json",
        "content-type": "application/x-www-form-urlencoded",
        "user-agent": USER_AGENT,
    }
    if authorization is not None:
        headers["authorization"] = authorization
    content = urlencode(fields, errors="replace").encode()
    return Send(method="POST", url=url, headers=headers, content=content, read_seconds=read_seconds)


def parse_oauth_error(response: Reply) -> errors.RestanteError:
    """Return the error for an unsuccessful response of an OAuth endpoint (RFC 6749 section 5.2).

    A gateway's JSON, such as ``{"error": "Forbidden"}``, is not an OAuth error.
    """
    if not isinstance(response, Response):
        return get_connection_error(response)
    try:
        body = _json.loads(response.content)
        code, text = str(body["error"]), str(body.get("error_description") or "")
    except (ValueError, KeyError, TypeError, AttributeError):
        code = text = ""
    status = response.status
    if code in _TEMPORARY_CODES and (status == 429 or status >= 500):
        wait = errors.parse_retry_after(response.headers)
        return errors.build_api_error(
            {"detail": text or code}, status=status, retry_after_seconds=wait
        )
    if _ERROR_CODE.fullmatch(code) and status in _STATUSES_BY_CODE.get(code, (400,)):
        return _ERRORS_BY_CODE.get(code, errors.OAuthError)(code, text, status=status)
    return errors.parse_error(status, response.headers, response.content)
