"""An endpoint: route, access, models and examples said in one place, from which the document is made.

A request goes: who calls → did he sign it → may he → what does he say → one unit of work → the answer.
Nothing is looked up per request that could be known when the route was made.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from time import perf_counter
from typing import Any

from flask import Blueprint, Response, request
from pydantic import BaseModel, ValidationError

from blueprints.api.auth import (
    SAFE,
    Access,
    authenticate,
    bearer,
    check_signature,
    check_unsigned,
    is_signed,
    states,
)
from blueprints.api.body_limits import BodyLimit
from blueprints.api.call import NO_STORE, Affects, Call, Reply
from blueprints.api.cloud_events import Reading, negotiated
from blueprints.api.fields import Query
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
from restante.coordination.memory import VALUE_BYTES
from restante.errors import InsufficientScope, RestanteError, Unauthenticated, ValidationFailed
from restante.inbox.publishing.idempotency import keep, replay, request_hash
from restante.notifications.console_feed import Topic
from restante.permissions.principal import PrincipalKind
from restante.permissions.scopes import Verb
from restante.storage.mysql.group_commit import Sharing
from restante.storage.transaction import Session
from restante_server.extensions import house, run_in_db_session

# MERGED blueprints/waiting
# Held calls: they wait at the hub, with no connection and no transaction, and look again when rung.


def hold(call: Call, look: Callable[[], Reply], seconds: float, *, access: Access) -> Reply:
    """The first reply that is not empty, or the last one when the time is over or the server drains.

    The credential and the grants are checked again before each look, at the latest at every
    heartbeat. Whichever is withdrawn meanwhile, the answer is Unauthenticated (contract 4): the
    token held when the call began.
    """
    here = house()
    hub, beat = here.hub, here.settings.heartbeat_seconds
    end = time.monotonic() + seconds
    # listening begins before the first look: what commits in between rings
    with hub.listen(call.principal.id, _projects(call, access)) as bell:
        reply = look()
        while True:
            left = end - time.monotonic()
            if not reply.empty or left <= 0 or hub.draining:
                return reply
            bell.wait(min(left, beat))
            if hub.draining:
                return reply
            try:
                _, call.principal = authenticate(call.request)
                access.admit(call.principal, call.path)
                bell.project_ids = frozenset(_projects(call, access))
                reply = look()
            except InsufficientScope:
                raise Unauthenticated("withdrawn", presented=True) from None


def _projects(call: Call, access: Access) -> list[bytes]:
    verbs = [scope for scope in access.scopes if isinstance(scope, Verb)]
    return [project.id for verb in verbs for project in call.principal.covered(verb)]


# MERGED blueprints/endpoint

Handler = Callable[[Session, Call], Reply]
Look = Callable[[], Reply]
_ENDPOINT = "restante_endpoint"
BEGAN = "restante.began"
"""Key of a request's environ: when it began (time.perf_counter), where its length is to be measured."""


class DbSessionBlueprint(Blueprint):
    """A blueprint whose endpoints run on Flask-SQLAlchemy's `db.session` instead of a `Unit`."""


class NoQuery(Query):
    """No parameters."""


def _alone(call: Call) -> None:
    """Most calls have a transaction of their own."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Endpoint:
    """What callers are told of an endpoint; `examples` and `answer_examples` by name."""

    method: str
    access: Access
    tag: str
    summary: str
    description: str
    answer: type[BaseModel]
    answer_examples: dict[str, Any]
    status: int = 200
    # by status: when it is given, and which of the examples it has; same shape
    other_statuses: dict[int, tuple[str, str]] = field(default_factory=dict)
    body: type[BaseModel] | None = None
    body_limit: BodyLimit = BodyLimit.SMALL
    examples: dict[str, Any] = field(default_factory=dict)
    # the same body in other media types
    also: Mapping[str, Reading] = field(default_factory=dict)
    # answers with CloudEvents where they are asked for
    cloud_events: bool = False
    # no body at all means {}
    body_optional: bool = False
    query: type[BaseModel] = NoQuery
    problems: tuple[type[RestanteError], ...] = ()
    # how long a call may be held until its reply is not empty
    wait_seconds: Callable[[Call], int] | None = None
    # an Idempotency-Key is read
    creates: bool = False
    # a traceparent is read
    traced: bool = False
    # answers with an ETag and 304
    revalidates: bool = False
    # reads If-Match and If-None-Match, and answers with an ETag
    conditional: bool = False
    # need not be signed, whatever the tenant wants
    unsigned: bool = False
    # The slugs of all projects that a call uses. If given, a service's cached state is used as long
    # as it has them all. Otherwise each call with a tenant scope reloads the state.
    projects: Callable[[Call], Iterable[str]] | None = None
    # how a call may share a transaction with others that wait; None: not at all
    shares: Callable[[Call], Sharing | None] = _alone

    def route(
        self, blueprint: Blueprint, rule: str, *, changes: Sequence[Topic] = Affects.TENANT
    ) -> Callable[[Handler], Handler]:
        """Register the decorated handler under the blueprint's prefix and `rule`.

        `changes` names the live-update topics that the request changes. It is ignored for GET.
        """
        prepare = _look_in_db_session if isinstance(blueprint, DbSessionBlueprint) else _look

        def decorated(handler: Handler) -> Handler:
            self._add(
                blueprint,
                rule,
                handler.__name__,
                lambda call: prepare(self, handler, call),
                changes,
            )
            return handler

        return decorated

    def route_calling_out(
        self, blueprint: Blueprint, rule: str, *, changes: Sequence[Topic] = Affects.TENANT
    ) -> Callable[[Callable[[Call], Reply]], Callable[[Call], Reply]]:
        """The same for a handler that has somebody called, which no transaction may wait for.

        It is given no session: the verb it calls opens a unit of work before the call and one after it.
        """

        def decorated(handler: Callable[[Call], Reply]) -> Callable[[Call], Reply]:
            self._add(
                blueprint, rule, handler.__name__, lambda call: lambda: handler(call), changes
            )
            return handler

        return decorated

    def _add(
        self,
        blueprint: Blueprint,
        rule: str,
        name: str,
        look_of: Callable[[Call], Look],
        changes: Sequence[Topic],
    ) -> None:
        topics = () if self.method in SAFE else changes
        view = states(self.access)(_view(self, look_of, topics))
        setattr(view, _ENDPOINT, self)
        blueprint.add_url_rule(rule, name, view, methods=[self.method])


def endpoint_of(view: Callable[..., Any]) -> Endpoint | None:
    """The endpoint whose view this is."""
    found: Endpoint | None = getattr(view, _ENDPOINT, None)
    return found


def _view(
    endpoint: Endpoint, look_of: Callable[[Call], Look], topics: Sequence[Topic]
) -> Callable[..., Response]:
    access, query = endpoint.access, endpoint.query
    wait_seconds = endpoint.wait_seconds
    defaults = _defaults(query)

    def view(**path: str) -> Response:
        asked = request._get_current_object()  # type: ignore[attr-defined] # noqa: SLF001 - Flask's own way
        asked.environ[BEGAN] = perf_counter()
        here = house()
        claims, principal = authenticate(asked, all_projects=endpoint.projects is None)
        if is_signed(asked.environ):
            limit = endpoint.body_limit.size(here.settings)
            principal = check_signature(asked, principal, lambda: read_content(asked, limit))
        elif principal.must_sign and not endpoint.unsigned and asked.method not in SAFE:
            # The tenant may have just made signatures optional.
            _, principal = bearer(asked, claims, reload=True)
            check_unsigned(asked, principal)
        access.admit(principal, path)
        here.rates.take(principal.id)
        if access.own:
            here.notes.note(principal.id)
        call = Call(asked, claims, principal, path)
        if defaults is None or asked.environ.get("QUERY_STRING"):
            call.query = read_query(asked, query)
        else:
            call.query = defaults
        _take_body(endpoint, call)
        _find_new_projects(endpoint, call)

        look = look_of(call)
        seconds = wait_seconds(call) if wait_seconds is not None and asked.method != "HEAD" else 0
        if seconds:
            del asked.environ[BEGAN]  # how long it is held says nothing about the server
            reply = hold(call, look, seconds, access=access)
        else:
            reply = look()
        if topics:
            here.changes.note(principal.tenant_id, topics)
        if endpoint.cloud_events:
            reply = negotiated(reply, asked)
        return reply.response()

    return view


def _find_new_projects(endpoint: Endpoint, call: Call) -> None:
    """Reload a service's state if the call names a project that its cached state lacks."""
    principal = call.principal
    if endpoint.projects is None or principal.kind is not PrincipalKind.SERVICE:
        return
    if any(slug not in principal.projects for slug in endpoint.projects(call)):
        _, call.principal = bearer(call.request, call.claims, reload=True)


def _take_body(endpoint: Endpoint, call: Call) -> None:
    """Read the body into the call."""
    asked, body, also = call.request, endpoint.body, endpoint.also
    if body is None:
        if not has_no_body(asked):
            check_unused_body(asked, endpoint.body_limit.size(house().settings))
        return
    if endpoint.body_optional and has_no_body(asked):
        call.body = body()
        return
    settings = house().settings
    other = also.get(media_type(asked)) if also else None
    if other is not None:  # these media types carry one event, also on a route that takes a batch
        call.text = read_bytes(asked, BodyLimit.PAYLOAD.size(settings), also)
        call.body = other.read(call.text)
        return
    call.text = read_bytes(asked, endpoint.body_limit.size(settings))
    largest = None
    if endpoint.body_limit is BodyLimit.BATCH:
        largest = max(settings.payload_limit_bytes, VALUE_BYTES)
    call.body = read_body(call.text, body, largest_raw=largest)


def _look(endpoint: Endpoint, handler: Handler, call: Call) -> Look:
    """The call as a unit of work, which it may share with others that wait."""
    here, sharing = house(), endpoint.shares(call)

    def work(session: Session) -> Reply:
        return handler(session, call)

    if sharing is None:
        return lambda: here.database.run(work)
    combiner = here.combiners[sharing.kind]
    return lambda: combiner.run(work, sharing)


def _look_in_db_session(endpoint: Endpoint, handler: Handler, call: Call) -> Look:
    """Return a function that runs the handler in a transaction of its own on `db.session`."""
    return lambda: run_in_db_session(lambda session: handler(session, call))


def _defaults(query: type[BaseModel]) -> BaseModel | None:
    """What no parameters mean, or None where that has to be refused anew each time."""
    try:
        return query()
    except (ValidationError, ValidationFailed):
        return None


# MERGED blueprints/idempotency
# Idempotency-Key at the edge: the same request is carried out once and answered twice.

REPLAYED = {**NO_STORE, "Idempotency-Replayed": "true"}


def refuse_key(call: Call) -> None:
    """ValidationFailed where the request has a key, and its answer is a secret that is not kept."""
    if idempotency_key(call.request) is not None:
        raise ValidationFailed.at(
            "Idempotency-Key", "is not taken here: the answer holds a secret, which is not kept"
        )


def once(
    session: Session,
    call: Call,
    create: Callable[[], Any],
    *,
    render: Callable[[Any], Any],
    latest_at: Callable[[], datetime | None] = lambda: None,
    status: int = 201,
) -> Reply:
    """`status` with what `create` made, or with what the first request of this key made.

    `create` → what was made, as JSON can keep it. `latest_at`: when the last of it is available.
    """
    key = idempotency_key(call.request)
    if key is None:
        return Reply(render(create()), status)
    hashed = request_hash(call.request.method, call.request.path, call.text)
    made = replay(session, call.principal, key, hashed)
    if made is not None:
        return Reply(render(made), status, REPLAYED)
    made = create()
    keep(session, call.principal, key, made, latest_at=latest_at())
    return Reply(render(made), status)
