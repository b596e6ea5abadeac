"""Webhook receivers for Flask and ASGI applications. No web framework is imported."""

from __future__ import annotations

import inspect
import math
from collections.abc import Awaitable, Callable, Iterable, Mapping, MutableMapping
from typing import Any
from urllib.parse import quote, urlsplit

import anyio.to_thread

from restante_agent._internal.checks import (
    check_blocking_function,
    check_client,
    check_function,
    check_handler_ran,
)
from restante_agent._internal.handler_context import caused_by
from restante_agent._internal.logs import log
from restante_agent.client import AsyncApi, AsyncClient, BlockingAdapter, Client, run_blocking
from restante_agent.errors import ConfigurationError
from restante_agent.types import ClaimedEvent
from restante_agent.types.decoding import decode
from restante_agent.types.outcomes import AttemptFailed, Outage
from restante_agent.webhook import (
    MAX_BODY_BYTES,
    ChallengeResponse,
    Delivery,
    Receiver,
    VerificationError,
)
from restante_agent.worker import actions
from restante_agent.worker.delivery import WorkerDelivery
from restante_agent.worker.outage import FIRST_WAIT_SECONDS

__all__ = ["AsgiReceiver", "handle_flask_request"]


AsgiMessage = MutableMapping[str, Any]
_Response = tuple[bytes, int, dict[str, str]]
_USE_ASGI = "Use AsgiReceiver for an async handler."
_NEEDS_CLIENT = (
    "The webhook handler returned a result, Release, Reject or Turn, which an HTTP response cannot"
    " carry. Pass client= to settle the event through the API, or return None or an HTTP status."
)


def handle_flask_request(
    receiver: Receiver,
    request: Any,
    handle: Callable[[Delivery], object],
    *,
    origin: str | None = None,
    client: Client | None = None,
) -> tuple[bytes, int, dict[str, str]]:
    """Handle a webhook request, and return ``(body, status, headers)`` for a Flask view.

    Args:
        receiver: Verifies the request. The response is 401 if verification fails.
        request: Flask's `request`.
        handle: Called with each verified `Delivery`. It returns an HTTP status, or None for 204.
            Status 202 means that the application settles the event later. Any other value is a
            result, or an outcome such as `Release`: `client` sends it and the response is 202.
            A result that cannot be stored rejects the event. Write ``Ack(200)`` for an integer
            result from 200 to 599. If `handle` raises, the exception is logged and the attempt
            fails: `client` reports the exception, or else the response is 422.
            For an `Outage`, the response is 503, which slows the callback and uses no attempt.
        origin: The public scheme and host of the callback URL, if a proxy changes them.
        client: The client that settles events when `handle` returns a result.

    Raises:
        ConfigurationError: `handle` returned a result without `client`, or for a notification.
            Also raised if `handle` or `client` is of the wrong kind. The server's challenge then
            fails too, so a new callback gets no events.

    """
    check_blocking_function(handle, "handle", "delivery", remedy=_USE_ASGI)
    if client is not None:
        check_client(client, Client, "handle_flask_request")
    if request.content_length is None or request.content_length > MAX_BODY_BYTES:
        return b"", 413, {}
    target = request.environ.get("RAW_URI") or request.environ.get("REQUEST_URI")
    if target is None:
        query = request.query_string.decode("latin-1")
        target = quote(request.path) + (f"?{query}" if query else "")
    url = _build_url(origin or request.host_url, target)
    body = request.get_data(cache=False)
    try:
        received = receiver.receive(request.method, url, dict(request.headers), body)
    except VerificationError:
        return b"", 401, {}
    api = None if client is None else BlockingAdapter(client)
    return run_blocking(_call_handler(handle, received, api, is_async=False))


class AsgiReceiver:
    """An ASGI application that handles webhook requests. Mount it at the callback's URL.

    The arguments are those of `handle_flask_request`, except that `client` is an `AsyncClient` and `handle`
    may be a coroutine function. A synchronous `handle` blocks the event loop while it runs.
    """

    def __init__(
        self,
        receiver: Receiver,
        handle: Callable[[Delivery], object],
        *,
        origin: str | None = None,
        client: AsyncClient | None = None,
    ) -> None:
        check_function(handle, "handle", "delivery")
        if client is not None:
            check_client(client, AsyncClient, "AsgiReceiver")
        self._receiver, self._handle, self._origin, self._client = receiver, handle, origin, client

    async def __call__(
        self,
        scope: Mapping[str, Any],
        receive: Callable[[], Awaitable[AsgiMessage]],
        send: Callable[[AsgiMessage], Awaitable[None]],
    ) -> None:
        """Handle one request."""
        if scope["type"] != "http":
            return
        body = await _read_body(receive)
        response: _Response = (b"", 413, {}) if body is None else await self._respond(scope, body)
        content, status, fields = response
        headers = [(name.lower().encode(), value.encode()) for name, value in fields.items()]
        headers.append((b"content-length", str(len(content)).encode()))
        await send({"type": "http.response.start", "status": status, "headers": headers})
        await send({"type": "http.response.body", "body": content})

    async def _respond(self, scope: Mapping[str, Any], body: bytes) -> _Response:
        headers = _combine_headers(
            (name.decode("latin-1"), value.decode("latin-1")) for name, value in scope["headers"]
        )
        raw = scope.get("raw_path")
        path = quote(scope["path"]) if raw is None else raw.decode("latin-1").partition("?")[0]
        query = scope.get("query_string", b"").decode("latin-1")
        origin = self._origin or f"{scope.get('scheme', 'https')}://{headers.get('host', '')}"
        url = _build_url(origin, f"{path}?{query}" if query else path)
        try:
            # Verification blocks while it fetches the server's keys.
            received = await anyio.to_thread.run_sync(
                self._receiver.receive, scope["method"], url, headers, body
            )
        except VerificationError:
            return b"", 401, {}
        return await _call_handler(self._handle, received, self._client, is_async=True)


async def _call_handler(
    handle: Callable[[Delivery], object],
    received: Delivery | ChallengeResponse,
    client: AsyncApi | None,
    *,
    is_async: bool,
) -> _Response:
    """Return the response to a verified request. Raise an error that the server should retry."""
    if isinstance(received, ChallengeResponse):
        return received.body, 200, {"Content-Type": "application/json"}
    event_id = received.body.get("event_id")
    try:
        with caused_by(event_id), actions.log_caught_outcome(event_id):
            returned = handle(received)
            if is_async and inspect.isawaitable(returned):
                returned = await returned
        check_handler_ran(returned, "Await it in the handler." if is_async else _USE_ASGI)
        if isinstance(returned := actions.instantiate_outcome(returned), Outage | AttemptFailed):
            raise returned
    except BaseException as error:
        if actions.is_interruption(error) or isinstance(error, ConfigurationError):
            raise
        if outage := actions.find_outage(error):
            return _respond_to_outage(outage)
        if not (returned := actions.find_raised_outcome(error)):
            return await _fail_attempt(client, received, error)
    if returned is None or (isinstance(returned, int) and 200 <= returned <= 599):
        return b"", returned or 204, {}
    return b"", await _settle(client, received, returned), {}


def _respond_to_outage(outage: Outage) -> _Response:
    log.warning("The webhook handler reported an outage: %s", outage.reason)
    headers = {"Restante-Outcome": "outage"}
    if outage.seconds:
        headers["Retry-After"] = str(math.ceil(outage.seconds))
    return b"", 503, headers


async def _fail_attempt(
    client: AsyncApi | None, delivery: Delivery, error: BaseException
) -> _Response:
    """Use one of the event's attempts. A 500 would look like an outage to the server."""
    log.error("The webhook handler failed event_id=%s", delivery.id, exc_info=error)
    if client is None or "claim_generation" not in delivery.body:
        return b"", 422, {}
    claimed = WorkerDelivery(decode(ClaimedEvent, delivery.body))
    if (action := actions.action_for_error(claimed, error)) is not None:
        await actions.settle_once(client, claimed, action)
    return b"", 202, {}


def _combine_headers(pairs: Iterable[tuple[str, str]]) -> dict[str, str]:
    """Return headers by lower-case name, joining repeated ones (RFC 9110 section 5.3)."""
    headers: dict[str, str] = {}
    for raw_name, value in pairs:
        name = raw_name.lower()
        headers[name] = f"{headers[name]}, {value}" if name in headers else value
    return headers


async def _settle(client: AsyncApi | None, delivery: Delivery, returned: object) -> int:
    if client is None:
        raise ConfigurationError(_NEEDS_CLIENT)
    if delivery.body.get("claim_generation") is None:
        raise ConfigurationError(
            "The webhook handler returned a result for a notification, which has no event."
            " Return None, or register the callback with the mode deliver."
        )
    claimed = WorkerDelivery(decode(ClaimedEvent, delivery.body))
    if (action := actions.action_for_result(claimed, returned)) is not None:
        if isinstance(ending := actions.get_ending(action), Outage):
            delay = ending.seconds or FIRST_WAIT_SECONDS  # No worker pauses the deliveries.
            action = actions.replace_release(action, Outage(ending.reason, delay))
        await actions.settle_once(client, claimed, action)
    return 202


async def _read_body(receive: Callable[[], Awaitable[AsgiMessage]]) -> bytes | None:
    """Return the request body, or None if it is too large."""
    body = bytearray()
    while True:
        message = await receive()
        body += message.get("body", b"")
        if len(body) > MAX_BODY_BYTES:
            return None
        if not message.get("more_body", False):
            return bytes(body)


def _build_url(origin: str, target: str) -> str:
    """Join `origin` and a request target, ignoring the host of a target in absolute form."""
    if target.startswith(("http://", "https://")):
        parts = urlsplit(target)
        target = (parts.path or "/") + (f"?{parts.query}" if parts.query else "")
    return origin.rstrip("/") + target
