"""`Receiver`, which runs a handler for each event that the server posts to a callback."""

from __future__ import annotations

import inspect
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextvars import copy_context
from dataclasses import replace
from functools import partial
from typing import Any

from restante_agent._internal import checks
from restante_agent._internal.clock import elapsed_seconds
from restante_agent._internal.event_loops import get_call_soon
from restante_agent._internal.garbage import count_received
from restante_agent._internal.handler_context import HandlerContext
from restante_agent._internal.logs import log
from restante_agent._internal.tracebacks import hide_locals
from restante_agent.callbacks.adapters import (
    AsgiApplication,
    Request,
    replace_origin,
    respond_to_flask,
)
from restante_agent.callbacks.api_settler import ApiSettler
from restante_agent.callbacks.deadline import Deadline
from restante_agent.callbacks.keys import Jwks
from restante_agent.callbacks.responses import (
    OUTCOME_HEADER,
    Response,
    build_outcome_response,
    refuse_request,
    report_outage,
    report_timeout,
)
from restante_agent.callbacks.runtimes import AsyncRuntime, BlockingRuntime, Runtime
from restante_agent.callbacks.step_saver import CallbackStepSaver
from restante_agent.callbacks.verifier import (
    ChallengeResponse,
    Message,
    TimestampError,
    VerificationError,
    Verifier,
)
from restante_agent.client import AsyncClient, Client, run_blocking
from restante_agent.errors import ConfigurationError
from restante_agent.job import outcomes
from restante_agent.job.delivery import Delivery, RunningDelivery
from restante_agent.job.handler_run import HandlerRun, await_in_context, cancel_on_stop
from restante_agent.types import ClaimedEvent
from restante_agent.types.decoding import decode
from restante_agent.types.outcomes import AttemptFailed, Outage, Turn, Waiting

_EXITED = (
    "The handler exited with {code!r}. If it did not call sys.exit, the web server stopped it."
    " Raise the web server's timeout, such as gunicorn's --timeout."
)
_LATE = (
    "The handler did not start, because the request is past its deadline or dated in the future."
    " Either the receiver has too few threads for the callback's max_in_flight, or its clock is"
    " wrong."
)
_NOT_AN_EVENT = (
    "Receiver handles events, but this request is a notification. Register the callback with the"
    " mode deliver, or use Verifier."
)


class Receiver:
    """A callback's endpoint. It answers challenges, verifies deliveries and calls a handler.

    >>> receiver = Receiver(handle)
    >>> @app.post("/hook")  # Flask
    ... def hook():
    ...     return receiver.handle_flask(request)
    >>> app.add_route("/hook", receiver.asgi, methods=["POST"])  # FastAPI

    Args:
        handler: A handler for `Agent` or `AsyncAgent`. It can run for several events at once. Its
            delivery is stopped at the callback's timeout, which cancels an async handler. The
            timeout counts from the time at which the server signed the request.
        secrets: The callback's secrets, newest first. The default is RESTANTE_CALLBACK_SECRET.
            While there is none, each request gets 503 and the log says why.
        client: The client that saves steps, asks questions and sends a `Turn`. Nothing else needs
            credentials. The default is ``Client()``, which is created on first use.
        jwks: The server's key set or `make_key_fetcher`, to also verify the server's signature.
        origin: With `jwks`, the public scheme and host of the callback, if a proxy changes them.
        send_traces: Send the stack trace of a failed attempt, for the console.
        outage_errors: Exception classes that count as an `Outage`.

    Attributes:
        asgi: The receiver as an ASGI application. It runs a blocking handler in a thread.

    Raises:
        ConfigurationError: A secret is malformed, or an argument is of the wrong kind.

    """

    @hide_locals
    @checks.hide_private_parameters
    def __init__(
        self,
        handler: Callable[[Delivery], object],
        *,
        secrets: Sequence[str] | None = None,
        client: Client | AsyncClient | None = None,
        jwks: Jwks | Callable[[], Jwks] | None = None,
        origin: str | None = None,
        send_traces: bool = True,
        outage_errors: Sequence[type[Exception]] = (),
        _clock: Callable[[], float] = time.time,
    ) -> None:
        checks.check_function(handler, "handler", "delivery")
        self._handler, self._origin, self._send_traces = handler, origin, send_traces
        self._outage_errors = checks.check_outage_errors(outage_errors)
        self._verifier = Verifier(secrets=secrets, jwks=jwks, _clock=_clock)
        self._clock = _clock
        self._api = ApiSettler(client)
        self._agent_id = client.session.agent_id if client else None
        # FastAPI's `add_route` accepts an ASGI application, but its annotation does not.
        self.asgi: Callable[..., Any] = AsgiApplication(partial(self._respond, AsyncRuntime()))

    def handle_flask(self, request: Any) -> Response:
        """Handle Flask's `request`, and return the view's response."""
        return respond_to_flask(request, self.respond)

    def respond(
        self, method: str, url: str, headers: Mapping[str, str], body: bytes | str
    ) -> Response:
        """Handle a request of any blocking web server, and return ``(body, status, headers)``.

        Args:
            method: The HTTP method.
            url: The full URL, including the query.
            headers: The request headers. Names are case-insensitive.
            body: The raw request body.

        """
        return run_blocking(self._respond(BlockingRuntime(), Request(method, url, headers, body)))

    async def _respond(self, runtime: Runtime, request: Request) -> Response:
        received_at = elapsed_seconds()
        if self._origin:
            request = replace(request, url=replace_origin(request.url, self._origin))
        try:
            message = await runtime.call(self._verify, request)
        except TimestampError:
            return report_outage(_LATE)
        except VerificationError as error:
            return refuse_request(401, error)
        except ConfigurationError as error:
            log.warning("Refused a request to the callback: %s", error)
            return b"", 503, {OUTCOME_HEADER: "outage"}
        except Exception:  # A framework's debug page would show the error to the caller.
            log.exception("A request to the callback could not be verified")
            return b"", 503, {OUTCOME_HEADER: "outage"}
        if isinstance(message, ChallengeResponse):
            return message.body, 200, {"Content-Type": "application/json"}
        if "claim_generation" not in message.body:
            log.error(_NOT_AN_EVENT)
            return _NOT_AN_EVENT.encode(), 501, {"Content-Type": "text/plain"}
        deadline = Deadline(request.headers, received_at, self._clock())
        return await self._deliver(runtime, decode(ClaimedEvent, message.body), deadline)

    def _verify(self, request: Request) -> Message | ChallengeResponse:
        count_received(len(request.body))
        return self._verifier.verify(request.method, request.url, request.headers, request.body)

    async def _deliver(self, runtime: Runtime, event: ClaimedEvent, deadline: Deadline) -> Response:
        if deadline.has_passed:
            return report_outage(_LATE)
        delivery = RunningDelivery(event)
        delivery.step_store = CallbackStepSaver(self._api.get_client, runtime, deadline)
        context = HandlerContext(
            event.event_id, project=event.project, agent_id=self._agent_id, delivery=delivery
        )
        run = HandlerRun(
            delivery, context, is_async=runtime.is_async, outage_errors=self._outage_errors
        )
        try:
            action = await run.execute(partial(self._call_handler, runtime, deadline), awaits=True)
        except checks.HandlerDidNotRun as error:
            action = outcomes.make_outage(error, None)
        finally:
            deadline.cancel_timer()
        if action is None:
            return report_timeout(delivery, deadline.failure)
        if not self._send_traces:
            action = outcomes.remove_trace(action)
        if isinstance(action, Waiting | Turn):
            outage = await self._api.settle(runtime, delivery, action)
            return (b"", 202, {}) if outage is None else build_outcome_response(delivery, outage)
        return build_outcome_response(delivery, action)

    async def _call_handler(
        self, runtime: Runtime, deadline: Deadline, delivery: RunningDelivery
    ) -> object:
        try:
            if checks.is_async_function(self._handler):
                result = self._start_handler(delivery, deadline)
            else:
                result = await runtime.call(self._start_handler, delivery, deadline)
            if inspect.isawaitable(result):
                result = await runtime.wait(_await_until_timeout(result, delivery))
        except SystemExit as error:
            raise AttemptFailed("SystemExit", _EXITED.format(code=error.code)) from error
        checks.check_handler_ran(result, "Await it in the handler.")
        return result

    def _start_handler(self, delivery: RunningDelivery, deadline: Deadline) -> object:
        if deadline.has_passed:  # The request has waited too long for a thread.
            return Outage(_LATE)
        deadline.start_timer(delivery)
        return self._handler(delivery)


async def _await_until_timeout(result: Awaitable[object], delivery: RunningDelivery) -> object:
    """Await an async handler, and cancel it after its delivery is stopped."""
    with cancel_on_stop(delivery, get_call_soon()):
        return await await_in_context(result, copy_context(), delivery)
