"""Signing in by a link: the limit, the link, the session and the audit, as one verb."""

from __future__ import annotations

import hashlib
import secrets
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from enum import StrEnum

from sqlalchemy import delete, insert, update
from sqlalchemy.orm import Session

from restante.accounts.operators import Operator, OperatorStatus, operator_of, select_operators
from restante.audit.chain import record
from restante.audit.entries import IN_PROCESS, Action, Entry, Origin, Outcome
from restante.auth.login.sessions import Method, SignedIn, begin_session, end_session, prove_anew
from restante.auth.rate_limits import count_failure, network_of, refuse_guessers
from restante.errors import RestanteError
from restante.storage.clock import database_now
from restante.storage.tables.accounts import operator, sign_in_link

# MERGED restante/identity/sign_in_links
# One-time links: how operators sign in without an identity provider.
#
# A link is 256 random bits, kept as SHA-256, good once and not for long. Looking at it spends
# nothing, since scanners of mail open every address they see.

_LINK_PREFIX = "rstl_"  # so that scanners of repositories know one when they see it


class Purpose(StrEnum):
    """What a link was made for."""

    INVITE = "invite"
    SIGN_IN = "sign_in"


LIFE = {Purpose.INVITE: timedelta(days=3), Purpose.SIGN_IN: timedelta(minutes=15)}
"""How long a link is good."""


class Refusal(StrEnum):
    """Why a link lets nobody in."""

    UNKNOWN = "unknown"
    SPENT = "spent"
    EXPIRED = "expired"
    DISABLED = "disabled"


@dataclass(frozen=True, slots=True)
class Refused:
    """It does not let in; `operator` is whose it was, where it is known."""

    why: Refusal
    operator: Operator | None = None


class OperatorDisabled(RestanteError):
    """That operator is disabled: he cannot sign in."""


def make_link(session: Session, who: Operator, purpose: Purpose, *, by: Origin = IN_PROCESS) -> str:
    """A new link's secret. This is the only time it can be read. OperatorDisabled: he is."""
    if who.status is OperatorStatus.DISABLED:
        raise OperatorDisabled
    secret = _LINK_PREFIX + secrets.token_urlsafe(32)
    now = database_now(session)
    session.connection().execute(
        insert(sign_in_link).values(
            link_hash=_hashed(secret),
            purpose=purpose.value,
            operator_id=who.id,
            created_at=now,
            expires_at=now + LIFE[purpose],
        )
    )
    entry = Entry(who.tenant_id, by, Action.LINK_CREATE, who.public_id, reason=purpose.value)
    record(session, entry)
    return secret


def withdraw_links(session: Session, who: Operator) -> None:
    """Those of his that nobody has taken let nobody in any more."""
    session.connection().execute(
        delete(sign_in_link).where(
            sign_in_link.c.operator_id == who.id, sign_in_link.c.used_at.is_(None)
        )
    )


def look_at_link(session: Session, secret: str) -> Operator | Refused:
    """Whom a link would let in. Nothing is changed."""
    row = (
        session.connection()
        .execute(
            select_operators(sign_in_link.c.used_at, sign_in_link.c.expires_at)
            .join(sign_in_link, sign_in_link.c.operator_id == operator.c.operator_id)
            .where(sign_in_link.c.link_hash == _hashed(secret))
        )
        .one_or_none()
    )
    if row is None:
        return Refused(Refusal.UNKNOWN)
    who = operator_of(row)
    why = _why_not(who, row.used_at, row.expires_at, database_now(session))
    return who if why is None else Refused(why, who)


def take_link(session: Session, secret: str) -> Operator | Refused:
    """Spend a link, by compare-and-swap: of several at once, one is let in."""
    found = look_at_link(session, secret)
    if isinstance(found, Refused):
        return found
    connection = session.connection()
    taken = connection.execute(
        update(sign_in_link)
        .where(sign_in_link.c.link_hash == _hashed(secret), sign_in_link.c.used_at.is_(None))
        .values(used_at=database_now(session))
    )
    if not taken.rowcount:
        return Refused(Refusal.SPENT, found)
    now = database_now(session)
    let_in = connection.execute(
        update(operator)
        .where(
            operator.c.operator_id == found.id,
            operator.c.status != OperatorStatus.DISABLED.value,
        )
        .values(status=OperatorStatus.ACTIVE.value, signed_in_at=now)
    )
    return found if let_in.rowcount else Refused(Refusal.DISABLED, found)


def _why_not(
    who: Operator, used_at: datetime | None, expires_at: datetime, now: datetime
) -> Refusal | None:
    if used_at is not None:
        return Refusal.SPENT
    if expires_at <= now:
        return Refusal.EXPIRED
    return Refusal.DISABLED if who.status is OperatorStatus.DISABLED else None


def _hashed(secret: str) -> bytes:
    return hashlib.sha256(secret.encode("utf-8", "surrogatepass")).digest()


# MERGED restante/identity/sign_in

_REASONS = {
    Refusal.UNKNOWN: "no such link",
    Refusal.SPENT: "the link was used before",
    Refusal.EXPIRED: "the link is too old",
    Refusal.DISABLED: "the operator is disabled",
}


def sign_in_by_link(
    session: Session,
    secret: str,
    *,
    by: Origin,
    user_agent: str | None = None,
    instead_of: str | None = None,
) -> str | Refused:
    """The cookie's value of a new session, always another than before; `instead_of` ends with it.

    A refusal is counted for `by.address` and is in the audit; RateLimited after twenty in a minute.
    """
    subjects = limited(by.address)
    refuse_guessers(session, subjects)
    who = take_link(session, secret)
    if isinstance(who, Refused):
        count_failure(session, subjects)
        _record_refusal(session, who, by)
        return who
    if instead_of is not None:
        end_session(session, instead_of, by=by)
    own = replace(by, actor=who.actor)
    return begin_session(session, who, method=Method.LINK, user_agent=user_agent, by=own)


def prove_by_link(session: Session, who: SignedIn, secret: str, *, by: Origin) -> str | Refused:
    """The cookie's new value of a session whose operator has proved by a link of his that it is he.

    A link of another's is not spent.
    """
    refuse_guessers(session, limited(by.address))
    found = look_at_link(session, secret)
    if isinstance(found, Operator):
        other = Refused(Refusal.UNKNOWN, found)
        found = take_link(session, secret) if found.id == who.operator.id else other
    if isinstance(found, Refused):
        count_failure(session, limited(by.address))
        _record_refusal(session, found, by)
        return found
    return prove_anew(session, who, by=by)


def limited(address: str | None) -> list[str]:
    """What failed sign-ins from there are counted for."""
    return [f"signin:{network_of(address)}"]


def _record_refusal(session: Session, refused: Refused, by: Origin) -> None:
    who = refused.operator
    record(
        session,
        Entry(
            who.tenant_id if who else None,
            by,
            Action.SIGNIN_REFUSE,
            who.public_id if who else None,
            outcome=Outcome.REFUSED,
            reason=_REASONS[refused.why],
        ),
    )
