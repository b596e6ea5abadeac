"""Declare an API endpoint: its route, access rule, models and examples.

The OpenAPI document is generated from these declarations. Each request is authenticated, checked
for a signature, authorized, rate limited and parsed. Its handler then runs in one transaction,
which also confirms that the caller's permissions are still as this process remembered them.
Whatever can be computed when the route is registered is computed then, not per request.

This module also implements long polling and the Idempotency-Key header.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Hashable, Mapping, Sequence
from contextlib import nullcontext
from dataclasses import dataclass, field
from datetime import datetime
from functools import partial
from time import perf_counter
from typing import Any, TypeVar

from flask import Blueprint, Response, request
from pydantic import BaseModel, ValidationError

from blueprints.api.admission import share_cost
from blueprints.api.agent_path import resolve_own_agent
from blueprints.api.auth import (
    SAFE_METHODS,
    Access,
    check_signature,
    check_unsigned,
    confirm_now,
    identify,
    is_signed,
    requires,
)
from blueprints.api.body_limits import BodyLimit
from blueprints.api.call import NO_STORE, Affects, ApiRequest, ApiResponse
from blueprints.api.cloud_events import BodyParser, negotiate_cloud_events
from blueprints.api.fields import QueryModel
from blueprints.api.named_project import peek_project
from blueprints.api.parsing import (
    check_unused_body,
    has_no_body,
    idempotency_key,
    media_type,
    read_body,
    read_bytes,
    read_content,
    read_query,
)
from blueprints.api.quotas import count_refusal, count_request, hold_request, is_exempt
from restante.auth.authenticator import Caller, CallerChanged
from restante.coordination.memory import MAX_VALUE_BYTES
from restante.errors import (
    InsufficientScope,
    NotFound,
    OutcomeUnknown,
    Overloaded,
    QuotaExceeded,
    RestanteError,
    Unauthenticated,
    ValidationFailed,
)
from restante.inbox.json_text import iter_members
from restante.inbox.publishing.idempotency import (
    RequestKey,
    replay_or_reserve,
    request_hash,
    store_result,
)
from restante.inbox.publishing.publication import hash_key
from restante.notifications.console_feed import Topic
from restante.notifications.hub import Relay
from restante.notifications.notify import OUTCOME
from restante.permissions.principal import ActionNotAllowed
from restante.permissions.scopes import ScopeAction
from restante.storage.group_commit import Operation, Postponed
from restante.storage.transaction import MAX_ATTEMPTS, Session
from restante_server.extensions import app_state, run_in_db_session
from restante_server.fairness.scheduler import end_turn

Handler = Callable[[Session, ApiRequest], ApiResponse]
SessionlessHandler = Callable[[ApiRequest], ApiResponse]
Item = TypeVar("Item")
Result = TypeVar("Result")
_BYTES_PER_EVENT = 4096
"""The size of request body that takes about as long to store as one more event."""
_ENDPOINT_ATTRIBUTE = "restante_endpoint"
_RUNNER_ATTRIBUTE = "restante_runner"
LATENCY_START_KEY = "restante.began"
"""The WSGI environ key for the `perf_counter()` start time of a request whose latency is measured."""

REPLAY_HEADERS = {**NO_STORE, "Idempotency-Replayed": "true"}


class DbSessionBlueprint(Blueprint):
    """A blueprint whose endpoints use Flask-SQLAlchemy's `db.session`, not a `FastSession`."""


class NoQuery(QueryModel):
    """No parameters."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Endpoint:
    """The declaration of an API endpoint, used both to serve it and to document it.

    `examples` and `response_examples` map a name to an example request or response body.
    """

    method: str
    access: Access
    tag: str
    summary: str
    description: str
    response: type[BaseModel]
    response_examples: dict[str, Any]
    status: int = 200
    # Further success statuses with the same response model: {status: (description, *example names)}.
    other_statuses: dict[int, tuple[str, ...]] = field(default_factory=dict)
    body: type[BaseModel] | None = None
    body_limit: BodyLimit = BodyLimit.SMALL
    examples: dict[str, Any] = field(default_factory=dict)
    # Parsers for request bodies that are not application/json, by media type.
    body_parsers: Mapping[str, BodyParser] = field(default_factory=dict)
    # Return CloudEvents if the Accept header prefers them.
    cloud_events: bool = False
    # Treat a missing body as {}.
    body_optional: bool = False
    query: type[BaseModel] = NoQuery
    problems: tuple[type[RestanteError], ...] = ()
    # Returns how long the request may long-poll for a response that is not empty.
    wait_seconds: Callable[[ApiRequest], int] | None = None
    # Returns the id of the event or assignment that a long poll waits for, instead of the inbox.
    awaited_id: Callable[[ApiRequest], bytes] | None = None
    # Returns whether a request that does other things too has settlements, which no quota refuses.
    settles: Callable[[ApiRequest], bool] | None = None
    # The handler reads the Idempotency-Key header.
    idempotent: bool = False
    # The handler reads the traceparent header.
    traced: bool = False
    # The handler sends an ETag, and returns 304 if If-None-Match matches it.
    supports_etag: bool = False
    # The handler makes a write conditional on If-Match or If-None-Match, and sends an ETag.
    conditional: bool = False
    # Accept unsigned requests even if the tenant requires signatures.
    signature_optional: bool = False

    def route(
        self, blueprint: Blueprint, rule: str, *, changes: Sequence[Topic] = Affects.TENANT
    ) -> Callable[[Handler], Handler]:
        """Register the decorated handler under the blueprint's prefix and `rule`.

        `changes` names the live-update topics that the request changes. It is ignored for GET.
        """
        run = _run_on_db_session if isinstance(blueprint, DbSessionBlueprint) else _run_on_database

        def decorator(handler: Handler) -> Handler:
            self._register(blueprint, rule, handler.__name__, partial(run, handler), changes)
            return handler

        return decorator

    def route_grouped(
        self, blueprint: Blueprint, rule: str, *, changes: Sequence[Topic] = Affects.TENANT
    ) -> Callable[[SessionlessHandler], SessionlessHandler]:
        """Register a handler like `route`, for a handler that calls a `grouped` operation.

        The handler gets no session, and may use the database only through that operation.
        """

        def decorator(handler: SessionlessHandler) -> SessionlessHandler:
            self._register(blueprint, rule, handler.__name__, handler, changes)
            return handler

        return decorator

    def route_without_transaction(
        self, blueprint: Blueprint, rule: str, *, changes: Sequence[Topic] = Affects.TENANT
    ) -> Callable[[SessionlessHandler], SessionlessHandler]:
        """Register a handler like `route`, for a handler that makes an outbound HTTP request.

        No transaction may stay open during that request, so the handler gets no session. Its
        operation opens one transaction before the outbound request and another after it.
        """

        def decorator(handler: SessionlessHandler) -> SessionlessHandler:
            def attempt(req: ApiRequest) -> ApiResponse:
                state = app_state()
                state.database.run(lambda s: state.authenticator.confirm(s, [req.caller]))
                return handler(req)

            self._register(blueprint, rule, handler.__name__, attempt, changes)
            return handler

        return decorator

    def _register(
        self,
        blueprint: Blueprint,
        rule: str,
        name: str,
        handler: SessionlessHandler,
        changes: Sequence[Topic],
    ) -> None:
        topics = () if self.method in SAFE_METHODS else changes
        view = requires(self.access)(
            _build_view(self, handler, topics, is_quota_exempt=is_exempt(self.method, rule))
        )
        setattr(view, _ENDPOINT_ATTRIBUTE, self)
        setattr(view, _RUNNER_ATTRIBUTE, partial(_run_internal, self, handler, topics))
        blueprint.add_url_rule(rule, name, view, methods=[self.method])


def get_endpoint(view: Callable[..., Any]) -> Endpoint | None:
    """Return the endpoint that a Flask view serves, or None for an ordinary view."""
    endpoint: Endpoint | None = getattr(view, _ENDPOINT_ATTRIBUTE, None)
    return endpoint


def _build_view(
    endpoint: Endpoint,
    handler: SessionlessHandler,
    topics: Sequence[Topic],
    *,
    is_quota_exempt: bool,
) -> Callable[..., Response]:
    query = endpoint.query
    defaults = _parse_empty_query(query)

    def view(**path: str) -> Response:
        http_request = request._get_current_object()  # type: ignore[attr-defined] # noqa: SLF001 - Unwrap the proxy once, for speed.
        http_request.environ[LATENCY_START_KEY] = perf_counter()
        state = app_state()
        req = ApiRequest(http_request, identify(http_request), path)
        if is_signed(http_request.environ):
            limit = endpoint.body_limit.size(state.settings)
            check_signature(http_request, req.caller, lambda: read_content(http_request, limit))
        _authorize(endpoint, req)
        state.rate_limiter.acquire(req.principal.id)
        if not is_quota_exempt and endpoint.settles is None:
            _count_request(endpoint, req)
        try:
            if defaults is None or http_request.environ.get("QUERY_STRING"):
                req.query = read_query(http_request, query)
            else:
                req.query = defaults
            _load_body(endpoint, req)
        except RestanteError:
            if confirm_now(req.caller):
                _authorize(endpoint, req)
            raise
        if endpoint.settles is not None:  # Only the body tells whether the quota applies.
            _count_request(endpoint, req)
        response = _run_or_wait(endpoint, req, handler)
        if topics:
            state.console_changes.record(req.principal.tenant_id, topics)
        if endpoint.cloud_events:
            response = negotiate_cloud_events(response, http_request)
        return response.to_flask()

    return view


def _run_or_wait(endpoint: Endpoint, req: ApiRequest, handler: SessionlessHandler) -> ApiResponse:
    """Run the handler once, or as a long poll if the request asks for one."""
    attempt, http_request = partial(_run_confirmed, endpoint, req, handler), req.http_request
    can_wait = http_request.method != "HEAD"
    seconds = endpoint.wait_seconds(req) if endpoint.wait_seconds and can_wait else 0
    if not seconds:
        return attempt()
    # The length of a long poll says nothing about latency.
    del http_request.environ[LATENCY_START_KEY]
    if endpoint.awaited_id is not None:
        return wait_for_outcome(req, attempt, seconds, endpoint.awaited_id(req))
    try:
        return long_poll(req, attempt, seconds, access=endpoint.access)
    except QuotaExceeded as error:
        _keep_only_settlements(endpoint, req, error)
        return attempt()


def _count_request(endpoint: Endpoint, req: ApiRequest) -> None:
    """Count the request against its tenant's rate, which may reload the caller."""
    authorized = req.principal
    try:
        count_request(req.caller)
    except QuotaExceeded as error:
        _keep_only_settlements(endpoint, req, error)
    if req.principal is not authorized:
        _authorize(endpoint, req)


def _keep_only_settlements(endpoint: Endpoint, req: ApiRequest, error: QuotaExceeded) -> None:
    """Mark a refused request as `settle_only`, or raise the error if it has no settlements."""
    if endpoint.settles is None or not endpoint.settles(req):
        raise error
    count_refusal(error)
    req.settle_only = True


def run_view(view: Callable[..., Any], req: ApiRequest) -> ApiResponse:
    """Run the endpoint of a Flask view for a caller that another request has authenticated.

    The request is authorized, validated and confirmed as over HTTP. The other request has already
    been checked for a signature and counted for the rate limit. This does not long-poll.
    """
    response: ApiResponse = getattr(view, _RUNNER_ATTRIBUTE)(req)
    return response


def _run_internal(
    endpoint: Endpoint, handler: SessionlessHandler, topics: Sequence[Topic], req: ApiRequest
) -> ApiResponse:
    _authorize(endpoint, req)
    req.query = read_query(req.http_request, endpoint.query)
    _load_body(endpoint, req)
    response = _run_confirmed(endpoint, req, handler)
    if topics:
        app_state().console_changes.record(req.principal.tenant_id, topics)
    return response


def _authorize(endpoint: Endpoint, req: ApiRequest) -> None:
    """Apply the access rule. A 403 names the scope for the request's project, if it has one."""
    try:
        if not endpoint.signature_optional:
            check_unsigned(req.http_request, req.principal)
        resolve_own_agent(req.principal, req.path)
        endpoint.access.authorize(req.principal, req.path)
    except RestanteError as error:
        if confirm_now(req.caller):
            _authorize(endpoint, req)
        elif isinstance(error, ActionNotAllowed) and (slug := peek_project(req)):
            raise InsufficientScope(f"agent:{slug}:{error.action}") from None
        else:
            raise


def _run_confirmed(endpoint: Endpoint, req: ApiRequest, handler: SessionlessHandler) -> ApiResponse:
    """Run the handler. If the caller was not as assumed, authorize it and run the handler again."""
    state, caller = app_state(), req.caller
    for _ in range(MAX_ATTEMPTS):
        try:
            return handler(req)
        except CallerChanged:
            state.authenticator.reload(caller)
        except (Overloaded, OutcomeUnknown):
            raise
        except RestanteError:
            if not confirm_now(caller):
                raise
        finally:
            if caller.confirmed and endpoint.access.own_agent_only:
                state.presence.record(req.principal.id)
        _authorize(endpoint, req)
    raise Overloaded


def _load_body(endpoint: Endpoint, req: ApiRequest) -> None:
    """Read and validate the body, and store it in `req.raw_body` and `req.body`."""
    http_request, body, parsers = req.http_request, endpoint.body, endpoint.body_parsers
    if body is None:
        if not has_no_body(http_request):
            check_unused_body(http_request, endpoint.body_limit.size(app_state().settings))
        return
    if endpoint.body_optional and has_no_body(http_request):
        req.body = body()
        return
    settings = app_state().settings
    parser = parsers.get(media_type(http_request)) if parsers else None
    if parser is not None:  # These media types carry one event, even on a batch route.
        req.raw_body = read_bytes(http_request, BodyLimit.PAYLOAD.size(settings), parsers)
        req.body = parser.parse(req.raw_body)
        return
    req.raw_body = read_bytes(http_request, endpoint.body_limit.size(settings))
    max_raw_bytes = None
    if endpoint.body_limit is BodyLimit.BATCH:
        max_raw_bytes = max(settings.payload_limit_bytes, MAX_VALUE_BYTES)
    req.body = read_body(req.raw_body, body, largest_raw=max_raw_bytes)


def _run_on_database(handler: Handler, req: ApiRequest) -> ApiResponse:
    return app_state().database.run(partial(_confirm_and_run, handler, req))


def _run_on_db_session(handler: Handler, req: ApiRequest) -> ApiResponse:
    return run_in_db_session(partial(_confirm_and_run, handler, req))


def _confirm_and_run(handler: Handler, req: ApiRequest, session: Session) -> ApiResponse:
    app_state().authenticator.confirm(session, [req.caller])
    return handler(session, req)


def grouped(operation: Operation[Item, Result]) -> Callable[[ApiRequest, Item, int], Result]:
    """Turn an operation on a list into a function that runs one item in a group commit.

    The function takes the request, its item and the item's size in events. The transaction
    confirms all callers of the group. It may run in any of their request contexts.
    """

    def confirm_and_run(
        session: Session, group: Sequence[tuple[Caller, Item]]
    ) -> Sequence[Result | RestanteError | Postponed]:
        share_cost(len(group))
        app_state().authenticator.confirm(session, [caller for caller, _ in group])
        return operation(session, [item for _, item in group])

    def run(req: ApiRequest, item: Item, size: int) -> Result:
        size += len(req.raw_body) // _BYTES_PER_EVENT
        return app_state().group_committer.run(confirm_and_run, (req.caller, item), size)

    return run


def _parse_empty_query(query: type[BaseModel]) -> BaseModel | None:
    """Return the parsed form of an empty query string, or None if an empty one is invalid."""
    try:
        return query()
    except (ValidationError, ValidationFailed):
        return None


def long_poll(
    req: ApiRequest, attempt: Callable[[], ApiResponse], seconds: float, *, access: Access
) -> ApiResponse:
    """Run `attempt` until its response is not empty, the time is up or the server drains.

    Between attempts the request waits for a notification, without a database connection or a
    transaction. Each attempt confirms the caller again, which happens at least once per heartbeat.
    The wait ends without another attempt if the client has disconnected.

    Raises:
        Unauthenticated: The credential or a grant was withdrawn during the wait. A lost grant is
            not reported as InsufficientScope, because the token was sufficient at the start.
        QuotaExceeded: The request would have to wait, and too many of the tenant's requests do.
    """
    state = app_state()
    hub, heartbeat_seconds = state.hub, state.settings.heartbeat_seconds
    deadline = time.monotonic() + seconds

    def must_wait(response: ApiResponse) -> bool:
        return response.empty and time.monotonic() < deadline and not hub.draining

    # Subscribe before the first attempt, so that no commit in between is missed.
    with hub.subscribe(req.principal.id, _covered_project_ids(req, access)) as subscription:
        response = attempt()
        if not must_wait(response):
            return response
        attempted_at = time.monotonic()
        with hold_request(req) as slot, hub.polls.join(_build_poll_key(req)) as equal_polls:
            slot.on_evict = subscription.request_recheck
            while must_wait(response):
                project_ids = frozenset(_covered_project_ids(req, access))
                notified = False
                if project_ids == subscription.project_ids:
                    end_turn()
                    pause = min(response.recheck_seconds or heartbeat_seconds, heartbeat_seconds)
                    until = min(deadline, attempted_at + pause)
                    notified = subscription.wait(until - time.monotonic())
                else:  # Notifications for a project that the caller has just regained were missed.
                    subscription.project_ids = project_ids
                if hub.draining or slot.is_released or req.is_client_gone():
                    break
                req.caller.confirmed = False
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


def _build_poll_key(req: ApiRequest) -> Hashable:
    """Return a key that is equal for long polls that would find the same events."""
    projects = getattr(getattr(req, "body", None), "projects", None) or ()
    http_request = req.http_request
    return (
        req.principal.id,
        req.claims.scopes,
        http_request.endpoint,
        http_request.query_string,
        *projects,
    )


def wait_for_outcome(
    req: ApiRequest,
    attempt: Callable[[], ApiResponse],
    seconds: float,
    subject_id: bytes,
    *,
    inbox_project_ids: Sequence[bytes] = (),
) -> ApiResponse:
    """Run `attempt` like `long_poll`, but wait for the end of one event or assignment.

    When the time is up or the server drains, the last attempt runs with `req.may_wait` false, and
    returns the current state. With `inbox_project_ids`, a notification for these projects of the
    caller's own inbox causes an attempt too.

    Raises:
        Unauthenticated: The credential or a grant that the request needs was withdrawn.
        QuotaExceeded: The request would have to wait, and too many of the tenant's requests do.
    """
    state = app_state()
    hub, heartbeat_seconds = state.hub, state.settings.heartbeat_seconds
    deadline = time.monotonic() + seconds
    # Subscribe before the first attempt, so that no commit in between is missed.
    with (
        hub.subscribe(subject_id, [OUTCOME]) as subscription,
        Relay(hub, req.principal.id, inbox_project_ids, subscription)
        if inbox_project_ids
        else nullcontext(),
    ):
        req.may_wait = not hub.draining
        response = attempt()
        scopes = req.principal.scopes
        if not response.empty:
            return response
        with hold_request(req) as slot:
            slot.on_evict = subscription.request_recheck
            while response.empty:
                pause = min(deadline - time.monotonic(), heartbeat_seconds)
                if response.recheck_seconds is not None:
                    pause = min(pause, response.recheck_seconds)
                end_turn()
                subscription.wait(pause)
                req.may_wait = time.monotonic() < deadline and not (
                    hub.draining or slot.is_released
                )
                req.caller.confirmed = False
                try:
                    response = attempt()
                except (InsufficientScope, NotFound):
                    if scopes <= req.principal.scopes:
                        raise
                    raise Unauthenticated("withdrawn", presented=True) from None
        return response


def _covered_project_ids(req: ApiRequest, access: Access) -> list[bytes]:
    actions = [scope for scope in access.scopes if isinstance(scope, ScopeAction)]
    return [project.id for action in actions for project in req.principal.allowed_projects(action)]


def reject_idempotency_key(req: ApiRequest) -> None:
    """Raise ValidationFailed if the request has an Idempotency-Key.

    Use this where the response contains a secret, which must not be stored for replay.
    """
    if idempotency_key(req.http_request) is not None:
        raise ValidationFailed.at(
            "Idempotency-Key",
            "is not supported by this endpoint, because the response contains a secret that the "
            "server does not store. Remove the header.",
        )


def hash_request(req: ApiRequest, ignored_field: str | None = None) -> bytes:
    """Return the hash that tells a retry from another request. `me` counts as the caller's id."""
    path, body = req.http_request.path, req.raw_body
    if ignored_field is not None:
        fields = (field for field in iter_members(body) if field.name != ignored_field)
        body = b",".join(field.name.encode() + b":" + field.text for field in fields)
    if (agent_id := req.path.get("agent_id")) is not None:
        as_sent = (req.http_request.view_args or {}).get("agent_id", agent_id)
        path = path.replace(f"/agents/{as_sent}/", f"/agents/{agent_id}/", 1)
    return request_hash(req.http_request.method, path, body)


def get_request_key(req: ApiRequest) -> RequestKey | None:
    """Return the request's Idempotency-Key with a hash of the request, or None if it has none."""
    key = idempotency_key(req.http_request)
    return None if key is None else RequestKey(req.principal.id, hash_key(key), hash_request(req))


def idempotent(
    session: Session,
    req: ApiRequest,
    create: Callable[[], Any],
    *,
    render: Callable[[Any], Any],
    last_available_at: Callable[[], datetime | None] = lambda: None,
    status: int = 201,
    ignored_field: str | None = None,
) -> ApiResponse:
    """Run `create` at most once per Idempotency-Key, and replay its result for a retry.

    Args:
        session: The request's transaction, in which the key is stored.
        req: The request, which may have an Idempotency-Key header.
        create: Performs the write and returns a JSON-serializable result, which is stored.
        render: Builds the response body from a new or stored result.
        last_available_at: Returns when the last scheduled event becomes available, or None.
            The key is retained until well after that time.
        status: The status of both the first and a replayed response.
        ignored_field: A field of the body in which a retry may differ.
    """
    key = idempotency_key(req.http_request)
    if key is None:
        return ApiResponse(render(create()), status)
    result = replay_or_reserve(session, req.principal, key, hash_request(req, ignored_field))
    if result is not None:
        return ApiResponse(render(result), status, REPLAY_HEADERS)
    result = create()
    store_result(session, req.principal, key, result, latest_at=last_available_at())
    return ApiResponse(render(result), status)
