"""Logging in with the device flow (RFC 8628), refreshing tokens, and logging out (RFC 7009).

The functions are generators that yield requests and pauses, so the sync and async clients share them.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import dataclass, field, replace
from random import Random
from typing import Any
from urllib.parse import urlsplit

from restante_agent import _json, errors
from restante_agent._internal.http import (
    Backoff,
    Exchange,
    Pause,
    Reply,
    Response,
    RetryPolicy,
    Send,
    SigningKey,
    Token,
    get_connection_error,
)
from restante_agent._internal.logs import log
from restante_agent.auth.store import SavedLogin, StoredTokens
from restante_agent.auth.tokens import (
    TOKEN_PATH,
    USER_AGENT,
    build_form_post,
    find_claim,
    parse_oauth_error,
    parse_token,
)

LOCK_TIMEOUT_SECONDS = 30.0
_TIMEOUT_SECONDS = 15.0
_MAX_POLL_SECONDS = 60.0
_NOT_REVOKED = (
    "The previous login may still be valid. Revoke it on the agent's Credentials tab in the"
    " console. Cause: %s"
)
_DEVICE_ERRORS = {
    "access_denied": "The login was denied, or its approval was cancelled.",
    "expired_token": "The code expired before the login was complete. Log in again.",
    "invalid_grant": "The code is no longer valid. Log in again.",
}


@dataclass(frozen=True, slots=True)
class Endpoints:
    """A server's OAuth endpoint URLs (RFC 8414)."""

    token: str
    device: str | None
    revocation: str | None


@dataclass(frozen=True, slots=True)
class DeviceCodes:
    """The response to a device authorization request (RFC 8628 section 3.2)."""

    device_code: str = field(repr=False)
    user_code: str
    verification_uri: str
    verification_uri_complete: str | None
    expires_in_seconds: float
    interval_seconds: float


@dataclass(frozen=True, slots=True)
class NewLogin:
    """The result of `log_in`. `key_location` describes where the encryption key is stored."""

    store: SavedLogin
    tokens: StoredTokens
    key_location: str


def log_in(
    base_url: str,
    client_id: str,
    *,
    scopes: Collection[str],
    host: str,
    show_codes: Callable[[DeviceCodes], None],
    open_store: Callable[[str], SavedLogin],
    wall: Callable[[], float],
    random: Random,
    agent_name: str | None = None,
    use_keychain: bool = True,
) -> Exchange[NewLogin]:
    """Log in as `client_id`, store the tokens in `open_store(agent_id)`, and revoke the previous ones.

    `host` is the machine name that the member sees. `wall` returns the Unix time. With
    `agent_name`, the login is for the agent with this name, which the member can create.

    Raises:
        LoginDenied: The member denied the login or chose another agent, or the code expired.
        LoginBusy: Another process holds the store's lock.
        ConfigurationError: The tokens cannot be stored.

    """
    endpoints = yield from _discover_endpoints(base_url)
    codes = yield from _request_codes(endpoints, client_id, scopes, host, agent_name)
    show_codes(codes)
    response = yield from _poll_for_tokens(endpoints, client_id, codes)
    tokens = _parse_tokens(response, StoredTokens("", client_id), now=wall())
    if (agent_id := find_claim(tokens.access_token, "sub")) is None:
        raise errors.UnexpectedResponse("The access token has no subject.")
    if client_id.startswith("agt_") and agent_id != client_id:
        raise errors.UnexpectedResponse(
            f"The server issued a login for {agent_id}, but you requested {client_id}."
        )
    name = _json.loads(response.content).get("agent_name")
    if agent_name not in (None, name):
        with suppress(errors.OAuthError, *errors.TRANSIENT_ERRORS):
            yield from _revoke(endpoints, tokens)
        raise errors.LoginDenied(
            "access_denied",
            f"The tenant admin chose the agent {name!r}, but you requested {agent_name!r}. Nothing was"
            " saved. Log in again.",
        )
    store = open_store(agent_id)
    store.agent_name = name if isinstance(name, str) else None
    yield from _acquire_lock(store, random)
    try:
        previous = _read_if_possible(store)
        key_location = store.begin(tokens, use_keychain=use_keychain)
    finally:
        store.unlock()
    if previous is not None:
        try:
            yield from _revoke(endpoints, previous)
        except (errors.OAuthError, *errors.TRANSIENT_ERRORS) as error:
            log.warning(_NOT_REVOKED, error)
    return NewLogin(store, tokens, key_location)


def log_out(store: SavedLogin, *, random: Random, local: bool) -> Exchange[bool]:
    """Revoke a login unless `local` is set, delete it, and return whether there was one.

    If the revocation fails, the login stays in the store so that the caller can retry.
    """
    yield from _acquire_lock(store, random)
    try:
        existed = store.place() is not None
        try:
            tokens = None if local else store.read()
        except (errors.ConfigurationError, errors.LoginBusy) as error:
            raise errors.ConfigurationError(
                f"The login cannot be revoked, because its key ({store.place()}) is unavailable."
                " If your keychain is locked, unlock it. Otherwise run `restante-agent logout"
                " --local`, and revoke the login on the agent's Credentials tab in the console."
            ) from error
        if tokens is not None:
            endpoints = yield from _discover_endpoints(store.base_url)
            yield from _revoke(endpoints, tokens)
        store.forget()
        return existed
    finally:
        store.unlock()


def _discover_endpoints(base_url: str) -> Exchange[Endpoints]:
    reply = yield Send(
        method="GET",
        url=f"{base_url}/.well-known/oauth-authorization-server",
        headers={"accept": "application/json", "user-agent": USER_AGENT},
        content=None,
        read_seconds=_TIMEOUT_SECONDS,
    )
    metadata = _parse_object(reply, "OAuth metadata")
    if (issuer := metadata.get("issuer")) != base_url:  # RFC 8414 section 3.3
        raise errors.UnexpectedResponse(
            f"The server at {base_url} identifies itself as {issuer!r}. Pass that URL with --url."
        )

    def check_origin(name: str) -> str:
        url = metadata.get(name)
        if not isinstance(url, str) or not url.startswith(base_url + "/") or urlsplit(url).fragment:
            raise errors.UnexpectedResponse(
                f"The server's {name} is {url!r}, which is not under {base_url}."
            )
        return url

    device, revocation = (
        check_origin(name) if name in metadata else None
        for name in ("device_authorization_endpoint", "revocation_endpoint")
    )
    return Endpoints(check_origin("token_endpoint"), device, revocation)


def _request_codes(
    endpoints: Endpoints, client_id: str, scopes: Collection[str], host: str, agent_name: str | None
) -> Exchange[DeviceCodes]:
    if endpoints.device is None:
        raise errors.UnexpectedResponse(
            "The server does not support device login. Use a client secret."
        )
    fields = {"client_id": client_id, "host": host}
    if agent_name:
        fields["agent_name"] = agent_name
    if scopes:
        fields["scope"] = " ".join(scopes)
    reply = yield build_form_post(endpoints.device, fields, read_seconds=_TIMEOUT_SECONDS)
    body = _parse_object(reply, "device codes")
    try:
        return DeviceCodes(
            device_code=_require_text(body["device_code"]),
            user_code=_require_text(body["user_code"]),
            verification_uri=_require_text(body["verification_uri"]),
            verification_uri_complete=body.get("verification_uri_complete"),
            expires_in_seconds=float(body["expires_in"]),
            interval_seconds=float(body.get("interval") or 5.0),
        )
    except (KeyError, TypeError, ValueError) as error:
        raise errors.UnexpectedResponse("The server returned invalid device codes.") from error


def _poll_for_tokens(
    endpoints: Endpoints, client_id: str, codes: DeviceCodes
) -> Exchange[Response]:
    fields = {
        "grant_type": "urn:ietf:params:oauth:grant-type:device_code",
        "device_code": codes.device_code,
        "retry_key": secrets.token_urlsafe(),
        "client_id": client_id,
    }
    pause = interval = max(codes.interval_seconds, 1.0)
    remaining = codes.expires_in_seconds
    while remaining >= 0:
        yield Pause(pause)
        remaining -= pause
        reply = yield build_form_post(endpoints.token, fields, read_seconds=_TIMEOUT_SECONDS)
        if isinstance(reply, Response) and reply.is_json_success:
            return reply
        error = parse_oauth_error(reply)
        pause = interval = _next_poll_interval(error, interval)
        if not isinstance(error, errors.OAuthError):
            log.warning("Still waiting for approval. The last request failed: %s", error)
        if isinstance(error, errors.RateLimited | errors.ServerError):
            pause = max(interval, error.retry_after_seconds or 0.0)
    raise errors.LoginDenied("expired_token", _DEVICE_ERRORS["expired_token"])


def _next_poll_interval(error: errors.RestanteError, interval: float) -> float:
    """Return the seconds between polls after `error`, or raise if it is final (RFC 8628 section 3.5)."""
    if isinstance(error, errors.OAuthError):
        if error.error == "authorization_pending":
            return interval
        if error.error == "slow_down":
            return interval + 5.0
        if error.error in _DEVICE_ERRORS:
            raise errors.LoginDenied(error.error, _DEVICE_ERRORS[error.error], status=error.status)
    if isinstance(error, errors.Unreachable | errors.IntermediaryError):
        return max(interval, min(interval * 2, _MAX_POLL_SECONDS))
    if isinstance(error, errors.RateLimited | errors.ServerError):
        return interval
    raise error


def _revoke(endpoints: Endpoints, tokens: StoredTokens) -> Exchange[None]:
    if endpoints.revocation is None:
        raise errors.UnexpectedResponse(
            "The server cannot revoke tokens. Use --local to delete the login."
        )
    fields = {
        "token": tokens.refresh_token,
        "token_type_hint": "refresh_token",
        "client_id": tokens.client_id,
    }
    reply = yield build_form_post(endpoints.revocation, fields, read_seconds=_TIMEOUT_SECONDS)
    if not isinstance(reply, Response):
        raise get_connection_error(reply)
    if not (reply.is_json_success or (reply.status == 200 and not reply.content)):
        raise parse_oauth_error(reply)


@dataclass(frozen=True, slots=True)
class LoginCredentials:
    """A stored login as a client's credentials, with the client's monotonic and wall clocks."""

    store: SavedLogin
    monotonic: Callable[[], float]
    wall: Callable[[], float]

    @property
    def principal_id(self) -> str:
        return self.store.agent_id

    def reuse_token(self, stored: StoredTokens, rejected: str | None) -> Token | None:
        """Return the stored access token, unless it is `rejected`, has no key or expires soon."""
        remaining = stored.expires_at - self.wall()
        if not stored.signing_key or stored.access_token == rejected:
            return None
        # More means that the clock was set back.
        if not 0 < remaining <= stored.life_seconds + 1.0:
            return None
        now = self.monotonic()
        key = SigningKey(stored.signing_key_id, stored.signing_key)
        token = Token(stored.access_token, now + remaining, stored.scope, stored.life_seconds, key)
        return token if now < token.refresh_at else None


def refresh_login(
    login: LoginCredentials,
    *,
    retry: RetryPolicy,
    random: Random,
    rejected: str | None = None,
) -> Exchange[Token]:
    """Return an access token other than `rejected`. Another process may have fetched it.

    Raises:
        LoginExpired: The login has expired, or was revoked or deleted.
        LoginBusy: Another process holds the store's lock, or the keychain is locked.

    """
    backoff = Backoff(retry, random)
    while True:
        yield from _acquire_lock(login.store, random)
        try:
            result = yield from _try_refresh(login, rejected=rejected)
        finally:
            login.store.unlock()
        if isinstance(result, Token):
            return result
        if result is not None:
            yield backoff.pause_or_raise(result)


def _try_refresh(
    login: LoginCredentials, *, rejected: str | None
) -> Exchange[Token | errors.RestanteError | None]:
    """Make one attempt while holding the lock. Return None if the login was replaced meanwhile."""
    store = login.store
    if (stored := store.read()) is None:
        raise errors.LoginExpired("invalid_grant", store.describe_end())
    if token := login.reuse_token(stored, rejected):
        return token
    # With the saved key, any process can repeat this request after a lost response or a crash.
    # So can a copy of the login, so the key stays only while the request may have succeeded.
    retry_key = stored.retry_key or secrets.token_urlsafe()
    store.write(replace(stored, retry_key=retry_key))
    fields = {
        "grant_type": "refresh_token",
        "refresh_token": stored.refresh_token,
        "retry_key": retry_key,
        "client_id": stored.client_id,
    }
    url = store.base_url + TOKEN_PATH
    reply = yield build_form_post(url, fields, read_seconds=_TIMEOUT_SECONDS)
    if isinstance(reply, Response) and reply.is_json_success:
        store.write(_parse_tokens(reply, stored, now=login.wall()))
        return parse_token(reply)
    error = parse_oauth_error(reply)
    is_temporary = isinstance(reply, Response) and "retry-after" in reply.headers
    if isinstance(error, errors.OAuthError) and error.error == "invalid_grant" and not is_temporary:
        current = store.read()
        if current is not None and current.refresh_token != stored.refresh_token:
            return None
        store.mark_ended()
        raise errors.LoginExpired("invalid_grant", store.describe_end())
    is_unsent = isinstance(error, errors.Unreachable) and not error.may_have_happened
    if is_unsent or isinstance(error, errors.OAuthError):
        store.write(stored)
    return error


def _acquire_lock(store: SavedLogin, random: Random) -> Exchange[None]:
    waited = 0.0  # Only pauses count, because the holder sleeps whenever this machine does.
    while not store.try_lock():
        if waited >= LOCK_TIMEOUT_SECONDS:
            raise errors.LoginBusy(
                f"Another process holds the lock on the login of {store.agent_id}. Try again.",
                may_have_happened=False,
            )
        pause = random.uniform(0.025, 0.075)
        waited += pause
        yield Pause(pause)


def _read_if_possible(store: SavedLogin) -> StoredTokens | None:
    try:
        return store.read()
    except (errors.ConfigurationError, errors.LoginBusy):
        log.warning(_NOT_REVOKED, "Its tokens cannot be read.")
        return None


def _parse_tokens(response: Response, previous: StoredTokens, *, now: float) -> StoredTokens:
    """Return the tokens in a response received at `now`. A new refresh token is optional."""
    token = parse_token(response)
    refresh_token = _json.loads(response.content).get("refresh_token", previous.refresh_token)
    if not isinstance(refresh_token, str) or not refresh_token:
        raise errors.UnexpectedResponse("The token endpoint did not return a refresh token.")
    expires_at = now + (token.expires_at - response.received_at)
    stored = StoredTokens(
        refresh_token, previous.client_id, token.value, token.scope, token.life_seconds, expires_at
    )
    key = token.signing_key
    return replace(stored, signing_key_id=key.key_id, signing_key=key.secret) if key else stored


def _parse_object(reply: Reply, expected: str) -> dict[str, Any]:
    if not isinstance(reply, Response) or not reply.is_json_success:
        raise parse_oauth_error(reply)
    with suppress(ValueError):
        if reply.status == 200:
            return dict(_json.loads(reply.content))
    raise errors.UnexpectedResponse(
        f"The server did not return {expected}. Check that the URL is a Restante server."
    )


def _require_text(value: object) -> str:
    if not isinstance(value, str) or not value:
        raise ValueError(value)
    return value
