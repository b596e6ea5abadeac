"""Who comes back from the identity provider: let in, let on, or turned away. One verb for each.

Each refusal is in the audit, and is counted for the address it came from but where the provider is
at fault.
"""

from __future__ import annotations

import hashlib
import logging
from collections.abc import Mapping
from dataclasses import dataclass, replace
from datetime import UTC
from enum import StrEnum
from typing import Any, TypeAlias

from sqlalchemy import delete, update
from sqlalchemy.exc import IntegrityError
from sqlalchemy.orm import Session

from restante.accounts.operators import (
    Operator,
    OperatorStatus,
    change_role,
    check_email,
    invite,
    operator_of,
    select_operators,
)
from restante.accounts.tenants import find_tenant
from restante.audit.chain import record
from restante.audit.entries import Action, Actor, ActorKind, Entry, Origin, Outcome
from restante.auth.login.links import limited
from restante.auth.login.oidc_client import SKEW_SECONDS
from restante.auth.login.oidc_settings import Groups
from restante.auth.login.oidc_state import Journey, Lost
from restante.auth.login.sessions import (
    Method,
    SignedIn,
    begin_session,
    change_operator,
    end_session,
    prove_anew,
    resume_session,
)
from restante.auth.rate_limits import count_failure
from restante.errors import NotFound, ValidationFailed
from restante.permissions.roles import Role
from restante.storage.clock import database_now
from restante.storage.tables.accounts import operator, operator_session, sign_in_link
from restante.storage.transaction import Repeat

# MERGED restante/identity/oidc/people
# Who somebody is here whom the identity provider vouches for.
#
# A person is a subject of an issuer. An address of his counts once, when the provider says that it is
# verified: it binds the operators who were invited by it, and from then on only the subject counts, so
# that whoever is given the address later is nobody here. Where groups are configured they decide alone.


class Stranger(StrEnum):
    """Why a person is nobody here."""

    NO_EMAIL = "no_email"
    UNVERIFIED = "unverified"
    UNKNOWN = "unknown"
    TAKEN = "taken"  # the address is an operator's who is another person
    NO_GROUP = "no_group"
    DISABLED = "disabled"


@dataclass(frozen=True, slots=True)
class Person:
    """Whom the provider vouches for. `email` as it was said; `groups` where they are asked for."""

    issuer: str
    subject: str
    email: str | None = None
    email_verified: bool = False
    groups: frozenset[str] = frozenset()

    @property
    def key(self) -> bytes:
        """What an operator is bound to."""
        return subject_key(self.issuer, self.subject)

    @property
    def address(self) -> str | None:
        """The address as operators are kept by; None where there is none that counts."""
        if self.email is None or not self.email_verified:
            return None
        try:
            return check_email(self.email)
        except ValidationFailed:
            return None


def person_of(issuer: str, claims: Mapping[str, Any], *, groups_claim: str | None = None) -> Person:
    """The person of verified claims. Only `true` is verified; groups are a list of words, or one."""
    email = claims.get("email")
    told = claims.get(groups_claim) if groups_claim else None
    listed = [told] if isinstance(told, str) else told
    return Person(
        issuer=issuer,
        subject=claims["sub"],
        email=email if isinstance(email, str) else None,
        email_verified=claims.get("email_verified") is True,
        groups=frozenset(one for one in listed if isinstance(one, str))
        if isinstance(listed, list)
        else frozenset(),
    )


def operators_bound_to(session: Session, key: bytes, *where: Any) -> list[Operator]:
    """A person's operators."""
    return _found(session, operator.c.oidc_hash == key, *where)


def operators_named(session: Session, address: str) -> list[Operator]:
    """Those of an address as it is kept, in any tenant."""
    return _found(session, operator.c.email == address)


def invited_operators(session: Session, person: Person, by: Origin) -> list[Operator] | Stranger:
    """The active operators of a person, bound now where he was invited by his verified address."""
    bound = operators_bound_to(session, person.key)
    address = person.address
    named = operators_named(session, address) if address else []
    tenants = {one.tenant_id for one in bound}
    free = [one for one in named if one.subject_key is None and one.tenant_id not in tenants]
    for one in free:
        if one.status is not OperatorStatus.DISABLED:
            bind(session, one, person, by)
    mine = bound + free
    if not mine:
        if named:
            return Stranger.TAKEN
        return Stranger.UNKNOWN if address else no_address(person)
    active = [one for one in mine if one.status is not OperatorStatus.DISABLED]
    return active or Stranger.DISABLED


def bind(session: Session, who: Operator, person: Person, by: Origin) -> None:
    """From now on he is this subject. Links that wait for him are gone: the provider is his way in."""
    connection = session.connection()
    try:
        bound = connection.execute(
            update(operator)
            .where(operator.c.operator_id == who.id, operator.c.oidc_hash.is_(None))
            .values(oidc_issuer=person.issuer, oidc_subject=person.subject, oidc_hash=person.key)
        )
    except IntegrityError:
        raise Repeat from None
    if not bound.rowcount:
        raise Repeat
    connection.execute(
        delete(sign_in_link).where(
            sign_in_link.c.operator_id == who.id, sign_in_link.c.used_at.is_(None)
        )
    )
    reason = f"{who.email} is {person.subject} of {person.issuer}"
    record(session, Entry(who.tenant_id, by, Action.OPERATOR_BIND, who.public_id, reason=reason))


def subject_key(issuer: str, subject: str) -> bytes:
    """SHA-256 of issuer, NUL, subject."""
    return hashlib.sha256(f"{issuer}\0{subject}".encode("utf-8", "surrogatepass")).digest()


def no_address(person: Person) -> Stranger:
    """Why there is no address to go by."""
    return Stranger.NO_EMAIL if person.email is None else Stranger.UNVERIFIED


def _found(session: Session, *where: Any) -> list[Operator]:
    rows = session.connection().execute(
        select_operators().where(*where).order_by(operator.c.operator_id)
    )
    return [operator_of(row) for row in rows]


# MERGED restante/identity/oidc/groups
# Who is what here by the groups that the identity provider says he is in.
#
# The groups decide alone: who is in none has no way in, and what they say of his role holds from his
# next sign-in on. Operators are made at their first.

log = logging.getLogger("restante.oidc")
_RANK = {Role.OPERATOR: 0, Role.TENANT_ADMIN: 1, Role.PLATFORM_ADMIN: 2}


def grouped_operators(
    session: Session, person: Person, groups: Groups, by: Origin
) -> list[Operator] | Stranger:
    """The active operators of a person, as his groups have it now."""
    roles = _roles(session, person, groups)
    bound = operators_bound_to(session, person.key)
    for one in bound:
        if one.tenant_id not in roles:
            _shut_out(session, one, by)
    if not roles:
        return Stranger.NO_GROUP
    there = {one.tenant_id: one for one in bound}
    found: list[Operator] = []
    why = Stranger.DISABLED
    for tenant_id, role in roles.items():
        who = there.get(tenant_id) or _newcomer(session, person, tenant_id, role=role, by=by)
        if isinstance(who, Stranger):
            why = who
        elif who.status is not OperatorStatus.DISABLED:
            found.append(who if who.role is role else change_role(session, who, role, by=by))
    return sorted(found, key=lambda one: one.id) or why


def _shut_out(session: Session, who: Operator, by: Origin) -> None:
    """What he was let in to ends, and no other session of the person changes to him."""
    connection = session.connection()
    ended = connection.execute(
        delete(operator_session).where(operator_session.c.operator_id == who.id)
    )
    if ended.rowcount:
        reason = "in no group that has a role here any more"
        entry = Entry(who.tenant_id, by, Action.SESSION_REVOKE, who.public_id, reason=reason)
        record(session, entry)
    connection.execute(
        update(operator).where(operator.c.operator_id == who.id).values(signed_in_at=None)
    )


def _roles(session: Session, person: Person, groups: Groups) -> dict[bytes | None, Role]:
    """His role in each tenant (None: on the platform); of several the one that may more."""
    roles: dict[bytes | None, Role] = {}
    for group in sorted(person.groups & groups.places.keys()):
        for place in groups.places[group]:
            try:
                tenant_id = None if place.tenant is None else find_tenant(session, place.tenant).id
            except NotFound:
                log.warning(
                    "An OIDC group is mapped to a tenant that does not exist.",
                    extra={"verb": "oidc_group_without_tenant", "tenant": place.tenant},
                )
                continue
            held = roles.get(tenant_id, place.role)
            roles[tenant_id] = max(held, place.role, key=lambda role: _RANK[role])
    return roles


def _newcomer(
    session: Session, person: Person, tenant_id: bytes | None, *, role: Role, by: Origin
) -> Operator | Stranger:
    """Somebody who is there for the first time: whom the tenant knows by his address, or a new one."""
    address = person.address
    if address is None:
        return no_address(person)
    named = [one for one in operators_named(session, address) if one.tenant_id == tenant_id]
    if named and named[0].subject_key is not None:
        return Stranger.TAKEN
    if named and named[0].status is OperatorStatus.DISABLED:
        return Stranger.DISABLED
    one = named[0] if named else invite(session, tenant_id, email=address, role=role, by=by)
    bind(session, one, person, by)
    return one


# MERGED restante/identity/oidc/arrivals


class Fault(StrEnum):
    """What else may be wrong with an arrival."""

    DENIED = "denied"  # the provider says no, or the person did there
    PROVIDER = "provider"  # it could not be asked
    TOKEN = "token"  # what it answered does not hold
    SESSION_OVER = "session_over"
    OTHER_PERSON = "other_person"
    NOT_ANEW = "not_anew"


Why: TypeAlias = Lost | Stranger | Fault
_WORDS: dict[Why, str] = {
    Lost.OVER: "a sign-in that was not begun, is over or has come back before",
    Lost.OTHER_BROWSER: "a sign-in that another browser began",
    Stranger.NO_EMAIL: "the provider names no e-mail",
    Stranger.UNVERIFIED: "the provider does not say that the e-mail is verified",
    Stranger.UNKNOWN: "nobody is invited by this e-mail",
    Stranger.TAKEN: "the operator of this e-mail is another subject of the provider",
    Stranger.NO_GROUP: "in no group that has a role",
    Stranger.DISABLED: "the operator is disabled",
    Fault.DENIED: "the provider did not let in",
    Fault.PROVIDER: "the provider could not be asked",
    Fault.TOKEN: "the provider's answer does not hold",
    Fault.SESSION_OVER: "the session to be proved anew is over",
    Fault.OTHER_PERSON: "another person than the session's came back",
    Fault.NOT_ANEW: "the provider did not ask anew who it is",
}
_NOT_COUNTED = (Fault.PROVIDER, Fault.DENIED)


@dataclass(frozen=True, slots=True)
class Entered:
    """Somebody is in. `token`: his cookie's new value; `several`: he is more than one operator."""

    token: str
    return_path: str
    several: bool = False


@dataclass(frozen=True, slots=True)
class TurnedAway:
    """Nobody is in, and whoever was in before still is. `email`: what the provider said, if it did."""

    why: Why
    email: str | None = None


def sign_in_person(
    session: Session,
    person: Person,
    *,
    groups: Groups | None,
    return_path: str,
    by: Origin,
    user_agent: str | None = None,
    instead_of: str | None = None,
) -> Entered | TurnedAway:
    """A new session, under a new cookie whatever came; `instead_of` ends with it."""
    own = _said_to_be(by, person)
    found = (
        invited_operators(session, person, own)
        if groups is None
        else grouped_operators(session, person, groups, own)
    )
    if isinstance(found, Stranger):
        return turn_away(session, found, by=by, person=person)
    who = found[0]
    if instead_of is not None:
        end_session(session, instead_of, by=by)
    token = begin_session(
        session, who, method=Method.OIDC, user_agent=user_agent, by=replace(by, actor=who.actor)
    )
    for one in found:
        _note_entry(session, one)
    return Entered(token, return_path, several=len(found) > 1)


def prove_person(
    session: Session,
    journey: Journey,
    person: Person,
    *,
    auth_time: float | None,
    current: str | None,
    by: Origin,
) -> Entered | TurnedAway:
    """The same session, proved anew under a new cookie: the same subject, asked after it left."""
    who = None if current is None else resume_session(session, current)
    if who is None or who.session_id != journey.session_id:
        return turn_away(session, Fault.SESSION_OVER, by=by, person=person)
    if who.operator.subject_key != person.key:
        return turn_away(session, Fault.OTHER_PERSON, by=by, person=person, who=who.operator)
    left_at = journey.began_at.replace(tzinfo=UTC).timestamp()
    if auth_time is None or auth_time < left_at - SKEW_SECONDS:
        return turn_away(session, Fault.NOT_ANEW, by=by, person=person, who=who.operator)
    return Entered(prove_anew(session, who, by=by), journey.return_path)


def other_operators(session: Session, who: SignedIn) -> list[Operator]:
    """Who else in other tenants he is by the sign-in that began his session, or one since."""
    key = who.operator.subject_key
    if key is None or who.method is not Method.OIDC:
        return []
    since = operator.c.signed_in_at >= who.created_at
    found = operators_bound_to(session, key, since)
    return [
        one for one in found if one.id != who.operator.id and one.status is OperatorStatus.ACTIVE
    ]


def go_on_as(session: Session, who: SignedIn, public_id: str, *, by: Origin) -> str:
    """The cookie's new value of his session, as another operator that he is; NotFound for any other."""
    for one in other_operators(session, who):
        if one.public_id == public_id:
            return change_operator(session, who, one, by=by)
    raise NotFound


def turn_away(
    session: Session,
    why: Why,
    *,
    by: Origin,
    person: Person | None = None,
    who: Operator | None = None,
    note: str | None = None,
) -> TurnedAway:
    """Record that nobody came in, and why. `note`: more of it, for the audit alone."""
    if why not in _NOT_COUNTED:
        count_failure(session, limited(by.address))
    words = _WORDS[why] if note is None else f"{_WORDS[why]}: {note}"
    record(
        session,
        Entry(
            None if who is None else who.tenant_id,
            by if person is None else _said_to_be(by, person),
            Action.SIGNIN_REFUSE,
            None if who is None else who.public_id,
            outcome=Outcome.REFUSED,
            reason=words,
        ),
    )
    return TurnedAway(why, None if person is None else person.email)


def _note_entry(session: Session, who: Operator) -> None:
    """He is active, unless he has been disabled meanwhile: then no session of his is any good."""
    session.connection().execute(
        update(operator)
        .where(operator.c.operator_id == who.id, operator.c.status != OperatorStatus.DISABLED.value)
        .values(status=OperatorStatus.ACTIVE.value, signed_in_at=database_now(session))
    )


def _said_to_be(by: Origin, person: Person) -> Origin:
    """For the audit: an address or a subject that a provider names is a claim of who comes."""
    return replace(by, actor=Actor(ActorKind.CLIENT, person.email or person.subject))
