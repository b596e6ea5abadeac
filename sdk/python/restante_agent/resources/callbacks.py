"""Register, list, update and remove callbacks."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace

from restante_agent._internal.http import Request
from restante_agent.errors import NotFound
from restante_agent.resources.base import (
    Call,
    build_body,
    build_create,
    build_get,
    build_parser,
    get_scope,
    list_all,
    list_names,
    quote_segment,
)
from restante_agent.resources.endpoints import Mode, Resource, endpoint
from restante_agent.types import Callback, RemovedCallback


class Callbacks(Resource[Mode]):
    """The URLs to which the server posts this agent's events."""

    @endpoint
    def create(
        self,
        url: str,
        secret: str,
        *,
        projects: Sequence[str] | None = None,
        mode: str | None = None,
        max_in_flight: int | None = None,
        timeout_seconds: int | None = None,
        headers: Mapping[str, str] | None = None,
        idempotency_key: str | None = None,
    ) -> Call[Callback]:
        """Register a callback. It receives events after a tenant admin has approved it.

        Registering the same URL again updates its callback. An omitted argument then keeps its
        value, so the defaults apply only to a new callback. Only a new mode or other projects need
        approval again.

        Args:
            url: The HTTPS URL. It must already be running, because the server sends a challenge.
            secret: The signing secret: ``whsec_`` and 32 random bytes in base64.
            projects: The projects to cover. The default is all in which the agent has the
                callback scope.
            mode: ``deliver`` (the default) posts the events, and ``notify`` only notifications.
            max_in_flight: The maximum number of deliveries in progress at once.
            timeout_seconds: How long the endpoint may work, from 1 to 600. The default is 60.
            headers: Up to five headers for the endpoint's gateway, such as Authorization.
            idempotency_key: A repeat with the same key returns the first callback.

        Raises:
            ApiError: The URL is not allowed, or the endpoint failed the challenge.

        """
        slugs = list_names(projects) if projects else None
        body = build_body(
            url=url,
            secret=secret,
            mode=mode,
            projects=slugs,
            max_in_flight=max_in_flight,
            timeout_seconds=timeout_seconds,
            headers=None if headers is None else dict(headers),
        )
        request = build_create(self._path("callbacks"), body, idempotency_key)
        return Call(_with_callback_scope(request, *(slugs or ())), build_parser(Callback))

    @endpoint
    def list(self, *, project: str | None = None) -> Call[tuple[Callback, ...]]:
        """Return the agent's callbacks in all projects.

        `project` limits the token to that project.

        Raises:
            InsufficientScope: The token lacks the ``callback`` scope.
            InvalidScope: The client requested that scope for `project`, but is not granted it.

        """
        request = _with_callback_scope(build_get(self._path("callbacks")), project)
        return list_all(request, "callbacks", Callback)

    @endpoint
    def update(
        self,
        callback_id: str,
        *,
        project: str | None = None,
        max_in_flight: int | None = None,
        timeout_seconds: int | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> Call[Callback]:
        """Change a callback's limits or replace its headers, which needs no new approval.

        `project` is as for `list`. Raises NotFound or ValidationFailed.
        """
        path = self._path(f"callbacks/{quote_segment(callback_id, 'callback_id')}")
        body = build_body(
            max_in_flight=max_in_flight,
            timeout_seconds=timeout_seconds,
            headers=None if headers is None else dict(headers),
        )
        request = Request(method="PATCH", path=path, body=body)
        return Call(_with_callback_scope(request, project), build_parser(Callback))

    @endpoint
    def delete(self, callback_id: str, *, project: str | None = None) -> Call[RemovedCallback]:
        """Remove a callback, or raise NotFound. `project` is as for `list`."""
        path = self._path(f"callbacks/{quote_segment(callback_id, 'callback_id')}")
        removed = RemovedCallback(callback_id=callback_id)
        return Call(
            _with_callback_scope(Request(method="DELETE", path=path), project),
            build_parser(RemovedCallback),
            recover=lambda error: removed if isinstance(error, NotFound) else None,
        )


def _with_callback_scope(request: Request, *projects: str | None) -> Request:
    scope = " ".join(get_scope(project, "callback") for project in projects if project)
    return replace(request, scope=scope or None)
