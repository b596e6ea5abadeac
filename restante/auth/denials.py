"""Record denied requests in the audit log, and throttle failures at the OAuth endpoints.

A denial goes to the audit chain of the tenant whose client it concerns, and otherwise to the
platform's chain. `restante.audit.repeats` keeps repeated denials from flooding the log.

The OAuth endpoints count failures in the database, per IP address only. Client ids are public, so a
counter per client would let anyone lock a client out.
"""

from __future__ import annotations

import logging
from dataclasses import dataclass

from sqlalchemy.exc import DBAPIError
from sqlalchemy.orm import Session

from restante.accounts.enrollment import parse_client_id
from restante.accounts.names import find_client_tenant_id
from restante.audit.chain import record_entry, record_refusal
from restante.audit.entries import Action, AuditContext, AuditOutcome, NewAuditEntry
from restante.audit.repeats import RepeatSummarizer
from restante.auth.rate_limits import limit_attempts
from restante.cache import LRUCache
from restante.egress.addresses import get_network
from restante.errors import RestanteError
from restante.storage.transaction import Database

log = logging.getLogger("restante.identity")
MAX_CACHED_CALLERS = 10_000


@dataclass(frozen=True, slots=True)
class DeniedRequest:
    """A denied request.

    Attributes:
        caller_id: The public id of the principal that the token names, or None if the caller is
            anonymous.
        target: The route that was requested.
        reason: An explanation for readers of the audit log.
    """

    audit: AuditContext
    caller_id: str | None
    target: str
    reason: str
    action: Action = Action.REQUEST_REFUSE


class DenialRecorder:
    """A writer of audit entries for denied requests. A repeated denial runs no statement."""

    def __init__(self, database: Database, repeats: RepeatSummarizer) -> None:
        self._database = database
        self._repeats = repeats
        self._tenant_ids: LRUCache[str, bytes] = LRUCache(MAX_CACHED_CALLERS)

    def record(self, denial: DeniedRequest) -> None:
        """Audit a denial in a transaction of its own. A failed write is logged, not raised."""
        try:
            self._record(denial)
        except (RestanteError, DBAPIError) as error:
            log.warning(
                "Could not write a denied request to the audit log.",
                extra={
                    "tag": "refusal_not_audited",
                    "request_id": denial.audit.request_id,
                    "cause": type(error).__name__,
                },
            )

    def _record(self, denial: DeniedRequest) -> None:
        tenant_id = None if denial.caller_id is None else self._load_tenant_id(denial.caller_id)
        entry = NewAuditEntry(
            tenant_id,
            denial.audit,
            denial.action,
            denial.target,
            AuditOutcome.REFUSED,
            denial.reason,
        )
        if self._repeats.is_repeat(entry):
            self._repeats.count(entry, written=False)
        else:
            self._database.run(lambda session: record_entry(session, entry))

    def _load_tenant_id(self, caller_id: str) -> bytes | None:
        tenant_id = self._tenant_ids.get(caller_id)
        if tenant_id is None and (
            tenant_id := self._database.run(lambda s: _find_tenant_id(s, caller_id))
        ):
            self._tenant_ids.put(caller_id, tenant_id)
        return tenant_id


WRONG_CREDENTIALS = "client authentication failed"
"""The audit reason for an unknown secret or key."""
MAX_INVALID_GRANTS = 100
"""The limit on invalid refresh tokens and device codes, per IP address and minute."""
MAX_DEVICE_LOGINS = 60
"""The limit on new device logins per IP address and minute. More open codes are easier to guess."""


@dataclass(frozen=True, slots=True)
class OAuthAttempt:
    """A request to an OAuth endpoint. `client` is the client id that it names, unverified."""

    client: str | None
    audit: AuditContext


def count_wrong_secret(session: Session, attempt: OAuthAttempt) -> None:
    """Count a wrong secret or assertion. Raises RateLimited if the address has sent too many."""
    limit_attempts(session, f"address:{get_network(attempt.audit.address)}")


def count_invalid_grant(session: Session, attempt: OAuthAttempt) -> None:
    """Count an invalid refresh token or code. Raises RateLimited if the address has sent too many."""
    limit_attempts(session, f"grant:{get_network(attempt.audit.address)}", limit=MAX_INVALID_GRANTS)


def count_device_login(
    session: Session, attempt: OAuthAttempt, *, authenticated: bool, from_web_page: bool
) -> None:
    """Count the start of a device login. Raises RateLimited if the caller has started too many.

    Any web page can send this request, so pages do not share the limit of their visitor's programs.
    """
    caller = attempt.client if authenticated else get_network(attempt.audit.address)
    kind = "device_page" if from_web_page else "device"
    limit_attempts(session, f"{kind}:{caller}", limit=MAX_DEVICE_LOGINS)


def record_token_denial(
    session: Session, client: str | None, reason: str, *, audit: AuditContext
) -> None:
    """Audit a rejected token request, under the named client's tenant if that client exists."""
    tenant_id = _find_tenant_id(session, client)
    target = client if tenant_id is not None else None
    record_refusal(session, tenant_id, audit, Action.TOKEN_REFUSE, target, reason=reason)


def _find_tenant_id(session: Session, client: str | None) -> bytes | None:
    _, principal_id = parse_client_id(client or "")
    return find_client_tenant_id(session, principal_id)
