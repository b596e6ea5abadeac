"""Refused calls in the audit: one entry a minute for each caller and kind, so that nobody can fill it.

A caller is known where a token of ours names him, good or not any more: his entries are in his
tenant's chain. All others are strangers, told apart by their network, and together have ten entries a
minute in the platform's chain: who floods with nonsense hides no refusal of somebody who is known.
The limits are each process's own; nothing is counted in the database, since that is what is spared.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from dataclasses import dataclass

from sqlalchemy import select
from sqlalchemy.exc import DBAPIError
from sqlalchemy.orm import Session

from restante.accounts.enrollment import named_client
from restante.audit.chain import record
from restante.audit.entries import Action, Entry, Origin, Outcome
from restante.auth.rate_limits import Rates, count_failure, network_of, refuse_guessers
from restante.errors import RateLimited, RestanteError
from restante.storage.tables.accounts import principal
from restante.storage.transaction import Database

# MERGED restante/identity/request_refusals

log = logging.getLogger("restante.identity")
SECONDS = 60.0
MOST_OF_STRANGERS = 10
"""Entries a minute and process."""


@dataclass(frozen=True, slots=True)
class RefusedCall:
    """A call that was refused. `known`: the public id of whom a token of ours names.

    `kind` tells refusals apart that are each worth an entry; `target`: the route; `why`: for a reader.
    """

    by: Origin
    known: str | None
    kind: str
    target: str
    why: str
    action: Action = Action.REQUEST_REFUSE


class Refusals:
    """Which refused calls are worth an entry. One per process."""

    def __init__(self, database: Database, *, clock: Callable[[], float] = time.monotonic) -> None:
        self._database = database
        self._known = Rates(1 / SECONDS, burst_seconds=SECONDS, clock=clock)
        self._strangers = Rates(1 / SECONDS, burst_seconds=SECONDS, clock=clock)
        self._of_strangers = Rates(MOST_OF_STRANGERS / SECONDS, burst_seconds=SECONDS, clock=clock)

    def note(self, refused: RefusedCall) -> None:
        """Write its entry, where one is due. The refusal stands whether or not that succeeds."""
        if not self._is_due(refused):
            return
        try:
            self._database.run(lambda session: _record(session, refused))
        except (RestanteError, DBAPIError) as error:
            log.warning(
                "Could not write a denied request to the audit log.",
                extra={
                    "verb": "refusal_not_audited",
                    "request_id": refused.by.request_id,
                    "cause": type(error).__name__,
                },
            )

    def _is_due(self, refused: RefusedCall) -> bool:
        try:
            if refused.known is not None:
                self._known.take(f"{refused.known} {refused.kind}".encode())
            else:
                self._strangers.take(f"{network_of(refused.by.address)} {refused.kind}".encode())
                self._of_strangers.take(b"")
        except RateLimited:
            return False
        return True


def _record(session: Session, refused: RefusedCall) -> None:
    """Its entry, in the chain of the tenant of whom the token names."""
    tenant_id = None
    if refused.known is not None:
        _, raw = named_client(refused.known)
        found = select(principal.c.tenant_id).where(principal.c.principal_id == raw)
        tenant_id = session.connection().execute(found).scalar()
    entry = Entry(
        tenant_id, refused.by, refused.action, refused.target, Outcome.REFUSED, refused.why
    )
    record(session, entry)


# MERGED restante/identity/token_refusals
# What the OAuth endpoints refuse: counted against guessing, and kept in the audit.
#
# Failures are counted per address only. Client ids are public, so a counter per client would let
# anyone lock a client out.

MOST_BAD_GRANTS = 100
"""Refresh tokens and device codes that are worth nothing, an address and minute."""
MOST_DEVICES = 60
"""Devices that begin to log in, an address and minute: the more codes there are, the sooner one is hit."""


@dataclass(frozen=True, slots=True)
class Attempt:
    """A request to an OAuth endpoint. `client` is the client id that it names, unverified."""

    client: str | None
    by: Origin

    @property
    def subjects(self) -> list[str]:
        """Return the counters that a failed authentication increments."""
        return [f"address:{network_of(self.by.address)}"]


def refuse_tired(session: Session, attempt: Attempt) -> None:
    """Raise RateLimited where too much has failed for this address within a minute."""
    refuse_guessers(session, attempt.subjects)
    refuse_guessers(session, [_grants(attempt)], most=MOST_BAD_GRANTS)


def note_failed_client(session: Session, attempt: Attempt) -> None:
    """A client could not be authenticated."""
    count_failure(session, attempt.subjects)
    record_refusal(session, attempt.client, "the client could not be authenticated", by=attempt.by)


def note_bad_grant(session: Session, attempt: Attempt) -> None:
    """A refresh token or device code was worth nothing; its verb has told the audit why."""
    count_failure(session, [_grants(attempt)])


def count_device(session: Session, attempt: Attempt) -> None:
    """A device begins to log in; RateLimited where too many did."""
    subjects = [f"device:{network_of(attempt.by.address)}"]
    refuse_guessers(session, subjects, most=MOST_DEVICES)
    count_failure(session, subjects)


def record_refusal(session: Session, client: str | None, why: str, *, by: Origin) -> None:
    """An entry with the tenant of the client that was named, if there is one."""
    _, raw = named_client(client or "")
    tenant_id = (
        session.connection()
        .execute(select(principal.c.tenant_id).where(principal.c.principal_id == raw))
        .scalar()
    )
    target = client if tenant_id is not None else None
    record(session, Entry(tenant_id, by, Action.TOKEN_REFUSE, target, Outcome.REFUSED, why))


def _grants(attempt: Attempt) -> str:
    return f"grant:{network_of(attempt.by.address)}"
