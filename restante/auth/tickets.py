"""Issue and redeem single-use tickets that authenticate event streams.

A browser's EventSource cannot send an Authorization header, so it presents a ticket instead. A
ticket is 256 random bits, stored as a SHA-256 hash, and works once on any node. It carries the
claims of the access token that requested it, so revoking that token or its read access also ends
the stream.
"""

from __future__ import annotations

from datetime import timedelta

from sqlalchemy import delete, insert, select
from sqlalchemy.orm import Session

from restante.auth.access_tokens import Claims
from restante.models.accounts import PrincipalKind
from restante.models.auth import GRANTED
from restante.models.notifications import SubscribeTicket
from restante.permissions.scopes import parse_scopes
from restante.storage.clock import database_now
from restante.storage.loading import change_rows
from restante.tokens import hash_secret, new_secret

TICKET_SECONDS = 30
_TICKET_PREFIX = "rstt_"


def issue_ticket(session: Session, claims: Claims) -> str:
    """Create a ticket for one stream of the token's agent. Only its hash is stored."""
    ticket = new_secret(_TICKET_PREFIX)
    session.execute(
        insert(SubscribeTicket).values(
            ticket_hash=hash_secret(ticket),
            recipient_id=claims.principal_id,
            credential_id=claims.credential_id,
            token_id=claims.token_id,
            kid=claims.kid,
            scopes=claims.scope,
            issued_at=claims.issued_at,
            token_expires_at=claims.expires_at,
            expires_at=database_now(session) + timedelta(seconds=TICKET_SECONDS),
        )
    )
    return ticket


def find_ticket(session: Session, recipient_id: bytes | None, ticket: str) -> Claims | None:
    """Return the claims behind a ticket, or None if it is unknown, expired or another agent's.

    If `recipient_id` is None, the ticket may belong to any agent.
    """
    row = session.execute(
        select(SubscribeTicket.__table__).where(
            SubscribeTicket.ticket_hash == hash_secret(ticket),
            SubscribeTicket.expires_at > database_now(session),
        )
    ).one_or_none()
    if row is None or recipient_id not in (None, row.recipient_id):
        return None
    return Claims(
        token_id=row.token_id,
        kid=row.kid,
        principal_id=row.recipient_id,
        kind=PrincipalKind.AGENT,
        credential_id=row.credential_id,
        scopes=parse_scopes(row.scopes.split(" ")),
        follows_grants=row.scopes == GRANTED,
        issued_at=row.issued_at,
        expires_at=row.token_expires_at,
    )


def consume_ticket(session: Session, ticket: str) -> bool:
    """Delete a ticket and return whether it was unused. Only one concurrent caller succeeds."""
    ticket_hash = hash_secret(ticket)
    statement = delete(SubscribeTicket).where(SubscribeTicket.ticket_hash == ticket_hash)
    return change_rows(session, statement) == 1
