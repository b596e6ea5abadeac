"""Handle the Idempotency-Key header, with which a client can safely retry a write."""

from __future__ import annotations

from collections.abc import Callable
from datetime import datetime
from typing import TypeVar

from sqlalchemy.orm import Session

from blueprints.api_common.call import NO_STORE, ApiRequest
from blueprints.api_common.parsing import idempotency_key
from restante.errors import ValidationFailed
from restante.inbox.events.json_text import iter_members
from restante.inbox.events.publication import hash_key
from restante.inbox.publishing.idempotency import (
    RequestKey,
    replay_or_reserve,
    request_hash,
    store_result,
)

Result = TypeVar("Result")

REPLAY_HEADERS = {**NO_STORE, "Idempotency-Replayed": "true"}


def run_once(
    session: Session,
    call: ApiRequest,
    create: Callable[[], Result],
    *,
    last_available_at: Callable[[], datetime | None] = lambda: None,
    ignored_field: str | None = None,
) -> Result:
    """Run `create` at most once per Idempotency-Key, and return its new or stored result.

    A stored result marks the request as `replayed`, which adds the Idempotency-Replayed header.

    Args:
        session: The request's transaction, in which the key is stored.
        call: The request, which may have an Idempotency-Key header.
        create: Performs the write and returns a JSON-serializable result, which is stored.
        last_available_at: Returns when the last scheduled event becomes available, or None.
            The key is retained until well after that time.
        ignored_field: A field of the body in which a retry may differ.
    """
    key = idempotency_key(call.http_request)
    if key is None:
        return create()
    digest = hash_request(call, ignored_field)
    result: Result | None = replay_or_reserve(session, call.principal, key, digest)
    call.replayed = result is not None
    if result is None:
        result = create()
        store_result(session, call.principal, key, result, latest_at=last_available_at())
    return result


def reject_idempotency_key(call: ApiRequest) -> None:
    """Raise ValidationFailed if the request has an Idempotency-Key.

    Use this where the response contains a secret, which must not be stored for replay.
    """
    if idempotency_key(call.http_request) is not None:
        raise ValidationFailed.at(
            "Idempotency-Key",
            "is not supported by this endpoint, because the response contains a secret that the "
            "server does not store. Remove the header.",
        )


def hash_request(call: ApiRequest, ignored_field: str | None = None) -> bytes:
    """Return the hash that tells a retry from another request. `me` counts as the caller's id."""
    path, body = call.http_request.path, call.raw_body
    if ignored_field is not None:
        fields = (field for field in iter_members(body) if field.name != ignored_field)
        body = b",".join(field.name.encode() + b":" + field.text for field in fields)
    if (agent_id := call.path.get("agent_id")) is not None:
        as_sent = (call.http_request.view_args or {}).get("agent_id", agent_id)
        path = path.replace(f"/agents/{as_sent}/", f"/agents/{agent_id}/", 1)
    return request_hash(call.http_request.method, path, body)


def find_request_key(call: ApiRequest) -> RequestKey | None:
    """Return the request's Idempotency-Key with a hash of the request, or None if it has none."""
    key = idempotency_key(call.http_request)
    return None if key is None else RequestKey(call.principal.id, hash_key(key), hash_request(call))
