"""Connect requests to the scheduler, which shares the server fairly between tenants.

A request is anonymous until its token has been verified. Those with a bad token form one class, and
the others one class per blueprint. In each class, client addresses take turns. A client secret or a
webhook source can only be verified with the database, so it counts for its tenant once it has been
accepted before.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

from flask import Flask, Request, Response, request

from restante.auth.authenticator import Caller
from restante.cooperation import cooperative
from restante.errors import Overloaded
from restante_server.extensions import app_state
from restante_server.fairness.lanes import LaneKind
from restante_server.fairness.scheduler import LARGE_BYTES, Scheduler, Ticket, current_ticket
from restante_server.fairness.semaphore import Owner

SETTLE_ENDPOINTS = frozenset(
    f"agents.{name}"
    for name in ("ack_event", "release_event", "reject_event", "renew_event", "settle_events")
)
"""The endpoints that have a lane of their own, because a lease may expire while they wait."""
REJECTION_REST_SECONDS = 0.02
"""The extra rest of a paced lane after it rejects an anonymous request, such as a wrong secret."""
_CHUNK_BYTES = 256 * 1024
_TENANT_KEY = "restante.admitted_tenant"
_RESPONSE_BYTES_KEY = "restante.response_bytes"


def install_admission(app: Flask, needs_token: Callable[[Callable[..., Any]], bool]) -> None:
    """Give every request a ticket. Call this before any other hook is registered.

    Args:
        app: The application.
        needs_token: Returns whether a view authenticates its caller with `admit_caller`.
    """

    @app.before_request
    def open_ticket() -> None:
        http_request = request._get_current_object()  # type: ignore[attr-defined] # noqa: SLF001 - Unwrap the proxy once, for speed.
        view = app.view_functions.get(http_request.endpoint)
        if view is None or not needs_token(view):
            _admit(http_request, app_state().known_clients.get(_hash_client(http_request)))

    app.after_request(_meter_response)
    app.teardown_request(_close_ticket)


def admit_caller(http_request: Request, identify: Callable[[], Caller]) -> Caller:
    """Identify the caller, then queue the request for its tenant, or as anonymous if that fails.

    Raises the errors of `identify`, and Overloaded if the request does not get its turn in time.
    """
    _close_ticket()
    token = Owner(b"tokens", http_request.environ.get("HTTP_AUTHORIZATION"))
    current_ticket.set(
        Ticket(app_state().scheduler, token, None, LaneKind.TOKEN, may_be_bulk=False)
    )
    try:
        caller = identify()
    except Exception as error:
        if not isinstance(error, Overloaded):
            _close_ticket()
            current_ticket.set(_make_anonymous_ticket(http_request))
        raise
    _close_ticket()
    _admit(http_request, Owner(caller.principal.tenant_id, caller.principal.id))
    return caller


def remember_client(tenant_id: bytes, client_id: bytes) -> None:
    """Count later requests with this request's path and Authorization header for the tenant."""
    app_state().known_clients.put(_hash_client(request), Owner(tenant_id, client_id))


def read_admitted(read: Callable[[], bytes], max_bytes: int) -> bytes:
    """Read a request's body when there is memory for it, then wait for the request's turn."""
    ticket = current_ticket.get()
    return read() if ticket is None else ticket.read_body(read, max_bytes)


def end_turn() -> None:
    """Give up the request's turn before a long wait. Its next transaction takes a new one."""
    if (ticket := current_ticket.get()) is not None:
        ticket.end_turn()


def record_write(size: int) -> None:
    """Record that the request has stored `size` bytes, which can be many times its body."""
    if (ticket := current_ticket.get()) is not None:
        ticket.record_write(size)


def share_cost(requests: int) -> None:
    """Record that the request does the work of a group of this many requests."""
    if (ticket := current_ticket.get()) is not None:
        ticket.group_size = requests


def _admit(http_request: Request, owner: Owner | None) -> None:
    if owner is None:
        blueprint = (http_request.blueprint or "").partition(".")[0]
        ticket = _make_anonymous_ticket(http_request, blueprint)
    else:
        scheduler, endpoint = app_state().scheduler, http_request.endpoint
        scheduler.mark_active(owner.tenant)
        http_request.environ[_TENANT_KEY] = owner.tenant
        kind = LaneKind.SETTLE if endpoint in SETTLE_ENDPOINTS else LaneKind.NORMAL
        ticket = Ticket(scheduler, owner, endpoint, kind)
    current_ticket.set(ticket)
    environ = http_request.environ
    if environ.get("CONTENT_LENGTH") in (None, "", "0") and "HTTP_TRANSFER_ENCODING" not in environ:
        ticket.take_turn()


def _make_anonymous_ticket(http_request: Request, name: str = "rejected") -> Ticket:
    scheduler, owner = app_state().scheduler, Owner(name.encode(), http_request.remote_addr)
    if name == "console":  # Operators need it most when the server is busy.
        return Ticket(scheduler, owner, None, LaneKind.NORMAL, may_be_bulk=False)
    return Ticket(scheduler, owner, None, LaneKind.ANONYMOUS)


def _hash_client(http_request: Request) -> bytes:
    environ = http_request.environ
    text = f"{environ.get('PATH_INFO')}\n{environ.get('HTTP_AUTHORIZATION')}"
    return hashlib.sha256(text.encode("utf-8", "surrogatepass")).digest()


def _meter_response(response: Response) -> Response:
    """Count a large response against the memory budget until the client has received it."""
    ticket = current_ticket.get()
    if ticket is None:  # The request was rejected before its token was looked at.
        ticket = _make_anonymous_ticket(request)
        current_ticket.set(ticket)
    if tenant_id := request.environ.get(_TENANT_KEY):  # A slow request must not end the protection.
        app_state().scheduler.mark_active(tenant_id)
    if response.status_code == 401:
        app_state().known_clients.discard(_hash_client(request))
    if not ticket.has_had_turn:  # A request that is rejected early must not be free to repeat.
        with suppress(Overloaded):
            ticket.take_turn()
    if ticket.kind is LaneKind.ANONYMOUS and 400 <= response.status_code < 500:
        ticket.end_turn(REJECTION_REST_SECONDS)
    parts = response.response
    if isinstance(parts, list) and len(parts) == 1 and len(parts[0]) > LARGE_BYTES:
        content = response.get_data()
        request.environ[_RESPONSE_BYTES_KEY] = len(content)
        response.response = _send_metered(app_state().scheduler, ticket.owner, content)
    return response


def _send_metered(scheduler: Scheduler, owner: Owner, content: bytes) -> Iterator[bytes]:
    scheduler.memory.force(owner, len(content))
    try:
        for start in cooperative(range(0, len(content), _CHUNK_BYTES)):
            yield content[start : start + _CHUNK_BYTES]
    finally:
        scheduler.memory.release(owner, len(content))


def _close_ticket(_error: BaseException | None = None) -> None:
    if (ticket := current_ticket.get()) is not None:
        current_ticket.set(None)
        ticket.close(request.environ.get(_RESPONSE_BYTES_KEY, 0))
