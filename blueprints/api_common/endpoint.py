"""Declare an API endpoint: its route, access rule and examples.

The OpenAPI document is generated from these declarations. Each request is authenticated, checked
for a signature, authorized, rate limited and parsed. Its handler then runs in one transaction,
which also confirms that the caller's permissions are still as this process remembered them.
Whatever can be computed when the route is registered is computed then, not per request.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import KW_ONLY, dataclass, field, replace
from functools import partial
from time import perf_counter
from typing import Annotated, Any, TypedDict, TypeVar, Unpack, get_args, get_origin, get_type_hints
from urllib.parse import urlencode

import orjson
from flask import Blueprint, Request, Response, current_app, request
from pydantic import BaseModel, ValidationError
from sqlalchemy.orm import Session

from blueprints.api_common import auth, parsing
from blueprints.api_common.body_limits import BodyLimit
from blueprints.api_common.call import JSON, LATENCY_START_KEY, ApiRequest, ApiResponse, request_id
from blueprints.api_common.fields import EmptyRequest, QueryModel
from blueprints.api_common.idempotency import REPLAY_HEADERS
from blueprints.api_common.long_polling import long_poll, wait_for_outcome
from blueprints.api_common.middleware import PUBLISHED_KEY, find_event_traceparent, record_published
from blueprints.api_common.responses import ResponseModel
from restante import errors
from restante.auth.authenticator import Caller, CallerChanged
from restante.context import MAX_STEP_BYTES
from restante.coordination.memory import MAX_VALUE_BYTES
from restante.models.accounts import PrincipalKind
from restante.permissions.principal import ActionNotAllowed
from restante.permissions.scopes import ScopeAction
from restante.storage.group_commit import Operation, Postponed
from restante.storage.transaction import MAX_ATTEMPTS
from restante_server.extensions import app_state

Function = TypeVar("Function", bound=Callable[..., Any])
Item = TypeVar("Item")
Result = TypeVar("Result")
BYTES_PER_EVENT = 4096
"""The size of request body that takes about as long to store as one more event."""
_ENDPOINT_ATTRIBUTE = "restante_endpoint"


class _Defaults(TypedDict, total=False):
    tag: str
    access: auth.Access
    problems: tuple[type[errors.RestanteError], ...]
    conditional: bool
    delivery: bool


class Router:
    """Declares related endpoints of a blueprint: `@router.get(rule, ...)`.

    Each method takes the URL rule and the keyword arguments of `Endpoint`. The router's keyword
    arguments are their defaults.
    """

    def __init__(self, blueprint: Blueprint, **defaults: Unpack[_Defaults]) -> None:
        self.get = partial(Endpoint, blueprint, "GET", **defaults)
        self.post = partial(Endpoint, blueprint, "POST", **defaults)
        self.put = partial(Endpoint, blueprint, "PUT", **defaults)
        self.patch = partial(Endpoint, blueprint, "PATCH", **defaults)
        self.delete = partial(Endpoint, blueprint, "DELETE", **defaults)


@dataclass(slots=True)
class Endpoint:
    """The declaration of an API endpoint, used both to serve it and to document it.

    `examples` and `response_examples` map a name to an example request or response body.

    A handler that makes an outbound HTTP request takes no `session`, because no transaction may stay
    open meanwhile. Its operation opens one transaction before that request and another after it.

    If the body or query has a `wait_seconds` field, the request long-polls for that long, until the
    handler's response is not `empty`.
    """

    blueprint: Blueprint
    method: str
    rule: str
    _: KW_ONLY
    access: auth.Access
    tag: str
    summary: str
    description: str
    response_examples: dict[str, Any]
    # The operation id, if it is not the handler's name.
    name: str | None = None
    status: int = 200
    # Further success statuses with the same response model: {status: (description, *example names)}.
    other_statuses: dict[int, tuple[str, ...]] = field(default_factory=dict)
    body_limit: BodyLimit = BodyLimit.SMALL
    examples: dict[str, Any] = field(default_factory=dict)
    # The handler takes no `body`, and a body with any field is an error.
    empty_body: bool = False
    # The errors to document, besides those of every endpoint, body and page token.
    problems: tuple[type[errors.RestanteError], ...] = ()
    # Returns the id of the event or assignment that a long poll waits for, instead of the inbox.
    awaited_id: Callable[[ApiRequest], bytes | None] | None = None
    # Called with the error of an authenticated request, also if it fails before the handler runs.
    on_error: Callable[[ApiRequest, errors.RestanteError], None] | None = None
    # The handler reads the Idempotency-Key header.
    idempotent: bool = False
    # The handler reads the traceparent header.
    traced: bool = False
    # The handler sends an ETag, and returns 304 if If-None-Match matches it.
    supports_etag: bool = False
    # The handler makes a write conditional on If-Match or If-None-Match, and sends an ETag.
    conditional: bool = False
    # The handler takes no session, and uses the database only through `grouped` or `run_as_caller`.
    grouped: bool = False
    # Agents call the handler often, so it gets a `DeliverySession` and not `db.session`.
    delivery: bool = False
    # A worker calls this as it starts or stops, so a success does not show that it can claim.
    housekeeping: bool = False

    handler: Handler = field(init=False)
    body: type[BaseModel] | None = field(init=False)

    def __call__(self, function: Function) -> Function:
        """Register the decorated function as the handler, under the blueprint's prefix and `rule`."""
        self.handler = Handler(function, self.status)
        self.body = self.handler.body or (EmptyRequest if self.empty_body else None)
        view = auth.requires(self.access)(_build_view(self))
        setattr(view, _ENDPOINT_ATTRIBUTE, self)
        name = self.name or function.__name__
        self.blueprint.add_url_rule(self.rule, name, view, methods=[self.method])
        return function


def find_endpoint(view: Callable[..., Any]) -> Endpoint | None:
    """Return the endpoint that a Flask view serves, or None for an ordinary view."""
    endpoint: Endpoint | None = getattr(view, _ENDPOINT_ATTRIBUTE, None)
    return endpoint


def _build_view(endpoint: Endpoint) -> Callable[..., Response]:
    query = endpoint.handler.query
    defaults = _parse_empty(query)
    can_wait = "wait_seconds" in (endpoint.body or query).model_fields
    run = _run_or_wait if can_wait else _run_confirmed

    def view(**path: str) -> Response:
        request.environ[LATENCY_START_KEY] = perf_counter()
        call = ApiRequest(request, auth.identify(request), path)
        try:
            return verify_and_respond(call)
        except errors.RestanteError as error:
            if endpoint.on_error is not None:
                endpoint.on_error(call, error)
            raise

    def verify_and_respond(call: ApiRequest) -> Response:
        http_request = call.http_request
        if not auth.is_signed(http_request.environ):
            return respond(call)
        limit = endpoint.body_limit.size(app_state().settings)
        read = partial(parsing.read_content, http_request, limit)
        auth.check_signature(http_request, call.caller, read, defer_nonce=endpoint.grouped)
        with _using_up_nonce(call.caller):
            return respond(call)

    def respond(call: ApiRequest) -> Response:
        http_request = call.http_request
        _authorize(endpoint, call)
        app_state().rate_limiter.acquire(call.principal.id)
        try:
            if defaults is None or http_request.environ.get("QUERY_STRING"):
                call.query = parsing.read_query(http_request, query)
            else:
                call.query = defaults
            _load_body(endpoint, call)
        except errors.RestanteError:
            if auth.confirm_now(call.caller):
                _authorize(endpoint, call)
            raise
        return run(endpoint, call).to_flask()

    return view


@contextmanager
def _using_up_nonce(caller: Caller) -> Iterator[None]:
    """Store the nonce if the block has not committed it. For a replay, replace the block's error."""
    try:
        yield
    except errors.OutcomeUnknown:
        with suppress(
            errors.RestanteError
        ):  # The nonce may be there because the commit has succeeded.
            auth.use_up_nonce(caller)
        raise
    except Exception:
        auth.use_up_nonce(caller)
        raise
    auth.use_up_nonce(caller)


def _run_or_wait(endpoint: Endpoint, call: ApiRequest) -> ApiResponse[Any]:
    """Run the handler once, or as a long poll if the request asks for one."""
    attempt = partial(_run_confirmed, endpoint, call)
    seconds = getattr(call.body or call.query, "wait_seconds", 0)
    if not seconds or call.http_request.method == "HEAD":
        return attempt()
    if endpoint.awaited_id is not None:
        return wait_for_outcome(call, attempt, seconds, endpoint.awaited_id(call) or b"")
    return long_poll(call, attempt, seconds, access=endpoint.access)


def _authorize(endpoint: Endpoint, call: ApiRequest) -> None:
    """Apply the access rule. A 403 names the scope for the request's project, if it has one."""
    try:
        auth.check_unsigned(call.http_request, call.principal)
        auth.resolve_own_agent(call.principal, call.path)
        if "project" in call.path:
            call.path["project"] = call.principal.resolve_project(call.path["project"])
        endpoint.access.authorize(call.principal, call.path)
    except errors.RestanteError as error:
        if auth.confirm_now(call.caller):
            _authorize(endpoint, call)
        elif isinstance(error, ActionNotAllowed) and (slug := parsing.peek_project(call)):
            raise errors.InsufficientScope(f"agent:{slug}:{error.action}") from None
        else:
            raise


def _run_confirmed(endpoint: Endpoint, call: ApiRequest) -> ApiResponse[Any]:
    """Run the handler. If the caller was not as assumed, authorize it and run the handler again."""
    state, caller = app_state(), call.caller
    shows_presence = endpoint.access.own_agent_only or call.principal.kind is PrincipalKind.SERVICE
    for _ in range(MAX_ATTEMPTS):
        try:
            response = _run_handler(endpoint, call)
        except CallerChanged:
            state.authenticator.reload(caller)
        except (errors.Overloaded, errors.OutcomeUnknown):
            raise
        except errors.RestanteError:
            if not auth.confirm_now(caller):
                raise
        else:
            if ScopeAction.CLAIM in endpoint.access.scopes and not endpoint.housekeeping:
                state.presence.record_claim(call.principal.id)
            else:
                state.presence.record_success(call.principal.id)
            return response
        finally:
            if caller.confirmed and shows_presence:
                state.presence.record(call.principal.id)
        _authorize(endpoint, call)
    raise errors.Overloaded


def _run_handler(endpoint: Endpoint, call: ApiRequest) -> ApiResponse[Any]:
    """Confirm the caller and run the handler, in one transaction if the handler takes a session."""
    handler = endpoint.handler
    if endpoint.grouped:  # Its own transaction confirms the caller.
        return handler.run(call)
    if "session" not in handler.arguments:
        run_as_caller(call, lambda _: None)
        return handler.run(call)
    return run_as_caller(call, partial(handler.run, call), delivery=endpoint.delivery)


def run_as_caller(
    call: ApiRequest, work: Callable[[Session], Result], *, delivery: bool = False
) -> Result:
    """Run `work` in a transaction that also confirms the caller."""
    state = app_state()

    def confirm_and_run(session: Session) -> Result:
        state.authenticator.confirm(session, [call.caller])
        return work(session)

    return state.database.run(confirm_and_run, delivery=delivery)


def _load_body(endpoint: Endpoint, call: ApiRequest) -> None:
    """Read and validate the body, and store it in `call.raw_body` and `call.body`."""
    http_request, body = call.http_request, endpoint.body
    if body is None:
        if not parsing.has_no_body(http_request):
            parsing.check_unused_body(http_request, endpoint.body_limit.size(app_state().settings))
        return
    settings = app_state().settings
    call.raw_body = parsing.read_bytes(http_request, endpoint.body_limit.size(settings)) or b"{}"
    max_raw_bytes = None
    if endpoint.body_limit is BodyLimit.BATCH:
        max_raw_bytes = max(settings.payload_limit_bytes, MAX_VALUE_BYTES)
    elif endpoint.body_limit is BodyLimit.STEP:
        max_raw_bytes = MAX_STEP_BYTES
    call.body = parsing.read_body(call.raw_body, body, largest_raw=max_raw_bytes)


def grouped(operation: Operation[Item, Result]) -> Callable[[ApiRequest, Item, int], Result]:
    """Turn an operation on a list into a function that runs one item in a group commit.

    The function takes the request, its item and the item's size in events. The transaction
    confirms all callers of the group. It may run in any of their request contexts.
    """

    def confirm_and_run(
        session: Session, group: Sequence[tuple[Caller, Item]]
    ) -> Sequence[Result | errors.RestanteError | Postponed]:
        app_state().authenticator.confirm(session, [caller for caller, _ in group])
        return operation(session, [item for _, item in group])

    def run(call: ApiRequest, item: Item, size: int) -> Result:
        size += len(call.raw_body) // BYTES_PER_EVENT
        return app_state().group_committer.run(confirm_and_run, (call.caller, item), size)

    return run


def _parse_empty(model: type[BaseModel]) -> BaseModel | None:
    """Return the parsed form of an empty query string or body, or None if an empty one is invalid."""
    try:
        return model()
    except (ValidationError, errors.ValidationFailed):
        return None


class Handler:
    """The function that serves an endpoint. Its signature is inspected only once.

    The function takes any of these arguments:

    - `session`: the request's transaction.
    - `call`: the `ApiRequest`.
    - `query` and `body`, each annotated with its model. A body that has variants is annotated with
      `Annotated[First | Second, Model]`, where `Model.variant` chooses among them.
    - The variables of the URL rule, as in Flask.

    It returns a `ResponseModel`. To choose the status or the headers, or to send a dict, it returns
    an `ApiResponse[Model]` instead. Hot paths and responses with raw payloads send dicts.
    """

    def __init__(self, function: Callable[..., Any], status: int) -> None:
        """Inspect the function. `status` is sent with the models that it returns."""
        hints = get_type_hints(function, include_extras=True)
        body, result = hints.get("body"), hints["return"]
        self._function, self._status = function, status
        self._returns_model = get_origin(result) is not ApiResponse
        self.arguments = tuple(inspect.signature(function).parameters)
        self.query: type[BaseModel] = hints.get("query", QueryModel)
        self.body: type[BaseModel] | None = (
            get_args(body)[1] if get_origin(body) is Annotated else body
        )
        self.response: type[ResponseModel] = result if self._returns_model else get_args(result)[0]

    def run(self, call: ApiRequest, session: Session | None = None) -> ApiResponse[Any]:
        """Call the function with the arguments that it takes, and return its response."""
        values = dict(call.path, session=session, call=call, query=call.query, body=call.body)
        result = self._function(*[values[name] for name in self.arguments])
        response = ApiResponse(result.to_dict(), self._status) if self._returns_model else result
        return replace(response, headers=REPLAY_HEADERS) if call.replayed else response


def call_endpoint(
    outer: ApiRequest,
    name: str,
    *,
    path: Mapping[str, str],
    query: Mapping[str, Any],
    body: Mapping[str, Any] | None,
    headers: Mapping[str, str],
) -> ApiResponse[Any]:
    """Run an endpoint as the caller of `outer`, without HTTP, and return its response.

    A protocol adapter such as MCP uses this to share the API's rules. The request is authorized,
    validated and confirmed as over HTTP. `outer` has already been checked for a signature and
    counted for the rate limit. This does not long-poll.

    Args:
        outer: The authenticated request that is being served. None of its headers is passed on,
            except for the request id and the trace. Its `may_wait` applies to the endpoint.
        name: The Flask endpoint, such as `agents.claim_events`.
        path: The variables of the URL rule.
        query: The query parameters.
        body: The JSON body, which may contain `orjson.Fragment` values.
        headers: The request headers.

    Raises:
        RestanteError: The error that the API would send as a problem document.
    """
    endpoint: Endpoint = getattr(current_app.view_functions[name], _ENDPOINT_ATTRIBUTE)
    content = b"" if body is None else orjson.dumps(body)
    environ: dict[str, Any] = {
        "REQUEST_METHOD": endpoint.method,
        "PATH_INFO": current_app.url_map.bind("").build(name, path),
        "QUERY_STRING": urlencode(query),
        "CONTENT_TYPE": JSON,
        "CONTENT_LENGTH": str(len(content)),
        "REMOTE_ADDR": outer.http_request.remote_addr,
        "HTTP_X_REQUEST_ID": request_id(outer.http_request),
        "HTTP_TRACEPARENT": find_event_traceparent(outer.http_request),
        parsing.CONTENT_KEY: content,
        **{f"HTTP_{key.upper().replace('-', '_')}": value for key, value in headers.items()},
    }
    call = ApiRequest(Request(environ), outer.caller, dict(path), may_wait=outer.may_wait)
    _authorize(endpoint, call)
    call.query = parsing.read_query(call.http_request, endpoint.handler.query)
    _load_body(endpoint, call)
    response = _run_confirmed(endpoint, call)
    if published := environ.get(PUBLISHED_KEY):
        record_published(outer.http_request, published)
    return response
