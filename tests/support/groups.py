"""Build the requests of a group commit, and run them as one group."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from sqlalchemy.orm import Session

from restante.inbox.events.publication import hash_key
from restante.inbox.leasing.claim import ClaimOptions
from restante.inbox.leasing.exchange import ExchangeRequest
from restante.inbox.leasing.settle import Settlement
from restante.inbox.publishing.idempotency import RequestKey, request_hash
from restante.inbox.publishing.publish import PublishRequest
from restante.permissions.scopes import ScopeAction
from tests.support.factories import AgentInbox


def run_group(
    inbox: AgentInbox, operation: Callable[[Session, Sequence[Any]], Any], *requests: Any
) -> Any:
    """Run requests in one transaction that may not wait, and return their outcomes."""
    return inbox.database.run(
        lambda session: operation(session, requests), delivery=True, wait=False
    )


def publish_request(
    inbox: AgentInbox, *, key: str | None = None, address: str | None = None, **fields: Any
) -> PublishRequest:
    """Build a request that publishes one event to an inbox. `key` is its Idempotency-Key."""
    service, to = inbox.tenant.service, address or inbox.agent.public_id
    digest = request_hash("POST", "/api/v1/events", repr((to, fields)).encode())
    return PublishRequest(
        producer=service,
        addresses=[to],
        slugs=[fields.get("project", "p")],
        build=lambda ids: [inbox.publication(recipients=(ids[to],), **fields)],
        key=None if key is None else RequestKey(service.id, hash_key(key), digest),
    )


def exchange_request(
    inbox: AgentInbox, *settlements: Settlement, limit: int = 1, **fields: Any
) -> ExchangeRequest:
    """Build a request that settles and then claims. With a `limit` of 0 it only settles."""
    projects = inbox.agent.require_any(ScopeAction.CLAIM)
    claim = ClaimOptions(projects=projects, limit=limit, **fields) if limit else None
    return ExchangeRequest(inbox.agent, settlements, claim)
