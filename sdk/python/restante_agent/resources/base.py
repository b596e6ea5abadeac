"""The `Call` type, and the builders of requests that the calls of all features share."""

from __future__ import annotations

import secrets
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Generic, TypeVar
from urllib.parse import quote

from restante_agent import errors
from restante_agent._internal.http import Exchange, Request, Response, parse_json_body
from restante_agent.protocol.session import ApiSession
from restante_agent.types import DirectoryEntry, Publication
from restante_agent.types.decoding import decode

T = TypeVar("T")

LIST_PAGE_SIZE = 100
PROJECTS_PATH = "/api/v1/publishable-projects"


@dataclass(frozen=True, slots=True)
class Call(Generic[T]):
    """A request and the way to parse its response.

    Attributes:
        recover: Given the error of a retry, returns the result of the earlier attempt if the error
            proves that it succeeded, or None.
        next_page: Given the result so far, returns the call for the next page, or None.
        in_project: Set if the request lacks a project. Builds the call for the default project.
        publications: With `in_project`: the events, whose recipients can decide the project.
        needs_publish_scopes: The token must cover all projects in which the client may publish.
        accepts_read_scope: With `needs_publish_scopes`: the default token will do if there are none.

    """

    request: Request
    parse: Callable[[Response], T]
    recover: Callable[[errors.ApiError], T | None] | None = None
    next_page: Callable[[T], Call[T] | None] | None = None
    in_project: Callable[[str], Call[T]] | None = None
    publications: Sequence[Publication] = ()
    needs_publish_scopes: bool = False
    accepts_read_scope: bool = False

    def exchange(self, session: ApiSession) -> Exchange[T]:
        """Send the request, follow its pages, and return the parsed result."""
        if self.in_project is not None:
            project = yield from fetch_default_project(session, self.publications)
            return (yield from self.in_project(project).exchange(session))
        call, scope = self, self.request.scope
        if self.needs_publish_scopes and session.requests_scopes:
            try:
                projects = yield from _fetch_publishable_projects(session, "No project was given.")
                scope = " ".join(f"agent:{project}:publish" for project in projects)
            except errors.PublishScopeMissing:
                if not self.accepts_read_scope:
                    raise
        while True:
            result = yield from call._exchange_once(session, scope)
            following = call.next_page(result) if call.next_page else None
            if following is None:
                return result
            call = following

    def _exchange_once(self, session: ApiSession, scope: str | None) -> Exchange[T]:
        request = (
            self.request if scope == self.request.scope else replace(self.request, scope=scope)
        )
        try:
            response = yield from session.exchange(request)
        except errors.ApiError as error:
            result = self.recover(error) if self.recover and error.retried else None
            if result is None:
                raise
            return result
        try:
            return self.parse(response)
        except errors.UnexpectedResponse as error:
            if response.headers.get("restante-version"):
                raise
            raise errors.parse_error(response.status, response.headers, response.content) from error


def build_parser(kind: type[T], **extra: Callable[[Response], Any]) -> Callable[[Response], T]:
    """Return a function that decodes a response. `extra` computes fields that are not in the body."""

    def parse(response: Response) -> T:
        fields = parse_json_body(response)
        # A gateway's JSON would decode into any type whose fields all have defaults.
        if not response.headers.get("restante-version") and not any(
            name in fields for name in getattr(kind, "__dataclass_fields__", ())
        ):
            raise errors.parse_error(response.status, response.headers, response.content)
        return decode(kind, fields, {name: get(response) for name, get in extra.items()})

    return parse


def is_replayed(response: Response) -> bool:
    return response.headers.get("idempotency-replayed", "").lower() == "true"


def with_project(call: Call[T], project: str | None) -> Call[T]:
    """Return the call with `project`, or the default project, in its body and its token's scope."""
    if project is None:
        return replace(call, in_project=partial(with_project, call))
    body = {"project": project, **(call.request.body or {})}
    request = replace(call.request, body=body, scope=get_publish_scope(project))
    return replace(call, request=request)


def with_publish_scope(call: Call[T], project: str | None) -> Call[T]:
    """Return the call with the publish scope of `project`, or else of all the client's projects."""
    request = replace(call.request, scope=get_publish_scope(project))
    return replace(call, request=request, needs_publish_scopes=not project)


def list_all(request: Request, name: str, kind: type[T]) -> Call[tuple[T, ...]]:
    """Return a call that collects the items in the field `name` of all pages."""

    def page_after(earlier: tuple[T, ...], token: str | None) -> Call[tuple[T, ...]]:
        page: dict[str, Any] = {}

        def parse(response: Response) -> tuple[T, ...]:
            page.update(parse_json_body(response))
            if not isinstance(page.get(name), list):
                raise errors.UnexpectedResponse(f"The response has no {name!r} list.")
            return (*earlier, *(decode(kind, item) for item in page[name]))

        def next_page(items: tuple[T, ...]) -> Call[tuple[T, ...]] | None:
            following = page.get("next_page_token")
            return page_after(items, following) if following else None

        query = request.query + build_query(limit=LIST_PAGE_SIZE, page_token=token)
        return Call(replace(request, query=query), parse, next_page=next_page)

    return page_after((), None)


def fetch_default_project(
    session: ApiSession, publications: Sequence[Publication]
) -> Exchange[str]:
    """Return the client's only project, or else the only one of the recipients. It is cached."""
    shared = session.shared
    names = [name for item in publications if item.project is None for name in item.recipients]

    def find_cached() -> str | None:
        found = set(map(shared.projects_by_recipient.get, names))
        return shared.default_project or (found.pop() if len(found) == 1 else None)

    if project := find_cached():
        return project
    projects = yield from _fetch_publishable_projects(session, "The event does not name a project.")
    if len(projects) == 1:
        shared.default_project = projects[0]
    elif names:
        directory = list_all(build_get("/api/v1/agents"), "agents", DirectoryEntry)
        shared.projects_by_recipient = {
            name: agent.projects[0]
            for agent in (yield from with_publish_scope(directory, None).exchange(session))
            for name in (agent.name, agent.agent_id)
            if len(agent.projects) == 1
        }
    if project := find_cached():
        return project
    raise errors.ProjectRequired(
        f"The event does not name a project, and {session.credentials.principal_id} is "
        f"allowed to publish in several projects: {', '.join(projects[:10])}."
    )


def _fetch_publishable_projects(session: ApiSession, reason: str) -> Exchange[tuple[str, ...]]:
    """Return the projects in which the client may publish. `reason` starts an error's message."""
    call = Call(build_get(PROJECTS_PATH), build_parser(_ProjectList))
    try:
        listed = yield from call.exchange(session)
    except errors.InvalidScope as error:
        raise errors.ProjectRequired(
            f"{reason} The default project cannot be looked up, because this agent has no read or "
            "claim scope."
        ) from error
    if not listed.projects:
        raise errors.PublishScopeMissing(
            f"{session.credentials.principal_id} may not publish in any project. Ask an"
            " administrator for the publish scope."
        )
    return listed.projects


@dataclass(frozen=True, slots=True)
class _ProjectList:
    projects: tuple[str, ...]


def generate_key() -> str:
    """Return 128 random bits as hex, for an idempotency key or a claim ID."""
    return secrets.token_hex(16)


def get_publish_scope(project: str | None) -> str | None:
    return f"agent:{project}:publish" if project else None


def build_get(path: str, **parameters: object) -> Request:
    return Request(method="GET", path=path, query=build_query(**parameters))


def build_post(path: str, **fields: object) -> Request:
    return Request(method="POST", path=path, body=build_body(**fields))


def build_create(path: str, body: Mapping[str, Any], idempotency_key: str | None) -> Request:
    headers = {"idempotency-key": idempotency_key or generate_key()}
    return Request(method="POST", path=path, body=body, headers=headers)


def build_outcome_poll(path: str, wait_seconds: int | None, project: str | None) -> Request:
    request = build_get(path, wait_seconds=wait_seconds)
    return replace(request, scope=get_publish_scope(project), hold_seconds=wait_seconds or 0.0)


def list_names(names: Sequence[str]) -> list[str]:
    return [names] if isinstance(names, str) else list(names)


def build_body(**fields: object) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if value is not None}


def build_query(**parameters: object) -> tuple[tuple[str, str], ...]:
    def to_text(value: object) -> str:
        if isinstance(value, Iterable) and not isinstance(value, str):
            return ",".join(map(str, value))
        return str(value)

    return tuple((name, to_text(value)) for name, value in build_body(**parameters).items())


def quote_segment(value: object, name: str) -> str:
    """Return `value` as one path segment. Empty and dot segments would name another resource."""
    if not value or value in (".", ".."):
        raise errors.ConfigurationError(f"{name} must not be {value!r}.")
    if not isinstance(value, str):
        remedy = f" Pass its {name} attribute." if hasattr(value, name) else ""
        raise errors.ConfigurationError(
            f"{name} must be a string, not {type(value).__name__}.{remedy}"
        )
    return quote(value, safe="")
