"""Record denied requests in the audit log, and throttle failures at the OAuth endpoints.

`DenialRecorder` writes at most one entry a minute for each caller and kind of denial, so that no
caller can flood the log. A caller is identified if a token that this server signed names them, even
if the token is no longer valid. Their entries go to their tenant's audit chain. Anonymous callers
are distinguished by network and share ten entries a minute in the platform's chain, so a flood of
invalid requests cannot hide the denial of an identified caller. These limits are kept in each
process, because their purpose is to spare the database.

The OAuth endpoints count failures in the database, per IP address only. Client ids are public, so a
counter per client would let anyone lock a client out.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from dataclasses import dataclass

from sqlalchemy import select
from sqlalchemy.exc import DBAPIError
from sqlalchemy.orm import Session

from restante.accounts.enrollment import parse_client_id
from restante.audit.chain import record
from restante.audit.entries import Action, AuditContext, AuditEntry, AuditOutcome
from restante.auth.rate_limits import RateLimiter, check_failure_limit, count_failure, get_network
from restante.errors import RateLimited, RestanteError
from restante.storage.tables.accounts import principal
from restante.storage.transaction import Database

log = logging.getLogger("restante.identity")
WINDOW_SECONDS = 60.0
MAX_ANONYMOUS_ENTRIES = 10
"""The number of audit entries per minute and process that all anonymous callers share."""


@dataclass(frozen=True, slots=True)
class DeniedRequest:
    """A denied request.

    Attributes:
        caller_id: The public id of the principal that the token names, or None if the caller is
            anonymous.
        kind: The category of the denial. Each category is throttled separately.
        target: The route that was requested.
        reason: An explanation for readers of the audit log.
    """

    audit: AuditContext
    caller_id: str | None
    kind: str
    target: str
    reason: str
    action: Action = Action.REQUEST_REFUSE


class DenialRecorder:
    """A per-process, rate-limited writer of audit entries for denied requests."""

    def __init__(self, database: Database, *, clock: Callable[[], float] = time.monotonic) -> None:
        self._database = database
        self._per_caller = RateLimiter(
            1 / WINDOW_SECONDS, burst_seconds=WINDOW_SECONDS, clock=clock
        )
        self._per_network = RateLimiter(
            1 / WINDOW_SECONDS, burst_seconds=WINDOW_SECONDS, clock=clock
        )
        self._all_anonymous = RateLimiter(
            MAX_ANONYMOUS_ENTRIES / WINDOW_SECONDS, burst_seconds=WINDOW_SECONDS, clock=clock
        )

    def record(self, denial: DeniedRequest) -> None:
        """Write an audit entry unless it is throttled. A failed write is logged, not raised."""
        if not self._should_record(denial):
            return
        try:
            self._database.run(lambda session: _write_entry(session, denial))
        except (RestanteError, DBAPIError) as error:
            log.warning(
                "Could not write a denied request to the audit log.",
                extra={
                    "verb": "refusal_not_audited",
                    "request_id": denial.audit.request_id,
                    "cause": type(error).__name__,
                },
            )

    def _should_record(self, denial: DeniedRequest) -> bool:
        try:
            if denial.caller_id is not None:
                self._per_caller.acquire(f"{denial.caller_id} {denial.kind}".encode())
            else:
                self._per_network.acquire(
                    f"{get_network(denial.audit.address)} {denial.kind}".encode()
                )
                self._all_anonymous.acquire(b"")
        except RateLimited:
            return False
        return True


def _write_entry(session: Session, denial: DeniedRequest) -> None:
    """Write the entry to the chain of the caller's tenant, or else to the platform's chain."""
    tenant_id = None
    if denial.caller_id is not None:
        _, principal_id = parse_client_id(denial.caller_id)
        query = select(principal.c.tenant_id).where(principal.c.principal_id == principal_id)
        tenant_id = session.connection().execute(query).scalar()
    entry = AuditEntry(
        tenant_id, denial.audit, denial.action, denial.target, AuditOutcome.REFUSED, denial.reason
    )
    record(session, entry)


MAX_INVALID_GRANTS = 100
"""The limit on invalid refresh tokens and device codes, per IP address and minute."""
MAX_DEVICE_LOGINS = 60
"""The limit on new device logins per IP address and minute. More open codes are easier to guess."""


@dataclass(frozen=True, slots=True)
class OAuthAttempt:
    """A request to an OAuth endpoint. `client` is the client id that it names, unverified."""

    client: str | None
    audit: AuditContext

    @property
    def subjects(self) -> list[str]:
        """Return the counters that a failed authentication increments."""
        return [f"address:{get_network(self.audit.address)}"]


def check_oauth_limits(session: Session, attempt: OAuthAttempt) -> None:
    """Raise RateLimited if this IP address has had too many failures within a minute."""
    check_failure_limit(session, attempt.subjects)
    check_failure_limit(session, [_grant_subject(attempt)], limit=MAX_INVALID_GRANTS)


def record_failed_client(session: Session, attempt: OAuthAttempt) -> None:
    """Count and audit a failed client authentication."""
    count_failure(session, attempt.subjects)
    record_token_denial(
        session, attempt.client, "client authentication failed", audit=attempt.audit
    )


def count_invalid_grant(session: Session, attempt: OAuthAttempt) -> None:
    """Count an invalid refresh token or device code. The operation that rejected it has audited it."""
    count_failure(session, [_grant_subject(attempt)])


def count_device_login(session: Session, attempt: OAuthAttempt) -> None:
    """Count the start of a device login. Raises RateLimited if the address has started too many."""
    subjects = [f"device:{get_network(attempt.audit.address)}"]
    check_failure_limit(session, subjects, limit=MAX_DEVICE_LOGINS)
    count_failure(session, subjects)


def record_token_denial(
    session: Session, client: str | None, reason: str, *, audit: AuditContext
) -> None:
    """Audit a rejected token request, under the named client's tenant if that client exists."""
    _, principal_id = parse_client_id(client or "")
    tenant_id = (
        session.connection()
        .execute(select(principal.c.tenant_id).where(principal.c.principal_id == principal_id))
        .scalar()
    )
    target = client if tenant_id is not None else None
    record(
        session,
        AuditEntry(tenant_id, audit, Action.TOKEN_REFUSE, target, AuditOutcome.REFUSED, reason),
    )


def _grant_subject(attempt: OAuthAttempt) -> str:
    return f"grant:{get_network(attempt.audit.address)}"
