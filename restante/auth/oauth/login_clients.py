"""Store the OAuth clients that log in through a browser.

A client is registered by the server's administrator, registers itself (RFC 7591), or is copied from
its metadata document (see `client_documents`). The last two kinds are unverified, and expire.

A client belongs to no tenant, and its row grants nothing. It only says where authorization codes
may be sent, and how the client authenticates when it redeems them.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from datetime import timedelta
from typing import Any
from urllib.parse import unquote

import orjson
from sqlalchemy import ColumnElement, Update, delete, func, or_, select, update
from sqlalchemy.orm import Session

from restante.accounts.names import check_name
from restante.audit.chain import record
from restante.audit.entries import Action, AuditContext
from restante.auth.approved_logins import list_client_logins, revoke_logins
from restante.auth.oauth.device_flow import sanitize_text
from restante.auth.oauth.redirect_uris import matches_redirect_uri, parse_redirect_uri
from restante.auth.rate_limits import limit_attempts
from restante.egress.addresses import get_network
from restante.egress.errors import EgressRefused
from restante.egress.url import parse_url
from restante.errors import NotFound, ValidationFailed
from restante.ids import Prefix, decode_id, encode_id, new_id
from restante.models.auth import AuthorizationCode, OAuthClient
from restante.storage.clock import database_now
from restante.storage.loading import change_rows
from restante.storage.pagination import Page, fetch_page
from restante.storage.transaction import retry_on_duplicate
from restante.tokens import hash_secret

MAX_REDIRECT_URIS = 20
MAX_URL_LENGTH = 512
MAX_REGISTRATIONS_PER_MINUTE = 60
MAX_UNUSED_CLIENTS = 1_000
UNUSED_LIFETIME = timedelta(days=1)
APPROVED_LIFETIME = timedelta(days=365)
"""This outlasts a login, because a client reuses its ID for the next one."""
_MAX_NAME_LENGTH = 80


def allows_redirect(client: OAuthClient, uri: str) -> bool:
    """Return whether an authorization response may be sent to this URI."""
    return any(matches_redirect_uri(uri, registered) for registered in client.redirect_uris)


_METADATA = ("client_id", "name", "redirect_uris", "is_public", "secret_hash", "jwks", "jwks_uri")
_IS_OPENED = OAuthClient.network.like("tenant:%")
_VERIFIED = select(OAuthClient).where(OAuthClient.expires_at.is_(None))


def find_document_host(client_id: str) -> str | None:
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


def get_row_id(client_id: str) -> bytes:
    """Return the 16 bytes under which a client is stored."""
    return decode_id(Prefix.CLIENT, client_id) or hash_secret(client_id)[:16]


def check_redirect_uris(uris: object) -> tuple[str, ...]:
    """Return the distinct redirect URIs in a list. Raises ValidationFailed."""
    if not isinstance(uris, list | tuple) or not 1 <= len(uris) <= MAX_REDIRECT_URIS:
        raise ValidationFailed.at("/redirect_uris", f"must list 1 to {MAX_REDIRECT_URIS} URLs")
    for index, uri in enumerate(uris):
        try:
            parse_redirect_uri(uri if isinstance(uri, str) else "")
        except ValueError as error:
            raise ValidationFailed.at(f"/redirect_uris/{index}", str(error)) from None
    return tuple(dict.fromkeys(uris))


def build_client(metadata: dict[str, Any]) -> OAuthClient:
    """Build an unsaved, unverified client from its metadata (RFC 7591, section 2).

    Raises:
        ValueError: The keys are invalid, or the client has no way to authenticate.
    """
    name, secret, keys, url = map(
        metadata.get, ("client_name", "client_secret", "jwks", "jwks_uri")
    )
    alternatives = metadata.get("token_endpoint_auth_methods_supported")
    methods = alternatives if isinstance(alternatives, list) else []
    preferred = metadata.get("token_endpoint_auth_method", None if methods else "none")
    is_public = "none" in (preferred, *methods)
    if url is not None and not (isinstance(url, str) and find_document_host(url)):
        raise ValueError("jwks_uri must be an https URL with a path")
    if not (is_public or secret or keys or url):
        raise ValueError("token_endpoint_auth_method must be none, unless jwks or jwks_uri is set")
    return OAuthClient(
        client_id=metadata["client_id"],
        name=sanitize_text(name if isinstance(name, str) else "", _MAX_NAME_LENGTH)
        or "Unnamed client",
        redirect_uris=tuple(filter(str.isascii, metadata["redirect_uris"])),
        is_public=is_public,
        secret_hash=hash_secret(secret) if secret else None,
        jwks=serialize_keys(keys) if keys else None,
        jwks_uri=url,
    )


def serialize_keys(jwks: Any) -> str:
    """Return a key set (RFC 7517) as JSON text. Raises ValueError unless it has only public keys."""
    with suppress(TypeError, KeyError, AttributeError):
        if not any(key.keys() & {"d", "k"} for key in jwks["keys"]):
            return orjson.dumps(jwks).decode()
    raise ValueError("jwks must be an object whose field keys lists public keys")


def register_client(
    session: Session, name: str, redirect_uris: Sequence[str], *, audit: AuditContext
) -> OAuthClient:
    """Register a client. Raises ValidationFailed if the name or a redirect URI is invalid."""
    check_name(name)
    uris = check_redirect_uris(redirect_uris)
    client_id = encode_id(Prefix.CLIENT, new_id())
    client = OAuthClient(client_id=client_id, name=name, redirect_uris=uris, is_public=True)
    client = _insert(session, client, verified=True)
    reason = f"{name}: {' '.join(uris)}"
    record(session, None, audit, Action.CLIENT_CREATE, client.client_id, reason=reason)
    return client


def save_self_registered(session: Session, client: OAuthClient, address: str | None) -> None:
    """Store a client that registered itself. Raises RateLimited."""
    network = get_network(address)
    limit_attempts(session, f"register:{network}", limit=MAX_REGISTRATIONS_PER_MINUTE)
    # One caller can own thousands of IPv6 networks, so here a whole /32 counts as one.
    _insert(session, client, network=":".join(network.split(":")[:2]))
    _evict_excess(session, ~_IS_OPENED)


def limit_logins(session: Session, tenant_id: bytes) -> None:
    """Count a login that a tenant starts, which can fetch and store a client. Raises RateLimited."""
    limit_attempts(session, f"authorize:{tenant_id.hex()}", limit=MAX_REGISTRATIONS_PER_MINUTE)


def keep_opened_client(session: Session, client_id: str, tenant_id: bytes) -> None:
    """Count an unapproved client for the tenant that opened it, so that no stranger can evict it."""
    keep_client(session, client_id, UNUSED_LIFETIME, network=f"tenant:{tenant_id.hex()}")
    _evict_excess(session, _IS_OPENED)


def _evict_excess(session: Session, pool: ColumnElement[bool]) -> None:
    """Limit a pool of unapproved clients to `MAX_UNUSED_CLIENTS`.

    Refusing clients when there are too many would let a flood lock everyone out. Instead, the
    network or tenant with the most loses its oldest ones.
    """
    counts = session.execute(
        select(OAuthClient.network, func.count())
        .where(OAuthClient.network.is_not(None), pool)
        .group_by(OAuthClient.network)
        .order_by(func.count().desc(), func.min(OAuthClient.expires_at))
    ).all()
    if (excess := sum(count for _, count in counts) - MAX_UNUSED_CLIENTS) > 0:
        is_busiest = OAuthClient.network == counts[0].network
        query = select(OAuthClient.row_id).where(is_busiest).order_by(OAuthClient.expires_at)
        oldest = session.scalars(query.limit(excess)).all()
        session.execute(delete(OAuthClient).where(is_busiest, OAuthClient.row_id.in_(oldest)))


def save_document(session: Session, client: OAuthClient) -> None:
    """Store or update the copy of a client's metadata document."""
    values = _serialize(client)
    if client.jwks_uri is not None:
        del values["jwks"]  # Other logins still need the keys that were fetched last.
    if not change_rows(session, _update(client.client_id).values(values)):
        with retry_on_duplicate():
            _insert(session, client)


def save_keys(session: Session, client_id: str, jwks: str) -> None:
    """Store the keys that were fetched from a client's `jwks_uri`."""
    session.execute(_update(client_id).values(jwks=jwks))


def keep_client(
    session: Session, client_id: str, lifetime: timedelta, network: str | None = None
) -> None:
    """Keep an unverified client for at least `lifetime`. With a `network`, it can be evicted."""
    until = database_now(session) + lifetime
    statement = _update(client_id).where(OAuthClient.expires_at <= until)
    session.execute(statement.values(expires_at=until, network=network))


def _update(client_id: str) -> Update:
    return update(OAuthClient).filter_by(row_id=get_row_id(client_id))


def _serialize(client: OAuthClient) -> dict[str, Any]:
    return {name: getattr(client, name) for name in _METADATA}


def _insert(
    session: Session, client: OAuthClient, network: str | None = None, *, verified: bool = False
) -> OAuthClient:
    """Store a copy of an unsaved client, so that a retried transaction can use the original again."""
    now = database_now(session)
    stored = OAuthClient(
        **_serialize(client),
        row_id=get_row_id(client.client_id),
        network=network,
        created_at=now,
        expires_at=None if verified else now + UNUSED_LIFETIME,
    )
    session.add(stored)
    session.flush()
    return stored


def find_login_client(session: Session, client_id: str) -> OAuthClient | None:
    """Return the client with this id, or None if it is unknown or has expired."""
    if decode_id(Prefix.CLIENT, client_id) is None and find_document_host(client_id) is None:
        return None
    is_live = or_(OAuthClient.expires_at.is_(None), OAuthClient.expires_at > database_now(session))
    query = select(OAuthClient).where(
        OAuthClient.row_id == get_row_id(client_id), OAuthClient.client_id == client_id
    )
    return session.scalar(query.where(is_live))


def find_registered_client_by_name(session: Session, name: str) -> OAuthClient | None:
    """Return the oldest verified client with this name, or None."""
    query = _VERIFIED.where(OAuthClient.name == check_name(name))
    return session.scalar(query.order_by(OAuthClient.row_id).limit(1))


def list_registered_clients(
    session: Session, *, limit: int, token: str | None = None
) -> Page[OAuthClient]:
    """Return a page of verified clients, oldest first. Raises PageTokenInvalid."""
    list_key = ("oauth_clients",)
    page = fetch_page(session, _VERIFIED, list_key, by=OAuthClient.row_id, limit=limit, token=token)
    return page.map(lambda row: row[0])


def delete_registered_client(session: Session, client_id: str, *, audit: AuditContext) -> int:
    """Delete a client, revoke its logins in all tenants, and return their number.

    Raises:
        NotFound: No registered client has this id.
    """
    client = find_login_client(session, client_id)
    if client is None or find_document_host(client_id):
        raise NotFound(f"No client has the ID {client_id!r}. Run `restante client list`.")
    session.execute(delete(OAuthClient).where(OAuthClient.row_id == get_row_id(client_id)))
    session.execute(delete(AuthorizationCode).where(AuthorizationCode.client == client_id))
    record(session, None, audit, Action.CLIENT_REMOVE, client_id, reason=client.name)
    logins = list_client_logins(session, client_id)
    return len(revoke_logins(session, logins, f"of the deleted client {client_id}", audit=audit))
