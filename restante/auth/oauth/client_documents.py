"""Fetch client ID metadata documents (draft-ietf-oauth-client-id-metadata-document).

Such a client uses an HTTPS URL as its `client_id`, and publishes its name and redirect URIs there.
Anyone can publish a document, so it proves only that its author controls the URL.
"""

from __future__ import annotations

import logging
from typing import Any
from urllib.parse import unquote

from restante.auth.access_tokens import parse_json_object
from restante.auth.oauth.device_flow import sanitize_text
from restante.auth.oauth.public_clients import PublicClient
from restante.egress.client import Egress
from restante.egress.errors import CallFailed, EgressRefused
from restante.egress.policy import MAX_RESPONSE_BYTES, Purpose
from restante.egress.url import parse_url

log = logging.getLogger("restante.identity")

MAX_URL_LENGTH = 512
TIMEOUT_SECONDS = 5.0
_MAX_NAME_LENGTH = 80


def get_document_host(client_id: str) -> str | None:
    """Return the host and port of a client id that is a metadata document's URL, or else None.

    The URL must use https and have a path without dot segments.
    """
    if len(client_id) > MAX_URL_LENGTH or not client_id.startswith("https://"):
        return None
    try:
        target = parse_url(client_id)
    except EgressRefused:
        return None
    path = unquote(target.path.partition("?")[0])
    return None if path == "/" or {".", ".."} & set(path.split("/")) else target.authority


def fetch_client(egress: Egress, client_id: str) -> PublicClient | None:
    """Fetch the document at `client_id`. Call this only for an administrator, outside a transaction.

    Returns:
        The client, or None if the document is unavailable or invalid. The reason is only logged,
        because it would let a tenant scan the server's network.
    """
    try:
        return _parse_document(client_id, _download(egress, client_id))
    except (EgressRefused, CallFailed) as error:
        reason = error.note
    except ValueError as error:
        reason = str(error)
    log.warning(
        "Could not use the metadata document of an OAuth client.",
        extra={
            "verb": "client_document_refused",
            "host": get_document_host(client_id),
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
    )
    if response.status != 200:
        raise ValueError(f"the response has the status {response.status}")
    if response.truncated:
        raise ValueError(f"the document is larger than {MAX_RESPONSE_BYTES[purpose]} bytes")
    try:
        return parse_json_object(response.body)
    except (ValueError, TypeError, RecursionError):
        raise ValueError("the document is not a JSON object with unique fields") from None


def _parse_document(url: str, document: dict[str, Any]) -> PublicClient:
    if document.get("client_id") != url:
        raise ValueError("the document's client_id differs from its URL")
    uris = document.get("redirect_uris")
    if not isinstance(uris, list) or not all(isinstance(uri, str) for uri in uris):
        raise ValueError("the document's redirect_uris is not a list of strings")
    if "client_secret" in document or not _can_be_public(document):
        raise ValueError("the client needs authentication, but only public clients are supported")
    name = document.get("client_name")
    name = sanitize_text(name, _MAX_NAME_LENGTH) if isinstance(name, str) else None
    return PublicClient(url, name or "Unnamed client", tuple(uris))


def _can_be_public(document: dict[str, Any]) -> bool:
    alternatives = document.get("token_endpoint_auth_methods_supported")
    return document.get("token_endpoint_auth_method", "none") == "none" or (
        isinstance(alternatives, list) and "none" in alternatives
    )
