"""Register the OAuth clients that log in through a browser.

These clients are public (RFC 6749, section 2.1) and belong to no tenant. A registration grants
nothing: it only says where authorization codes may be sent. A client that has a metadata document
needs no registration. See `client_documents`.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

import orjson
from sqlalchemy import delete, insert

from restante.accounts.approved_logins import list_client_logins, revoke_logins
from restante.accounts.names import check_name
from restante.audit.chain import record
from restante.audit.entries import Action, AuditContext
from restante.auth.oauth.redirect_uris import matches_redirect_uri, parse_redirect_uri
from restante.errors import NotFound, ValidationFailed
from restante.session import Session
from restante.storage.clock import database_now
from restante.storage.ids import Prefix, decode_id, encode_id, new_id
from restante.storage.loading import RowLoader, as_public_id
from restante.storage.pagination import Page, fetch_page
from restante.storage.tables.auth import authorization_code, oauth_client

MAX_REDIRECT_URIS = 20


@dataclass(frozen=True, slots=True)
class PublicClient:
    """A client that logs in through a browser.

    Attributes:
        client_id: `cli_…` for a registered client, or the URL of the client's metadata document.
        name: The name to display. If it comes from a metadata document, it is untrusted.
    """

    client_id: str
    name: str
    redirect_uris: tuple[str, ...]

    def allows_redirect(self, uri: str) -> bool:
        """Return whether an authorization response may be sent to this URI."""
        return any(matches_redirect_uri(uri, registered) for registered in self.redirect_uris)


_CLIENTS = RowLoader(
    PublicClient, oauth_client, client_id=as_public_id(oauth_client.c.client_id, Prefix.CLIENT)
)


def register_client(
    session: Session, name: str, redirect_uris: Sequence[str], *, audit: AuditContext
) -> PublicClient:
    """Register a client. Raises ValidationFailed if the name or a redirect URI is invalid."""
    check_name(name)
    uris = tuple(dict.fromkeys(redirect_uris))
    if not 1 <= len(uris) <= MAX_REDIRECT_URIS:
        raise ValidationFailed.at("/redirect_uris", f"must list 1 to {MAX_REDIRECT_URIS} URLs")
    for index, uri in enumerate(uris):
        try:
            parse_redirect_uri(uri)
        except ValueError as error:
            raise ValidationFailed.at(f"/redirect_uris/{index}", str(error)) from None
    raw_id = new_id()
    session.execute(
        insert(oauth_client).values(
            client_id=raw_id,
            name=name,
            redirect_uris=orjson.dumps(uris).decode(),
            created_at=database_now(session),
        )
    )
    client = PublicClient(encode_id(Prefix.CLIENT, raw_id), name, uris)
    reason = f"{name}: {' '.join(uris)}"
    record(session, None, audit, Action.CLIENT_CREATE, client.client_id, reason=reason)
    return client


def find_registered_client(session: Session, client_id: str) -> PublicClient | None:
    """Return the registered client with this id, or None."""
    raw_id = decode_id(Prefix.CLIENT, client_id)
    if raw_id is None:
        return None
    return _CLIENTS.first(session, _CLIENTS.select().where(oauth_client.c.client_id == raw_id))


def find_registered_client_by_name(session: Session, name: str) -> PublicClient | None:
    """Return the oldest registered client with this name, or None."""
    query = _CLIENTS.select().where(oauth_client.c.name == check_name(name))
    return _CLIENTS.first(session, query.order_by(oauth_client.c.client_id).limit(1))


def list_registered_clients(
    session: Session, *, limit: int, token: str | None = None
) -> Page[PublicClient]:
    """Return a page of clients, oldest first. Raises PageTokenInvalid."""
    list_key = ("oauth_clients",)
    query = _CLIENTS.select()
    page = fetch_page(
        session, query, list_key, by=oauth_client.c.client_id, limit=limit, token=token
    )
    return page.map(_CLIENTS.build)


def delete_registered_client(session: Session, client_id: str, *, audit: AuditContext) -> int:
    """Delete a client, revoke its logins in all tenants, and return their number.

    Raises:
        NotFound: No registered client has this id.
    """
    client = find_registered_client(session, client_id)
    if client is None:
        raise NotFound(f"No client has the ID {client_id!r}. Run `restante client list`.")
    raw_id = decode_id(Prefix.CLIENT, client_id)
    session.execute(delete(oauth_client).where(oauth_client.c.client_id == raw_id))
    session.execute(delete(authorization_code).where(authorization_code.c.client == client_id))
    record(session, None, audit, Action.CLIENT_REMOVE, client_id, reason=client.name)
    logins = list_client_logins(session, client_id)
    return len(revoke_logins(session, logins, f"of the deleted client {client_id}", audit=audit))
