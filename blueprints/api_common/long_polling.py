"""Keep a request waiting until it has something to return (long polling)."""

from __future__ import annotations

import time
from collections.abc import Callable, Hashable, Sequence
from contextlib import AbstractContextManager, nullcontext, suppress
from typing import Any

from blueprints.api_common.auth import Access
from blueprints.api_common.call import LATENCY_START_KEY, ApiRequest, ApiResponse
from restante.errors import InsufficientScope, NotFound, TooManyWaiting, Unauthenticated
from restante.notifications.hub import ForwardingSubscription
from restante.notifications.notify import OUTCOME
from restante.permissions.scopes import ScopeAction
from restante_server.extensions import app_state
from restante_server.fairness.scheduler import release_permit


def long_poll(
    call: ApiRequest, attempt: Callable[[], ApiResponse[Any]], seconds: float, *, access: Access
) -> ApiResponse[Any]:
    """Run `attempt` until its response is not empty, the time is up or the server drains.

    Between attempts the request waits for a notification, without a database connection or a
    transaction. Each attempt confirms the caller again, which happens at least once per heartbeat.
    The wait ends without another attempt if the client has disconnected.

    Raises:
        Unauthenticated: The credential or a grant was withdrawn during the wait. A lost grant is
            not reported as InsufficientScope, because the token was sufficient at the start.
        TooManyWaiting: The request would have to wait, and too many of the tenant's requests do.
    """
    _exclude_from_latency(call)
    state = app_state()
    hub, heartbeat_seconds = state.hub, state.settings.heartbeat_seconds
    deadline = time.monotonic() + seconds

    def must_wait(response: ApiResponse[Any]) -> bool:
        return response.empty and time.monotonic() < deadline and not hub.draining

    # Subscribe before the first attempt, so that no commit in between is missed.
    with hub.subscribe(call.principal.id, _covered_project_ids(call, access)) as subscription:
        response = attempt()
        if not must_wait(response):
            return response
        attempted_at = time.monotonic()
        # The first attempt has committed its settlements, and an error would hide their results.
        has_settled = call.settled is not None and bool(call.settled.results)
        with (
            suppress(TooManyWaiting) if has_settled else nullcontext(),
            count_as_waiting(call),
            hub.polls.join(_build_poll_key(call)) as equal_polls,
        ):
            while must_wait(response):
                project_ids = frozenset(_covered_project_ids(call, access))
                notified = False
                if project_ids == subscription.project_ids:
                    release_permit()
                    pause = min(response.recheck_seconds or heartbeat_seconds, heartbeat_seconds)
                    until = min(deadline, attempted_at + pause)
                    notified = subscription.wait(until - time.monotonic())
                else:  # Notifications for a project that the caller has just regained were missed.
                    subscription.project_ids = project_ids
                if hub.draining or call.is_client_gone():
                    break
                call.caller.confirmed = False
                try:
                    result = (
                        equal_polls.attempt(attempt, subscription.notified_at)
                        if notified
                        else attempt()
                    )
                except InsufficientScope:
                    raise Unauthenticated("withdrawn", presented=True) from None
                if result is not None:
                    response, attempted_at = result, time.monotonic()
        return response


def _build_poll_key(call: ApiRequest) -> Hashable:
    """Return a key that is equal for long polls that would find the same events."""
    projects = getattr(call.body, "projects", None) or ()
    http_request = call.http_request
    return (
        call.principal.id,
        call.claims.scopes,
        http_request.endpoint,
        http_request.query_string,
        *projects,
    )


def wait_for_outcome(
    call: ApiRequest,
    attempt: Callable[[], ApiResponse[Any]],
    seconds: float,
    subject_id: bytes,
    *,
    inbox_project_ids: Sequence[bytes] = (),
) -> ApiResponse[Any]:
    """Run `attempt` like `long_poll`, but wait for the end of one event or assignment.

    When the time is up or the server drains, the last attempt runs with `call.may_wait` false, and
    returns the current state. With `inbox_project_ids`, a notification for these projects of the
    caller's own inbox causes an attempt too.

    Raises:
        Unauthenticated: The credential or a grant that the request needs was withdrawn.
        TooManyWaiting: The request would have to wait, and too many of the tenant's requests do.
    """
    _exclude_from_latency(call)
    state = app_state()
    hub, heartbeat_seconds = state.hub, state.settings.heartbeat_seconds
    deadline = time.monotonic() + seconds
    # Subscribe before the first attempt, so that no commit in between is missed.
    with (
        hub.subscribe(subject_id, [OUTCOME]) as subscription,
        ForwardingSubscription(hub, call.principal.id, inbox_project_ids, subscription)
        if inbox_project_ids
        else nullcontext(),
    ):
        call.may_wait = not hub.draining
        response = attempt()
        scopes = call.principal.scopes
        if not response.empty:
            return response
        with count_as_waiting(call):
            while response.empty:
                pause = min(deadline - time.monotonic(), heartbeat_seconds)
                if response.recheck_seconds is not None:
                    pause = min(pause, response.recheck_seconds)
                release_permit()
                subscription.wait(pause)
                call.may_wait = time.monotonic() < deadline and not hub.draining
                call.caller.confirmed = False
                try:
                    response = attempt()
                except (InsufficientScope, NotFound):
                    if scopes <= call.principal.scopes:
                        raise
                    raise Unauthenticated("withdrawn", presented=True) from None
        return response


def count_as_waiting(call: ApiRequest) -> AbstractContextManager[None]:
    """Count the request against its tenant's waiting requests, or raise TooManyWaiting."""
    state = app_state()
    return state.waiting_requests.hold(call.principal.tenant_id, stream_limit=state.streams.limit)


def _covered_project_ids(call: ApiRequest, access: Access) -> list[bytes]:
    actions = [scope for scope in access.scopes if isinstance(scope, ScopeAction)]
    return [project.id for action in actions for project in call.principal.allowed_projects(action)]


def _exclude_from_latency(call: ApiRequest) -> None:
    """Leave the request out of the latency metric, because its length says nothing about speed."""
    call.http_request.environ.pop(LATENCY_START_KEY, None)
