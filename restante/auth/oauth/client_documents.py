"""Fetch client ID metadata documents (draft-ietf-oauth-client-id-metadata-document).

Such a client uses an HTTPS URL as its `client_id`, and publishes its name and redirect URIs there.
Anyone can publish a document, so it proves only that its author controls the URL.
This module also fetches the keys of any client that has a `jwks_uri`.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import suppress
from typing import Any, TypeVar

from sqlalchemy import select
from sqlalchemy.orm import Session

from restante.auth.access_tokens import parse_json_object
from restante.auth.oauth.login_clients import (
    build_client,
    find_document_host,
    find_login_client,
    serialize_keys,
)
from restante.auth.rate_limits import limit_attempts
from restante.egress.client import Egress
from restante.egress.errors import CallFailed, EgressRefused
from restante.egress.policy import MAX_RESPONSE_BYTES, Purpose
from restante.errors import RateLimited
from restante.models.auth import AuthorizationCode, Login, OAuthClient, RefreshToken
from restante.semaphore import ANONYMOUS
from restante.tokens import hash_secret

log = logging.getLogger("restante.identity")

TIMEOUT_SECONDS = 5.0
T = TypeVar("T")


def fetch_client(egress: Egress, client_id: str) -> OAuthClient | None:
    """Fetch the document at `client_id`. Call this only for an administrator, outside a transaction.

    Returns:
        The client, or None if the document is unavailable or invalid. The reason is only logged,
        because it would let a tenant scan the server's network.
    """
    return _fetch(egress, client_id, lambda document: _parse_document(client_id, document))


def allow_key_fetch(session: Session, client_id: str, grant: str) -> str | None:
    """Count a fetch of a client's `jwks_uri` and return that URL, or None if no fetch is allowed.

    `grant` must be a code or refresh token of the client, so a stranger cannot cause a request.
    """
    client = find_login_client(session, client_id)
    if client is None or client.jwks_uri is None:
        return None
    code, family, hashed = AuthorizationCode, Login, hash_secret(grant)
    agent = session.scalar(
        select(code.principal_id).where(code.code_hash == hashed, code.client == client_id)
    ) or session.scalar(
        select(family.principal_id)
        .join(RefreshToken, RefreshToken.family_id == family.family_id)
        .where(RefreshToken.token_hash == hashed, family.client == client_id)
    )
    if agent is not None:
        with suppress(RateLimited):  # The keys of the last fetch still apply.
            limit_attempts(session, f"keys:{agent.hex()}:{client_id}")
            return client.jwks_uri
    return None


def fetch_keys(egress: Egress, url: str) -> str | None:
    """Fetch a key set as JSON text. If it is unavailable or invalid, log why and return None."""
    return _fetch(egress, url, serialize_keys)


def _fetch(egress: Egress, url: str, parse: Callable[[dict[str, Any]], T]) -> T | None:
    try:
        return parse(_download(egress, url))
    except (EgressRefused, CallFailed) as error:
        reason = error.note
    except ValueError as error:
        reason = str(error)
    log.warning(
        "Could not use the metadata document or the keys of an OAuth client.",
        extra={
            "tag": "client_document_refused",
            "host": find_document_host(url),
            "cause": reason,
        },
    )
    return None


def _download(egress: Egress, url: str) -> dict[str, Any]:
    purpose = Purpose.CLIENT_DOCUMENT
    response = egress.send(
        "GET",
        url,
        headers={"Accept": "application/json"},
        purpose=purpose,
        total_seconds=TIMEOUT_SECONDS,
        tenant_id=ANONYMOUS,
    )
    if response.status != 200:
        raise ValueError(f"the response has the status {response.status}")
    if response.truncated:
        raise ValueError(f"the document is larger than {MAX_RESPONSE_BYTES[purpose]} bytes")
    try:
        return parse_json_object(response.body)
    except (ValueError, TypeError, RecursionError):
        raise ValueError("the document is not a JSON object with unique fields") from None


def _parse_document(url: str, document: dict[str, Any]) -> OAuthClient:
    if document.get("client_id") != url:
        raise ValueError("the document's client_id differs from its URL")
    uris = document.get("redirect_uris")
    if not isinstance(uris, list) or not all(isinstance(uri, str) for uri in uris):
        raise ValueError("the document's redirect_uris is not a list of strings")
    if "client_secret" in document:
        raise ValueError("the document is public, so it must not have a client_secret")
    return build_client(document)
