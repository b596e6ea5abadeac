"""Receivers of webhooks in Flask and ASGI. Neither is imported: requests are taken as they are."""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable, Mapping, MutableMapping
from typing import Any
from urllib.parse import quote, urlsplit

from restante_agent.async_client import AsyncClient
from restante_agent.client import Client
from restante_agent.errors import ConfigurationError
from restante_agent.model.decode import decode
from restante_agent.model.event import ClaimedEvent
from restante_agent.runtime.delivery import Delivery as ClaimedDelivery
from restante_agent.runtime.outcome import verb_of_result
from restante_agent.runtime.script import Script, play, play_async
from restante_agent.runtime.work import settle_once
from restante_agent.webhook import ChallengeAnswer, Delivery, Receiver
from restante_agent.webhook_message import NotGenuine
from restante_agent.wire.core import Core

MOST_BYTES = 16 * 1024 * 1024
Handle = Callable[[Delivery], object]
AsyncHandle = Callable[[Delivery], Awaitable[object]]
Message = MutableMapping[str, Any]
JSON = {"Content-Type": "application/json"}
_NEEDS_CLIENT = (
    "the webhook handler returned a result, Release, Reject or Turn, which an HTTP response cannot"
    " carry; pass client= so that the event is settled with it, or return None or an HTTP status"
)


def flask_answer(
    receiver: Receiver,
    request: Any,
    handle: Handle,
    *,
    origin: str | None = None,
    client: Client | None = None,
) -> tuple[bytes, int, dict[str, str]]:
    """What a Flask view returns, given its `request`.

    `handle` returns the status to answer, None: 204. 202 says that it will settle the event itself.
    Any other value is a result: `client` acknowledges the event with it, or rejects the event if it
    cannot be stored. Write ``Ack(200)`` for a result that is an integer from 200 to 599.
    A `Release`, `Reject` or `Turn` is sent through `client` too. The response is then 202.
    What it raises is answered by Flask with 500, and the delivery comes again.
    `origin`: scheme and authority under which we are called, where a proxy hides them.
    """
    if request.content_length is None or request.content_length > MOST_BYTES:
        return b"", 413, {}
    target = request.environ.get("RAW_URI") or request.environ.get("REQUEST_URI")
    if target is None:
        query = request.query_string.decode("latin-1")
        target = quote(request.path) + (f"?{query}" if query else "")
    url = _url(origin or request.host_url.rstrip("/"), target)
    try:
        came = receiver.receive(
            request.method, url, dict(request.headers), request.get_data(cache=False)
        )
    except NotGenuine:
        return b"", 401, {}
    if isinstance(came, ChallengeAnswer):
        return came.body, 200, JSON
    returned = handle(came)
    if (status := _status_of(returned)) is not None:
        return b"", status, {}
    if client is None:
        raise ConfigurationError(_NEEDS_CLIENT)
    return b"", play(client, _settle(client.core, came, returned)), {}


class AsgiReceiver:
    """An ASGI application: mount it where the callback's URL leads.

    `handle` may be a coroutine; one that is none holds the event loop while it works.
    Its return value, `origin` and `client` are as for `flask_answer`.
    """

    def __init__(
        self,
        receiver: Receiver,
        handle: Handle | AsyncHandle,
        *,
        origin: str | None = None,
        client: AsyncClient | None = None,
    ) -> None:
        self._receiver = receiver
        self._handle = handle
        self._origin = origin
        self._client = client

    async def __call__(
        self,
        scope: Mapping[str, Any],
        receive: Callable[[], Awaitable[Message]],
        send: Callable[[Message], Awaitable[None]],
    ) -> None:
        """One request."""
        if scope["type"] != "http":
            return
        headers: dict[str, str] = {}
        for raw, value in scope["headers"]:  # one that is repeated is a list (RFC 9110 section 5.3)
            name, text = raw.decode("latin-1").lower(), value.decode("latin-1")
            headers[name] = f"{headers[name]}, {text}" if name in headers else text
        body = await _read(receive)
        status, content = (413, b"") if body is None else await self._answer(scope, headers, body)
        fields = [(b"content-type", b"application/json")] if content else []
        fields.append((b"content-length", str(len(content)).encode()))
        await send({"type": "http.response.start", "status": status, "headers": fields})
        await send({"type": "http.response.body", "body": content})

    async def _answer(
        self, scope: Mapping[str, Any], headers: Mapping[str, str], body: bytes
    ) -> tuple[int, bytes]:
        raw = scope.get("raw_path")
        path = quote(scope["path"]) if raw is None else raw.decode("latin-1").partition("?")[0]
        query = scope.get("query_string", b"").decode("latin-1")
        origin = self._origin or f"{scope.get('scheme', 'https')}://{headers.get('host', '')}"
        url = _url(origin, f"{path}?{query}" if query else path)
        try:
            came = self._receiver.receive(scope["method"], url, headers, body)
        except NotGenuine:
            return 401, b""
        if isinstance(came, ChallengeAnswer):
            return 200, came.body
        said = self._handle(came)
        returned = await said if inspect.isawaitable(said) else said
        if (status := _status_of(returned)) is not None:
            return status, b""
        if self._client is None:
            raise ConfigurationError(_NEEDS_CLIENT)
        return await play_async(self._client, _settle(self._client.core, came, returned)), b""


def _status_of(returned: object) -> int | None:
    """Return the HTTP status that a handler's return value means, or None if it is a result."""
    if returned is None:
        return 204
    return returned if isinstance(returned, int) and 200 <= returned <= 599 else None


def _settle(core: Core, delivery: Delivery, returned: object) -> Script[int]:
    if delivery.body.get("claim_generation") is None:
        raise ConfigurationError(
            "the webhook handler returned a result, but a notification has no event to store it"
            " with; return None, or register the callback with mode deliver"
        )
    claimed = ClaimedDelivery(decode(ClaimedEvent, delivery.body))
    if (verb := verb_of_result(claimed, returned)) is not None:
        yield from settle_once(core, claimed, verb)
    return 202


async def _read(receive: Callable[[], Awaitable[Message]]) -> bytes | None:
    """The whole body; None: it is longer than any delivery."""
    parts, size, more = [], 0, True
    while more:
        message = await receive()
        part = message.get("body", b"")
        size += len(part)
        if size > MOST_BYTES:
            return None
        parts.append(part)
        more = message.get("more_body", False)
    return b"".join(parts)


def _url(origin: str, target: str) -> str:
    """The URL as it was called; a target in absolute form has an authority of its own."""
    if target.startswith(("http://", "https://")):
        parts = urlsplit(target)
        target = (parts.path or "/") + (f"?{parts.query}" if parts.query else "")
    return origin.rstrip("/") + target
