"""Publish and cancel events, read their receipts, and list recipients."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Unpack

from restante_agent._internal.handler_context import get_handler_context
from restante_agent.resources.base import (
    Call,
    build_create,
    build_get,
    build_outcome_poll,
    build_parser,
    generate_key,
    get_scope,
    is_replayed,
    list_all,
    quote_segment,
    with_publish_scope,
)
from restante_agent.resources.endpoints import Mode, Resource, endpoint
from restante_agent.types import (
    DirectoryEntry,
    MemoryWrite,
    Publication,
    PublishOptions,
    PublishResult,
    Receipt,
    ReceiptPage,
)
from restante_agent.types.publishing import (
    PublicationLike,
    build_publication,
    to_publications,
)

EVENTS_PATH = "/api/v1/events"


class PublishingCalls(Resource[Mode]):
    """The client's own methods for publishing."""

    @endpoint
    def publish(
        self,
        /,
        to: str | Sequence[str] | PublicationLike | None = None,
        payload: object = None,
        **fields: Unpack[PublishOptions],
    ) -> Call[PublishResult]:
        """Publish a message to all its recipients or to none, and return the new events.

        >>> client.publish("reviewer", {"text": "Hello"}, type="greeting").event_id

        Args:
            to: The names or IDs of the recipients, or a whole `Publication` or a dict of its fields.
            payload: A JSON object, dataclass or Pydantic model.
            **fields: The fields that `Publication` describes: type, title, project, priority,
                idempotency_key, ordering_key, delay_seconds, available_at, expires_in_seconds,
                expires_at, max_attempts, backoff_base_seconds, backoff_max_seconds, correlation_id,
                causation_id, reply_to, supersedes_key, corrects and report. With a separate
                `payload`, the default `type` is the payload's ``type`` field, or else ``message``.
                Derive `idempotency_key` from your own operation, so that a repeat after a crash
                publishes only once.

        Raises:
            RecipientRefused: A recipient is unknown or not in the project.
            InboxFull: A recipient's inbox is at its limit.
            IdempotencyKeyReused: The key was already used with a different message.

        """
        key = fields.pop("idempotency_key", None)
        return _publish(build_publication(to, payload, fields), key)

    @endpoint
    def publish_many(
        self, publications: Sequence[PublicationLike], *, idempotency_key: str | None = None
    ) -> Call[PublishResult]:
        """Publish several messages like `publish`, in order and in one transaction.

        Raises:
            RecipientRefused: A recipient is unknown or not in the project.
            InboxFull: A recipient's inbox is at its limit.
            IdempotencyKeyReused: The key was already used with different messages.

        """
        return _publish(to_publications(publications), idempotency_key)


class Receipts(Resource[Mode]):
    """The status and result of the events that this client published."""

    @endpoint
    def get(
        self, event_id: str, *, wait_seconds: int | None = None, project: str | None = None
    ) -> Call[Receipt]:
        """Return the status and result of an event that this client published. Raises NotFound.

        Args:
            event_id: The event's ID.
            wait_seconds: Wait up to this long (at most 30) for the event to be completed,
                quarantined, cancelled or expired.
            project: Limits the token to the event's project.

        """
        path = f"{EVENTS_PATH}/{quote_segment(event_id, 'event_id')}"
        return Call(build_outcome_poll(path, wait_seconds, project), build_parser(Receipt))

    @endpoint
    def list(
        self,
        *,
        correlation_id: str | None = None,
        recipient: str | None = None,
        limit: int | None = None,
        page_token: str | None = None,
    ) -> Call[ReceiptPage]:
        """Return a page of this client's receipts, selected by correlation ID or by recipient.

        Raises:
            ValidationFailed: Both or neither of `correlation_id` and `recipient` were given.
            BadRequest: `page_token` is invalid.

        """
        request = build_get(
            EVENTS_PATH,
            correlation_id=correlation_id,
            recipient=recipient,
            limit=limit,
            page_token=page_token,
        )
        return Call(request, build_parser(ReceiptPage))


class Agents(Resource[Mode]):
    """The directory of agents that this client may publish to."""

    @endpoint
    def list(
        self, *, project: str | None = None, capability: str | None = None
    ) -> Call[tuple[DirectoryEntry, ...]]:
        """Return the agents that this client may publish to, from all pages of the directory.

        Args:
            project: Return only agents of this project.
            capability: Return only agents that have this capability.

        Raises:
            InsufficientScope: The token lacks the ``publish`` scope.
            InvalidScope: The client requested the ``publish`` scope for `project`, but is not granted it.

        """
        request = build_get("/api/v1/agents", project=project, capability=capability)
        return with_publish_scope(list_all(request, "agents", DirectoryEntry), project)


def get_turn_scope(
    memory: Sequence[MemoryWrite], publish: Sequence[Publication], projects: Sequence[str]
) -> str | None:
    """Return the scopes for all parts of a turn, or None if it only settles."""
    if not memory and not publish:
        return None
    scopes = {get_scope(project, "claim") for project in projects}
    scopes |= {get_scope(write.project, "memory") for write in memory}
    scopes |= {get_scope(publication.project, "publish") for publication in publish}
    return " ".join(sorted(scopes))


def _publish(content: Publication | Sequence[Publication], key: str | None) -> Call[PublishResult]:
    cause, header_key = get_handler_context().causation_id, key or generate_key()
    is_single = isinstance(content, Publication)
    publications = [content] if isinstance(content, Publication) else content
    if key and cause and is_single:
        (item,) = publications
        if item.causation_id is None and item.idempotency_key is None:
            # The header's key compares the whole body. The field ignores `causation_id`, so the
            # handlers of two events can still publish the same message only once.
            publications, header_key = [replace(item, idempotency_key=key)], generate_key()
    publications = fill_in_cause(publications, cause)
    parse = build_parser(
        PublishResult, replayed=is_replayed, idempotency_key=lambda _: key or header_key
    )
    events = [item.as_json() for item in publications]
    request = build_create(EVENTS_PATH, events[0] if is_single else {"events": events}, header_key)
    return Call(replace(request, scope=get_turn_scope((), publications, ())), parse)


def fill_in_project(publications: Sequence[Publication], project: str) -> list[Publication]:
    """Return the publications, with `project` set on those that name none."""
    return [
        replace(item, project=project) if item.project is None else item for item in publications
    ]


def fill_in_cause(publications: Sequence[Publication], event_id: str | None) -> list[Publication]:
    """Return the publications, with `causation_id` set to `event_id` on those that have none."""
    return [
        replace(item, causation_id=event_id) if event_id and item.causation_id is None else item
        for item in publications
    ]
