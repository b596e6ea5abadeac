"""Grants: the scopes a principal may ask for. Kept per agent or service."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, TypeVar

from sqlalchemy import Select, delete, func, insert, select
from sqlalchemy.orm import Session

from restante.accounts.clients import BY_NAME, MachineStatus, find_lasting, find_machine
from restante.accounts.operators import Administrator
from restante.accounts.projects import projects_of
from restante.audit.chain import record
from restante.audit.entries import REASON_CHARACTERS as AUDIT_REASON_CHARACTERS
from restante.audit.entries import Action, Entry
from restante.errors import ValidationFailed
from restante.permissions.principal import PrincipalKind
from restante.permissions.roles import Right
from restante.permissions.scopes import ProjectScope, Scope, TenantScope, Verb, parse_scope
from restante.storage import pagination
from restante.storage.ids import Prefix, decode_id, encode_id
from restante.storage.tables.accounts import granted_scope, principal

# MERGED restante/identity/grants

MOST_GRANTS = 200


def check_grants(
    texts: Sequence[str], kind: PrincipalKind, *, slugs: Collection[str], pointer: str
) -> list[Scope]:
    """The scopes that the texts name, once each; ValidationFailed naming the first that cannot be granted.

    A project must be there already (`slugs`), or be `*`; `tenant:` scopes are for services.
    """
    scopes: dict[Scope, None] = {}
    for index, text in enumerate(texts):
        scope = parse_scope(text)
        place = f"{pointer}/{index}"
        if scope is None:
            raise ValidationFailed.at(
                place,
                f"{text!r} is no scope; write agent:<project>:read, :claim, :publish, :memory, :callback "
                "or :peer_memory, or for a service tenant:events:publish and the like; "
                "/api/docs lists them all",
            )
        if isinstance(scope, TenantScope) and kind is not PrincipalKind.SERVICE:
            raise ValidationFailed.at(place, f"{text} can be granted to services only")
        if isinstance(scope, ProjectScope) and scope.project != "*" and scope.project not in slugs:
            raise ValidationFailed.at(
                place,
                f"the tenant has no project {scope.project!r}; create it first, or use * for all",
            )
        scopes[scope] = None
    if len(scopes) > MOST_GRANTS:
        raise ValidationFailed.at(
            pointer, f"at most {MOST_GRANTS} grants; one with * covers every project"
        )
    return list(scopes)


def add_grants(session: Session, principal_id: bytes, scopes: Iterable[Scope]) -> None:
    """Grant the scopes to a principal that has none of them yet."""
    rows = [{"principal_id": principal_id, "scope": str(scope)} for scope in scopes]
    if rows:
        session.connection().execute(insert(granted_scope), rows)


def grants_of(session: Session, principal_id: bytes) -> frozenset[Scope]:
    """What is granted to the principal now."""
    texts = session.connection().execute(
        select(granted_scope.c.scope).where(granted_scope.c.principal_id == principal_id)
    )
    return frozenset(scope for text in texts.scalars() if (scope := parse_scope(text)) is not None)


# MERGED restante/identity/grant_replacement
# What an agent may do, said anew: all at once, so that of two who say it one is right and none is mixed.


def read_grants(session: Session, who: Administrator, public_id: str) -> list[str]:
    """What the agent may do, sorted. Raises NotFound and what `Administrator.require` does."""
    who.require(Right.GRANTS_READ, Right.AGENTS_READ)
    found = find_machine(session, who.tenant_id, PrincipalKind.AGENT, public_id)
    return sorted(map(str, grants_of(session, found.id)))


def replace_grants(
    session: Session,
    who: Administrator,
    public_id: str,
    grants: Sequence[str],
    *,
    reason: str | None = None,
) -> list[str]:
    """The agent may do this and nothing else; what it may do now, sorted, each once.

    What is taken away ends within a second on every node, in tokens that are out too; what is given is in
    tokens got from now on. Services have no grants here: their scopes stay what they were made with, so
    that who assigns grants cannot raise himself. `reason`: why, where it is said; in the audit. Raises
    NotFound, ValidationFailed and what `Administrator.require` does.
    """
    who.require(Right.GRANTS_WRITE)
    agent = find_lasting(session, who.tenant_id, PrincipalKind.AGENT, public_id)
    slugs = projects_of(session, who.tenant_id)
    wanted = set(check_grants(grants, PrincipalKind.AGENT, slugs=slugs, pointer="/grants"))
    held = grants_of(session, agent.id)
    given, withdrawn = wanted - held, held - wanted
    if withdrawn:
        session.connection().execute(
            delete(granted_scope).where(
                granted_scope.c.principal_id == agent.id,
                granted_scope.c.scope.in_([str(scope) for scope in withdrawn]),
            )
        )
    add_grants(session, agent.id, given)
    told = [*_told("withdrawn: ", withdrawn), *_told("given: ", given)]
    if told and reason is not None:
        told.append(f"why: {reason}")
    record(
        session,
        *(
            Entry(who.tenant_id, who.by, Action.GRANT_ASSIGN, agent.public_id, reason=text)
            for text in told
        ),
    )
    return sorted(map(str, wanted))


def _told(label: str, scopes: Iterable[Scope]) -> Iterator[str]:
    """All of them, in as many reasons as it takes: one of the audit is cut at its length."""
    text = ""
    for scope in sorted(map(str, scopes)):
        longer = f"{text}, {scope}" if text else f"{label}{scope}"
        if len(longer) > AUDIT_REASON_CHARACTERS:
            yield text
            longer = f"{label}{scope}"
        text = longer
    if text:
        yield text


# MERGED restante/identity/grant_changes
# Single changes of what agents may do, of several at once: all of them, or none and why.

MOST_CHANGES = 200
REASON_CHARACTERS = 480
"""It is told in the audit behind two words."""


@dataclass(frozen=True, slots=True, order=True)
class Change:
    """A scope that an agent is given, or that is taken from it. As text: `+agt_….agent:p:read`."""

    agent: str
    project: str
    verb: str
    given: bool

    @property
    def scope(self) -> ProjectScope:
        """What it is about."""
        scope = parse_scope(f"agent:{self.project}:{self.verb}")
        if not isinstance(scope, ProjectScope):
            raise ValidationFailed.at("/change", "names no scope of an agent")
        return scope

    def __str__(self) -> str:
        return f"{'+' if self.given else '-'}{self.agent}.agent:{self.project}:{self.verb}"


def read_change(text: str) -> Change | None:
    """The change that a text says; None: it says none."""
    agent, _, name = text[1:].partition(".")
    scope = parse_scope(name)
    if text[:1] not in ("+", "-") or not isinstance(scope, ProjectScope):
        return None
    if decode_id(Prefix.AGENT, agent) is None:
        return None
    return Change(agent, scope.project, scope.verb.value, text[0] == "+")


def change_grants(
    session: Session, who: Administrator, changes: Sequence[Change], *, reason: str
) -> list[Change]:
    """Carry all of them out → those that do not fit what is granted now; if there is one, nothing was done.

    Agents are locked in the order of their ids. Raises NotFound, ValidationFailed and what
    `Administrator.require` does.
    """
    who.require(Right.GRANTS_WRITE)
    if not reason.strip() or len(reason) > REASON_CHARACTERS:
        raise ValidationFailed.at("/reason", f"must say why, in {REASON_CHARACTERS} characters")
    if not 1 <= len(changes) <= MOST_CHANGES:
        raise ValidationFailed.at("/changes", f"must be 1 to {MOST_CHANGES}")
    of_agents: defaultdict[str, set[Change]] = defaultdict(set)
    for change in changes:
        of_agents[change.agent].add(change)
    unfit: list[Change] = []
    wanted: dict[str, list[str]] = {}
    for agent in sorted(of_agents):
        found = find_lasting(session, who.tenant_id, PrincipalKind.AGENT, agent)
        held = grants_of(session, found.id)
        unfit += [one for one in of_agents[agent] if (one.scope in held) is one.given]
        given = {one.scope for one in of_agents[agent] if one.given}
        taken = {one.scope for one in of_agents[agent] if not one.given}
        wanted[agent] = sorted(map(str, held - taken | given))
    if not unfit:
        for agent, grants in wanted.items():
            replace_grants(session, who, agent, grants, reason=reason)
    return sorted(unfit)


# MERGED restante/identity/grant_list
# The agents of a tenant with what they are granted, by name, a page at a time.

EVERY = "*"
FEW = 200
Query = TypeVar("Query", bound=Select[*tuple[Any, ...]])


@dataclass(frozen=True, slots=True)
class Granted:
    """An agent and its grants."""

    id: bytes
    name: str
    status: MachineStatus
    grants: frozenset[Scope]

    @property
    def public_id(self) -> str:
        """`agt_…`."""
        return encode_id(Prefix.AGENT, self.id)

    def verbs(self, project: str) -> frozenset[Verb]:
        """Those granted for the project by its name; `*` is one."""
        return frozenset(
            scope.verb
            for scope in self.grants
            if isinstance(scope, ProjectScope) and scope.project == project
        )


def list_granted(
    session: Session,
    who: Administrator,
    *,
    limit: int,
    token: str | None = None,
    begins: str = "",
    project: str | None = None,
    verb: Verb | None = None,
) -> tuple[list[Granted], str | None]:
    """Agents that are not removed, those whose name begins like that → (agents, next page token).

    `project`, `verb`: those alone that have one of its verbs, or that verb, by `*` too. Raises
    PageTokenInvalid and what `Administrator.require` does.
    """
    who.require(Right.GRANTS_READ, Right.AGENTS_READ)
    of = ("granted", who.tenant_id.hex(), begins, project or "", verb or "")
    after = pagination.take(session, of, token)
    query = select(principal.c.principal_id, principal.c.name, principal.c.status).where(
        principal.c.tenant_id == who.tenant_id,
        principal.c.kind == PrincipalKind.AGENT.value,
        principal.c.status != MachineStatus.REMOVED.value,
    )
    if begins:
        query = query.where(principal.c.name.startswith(begins, autoescape=True))
    if project or verb:
        slugs = [project] if project else list(projects_of(session, who.tenant_id))
        query = _having(session, query, [*slugs, EVERY], [verb] if verb else list(Verb))
    if after is not None:
        query = query.where(principal.c.name > after)
    rows = session.connection().execute(query.order_by(principal.c.name).limit(limit + 1)).all()
    shown, more = pagination.cut(session, of, rows, limit, lambda row: row.name)
    grants = grants_of_many(session, [row.principal_id for row in shown])
    found = [
        Granted(row.principal_id, row.name, MachineStatus(row.status), grants[row.principal_id])
        for row in shown
    ]
    return found, more


def grants_of_many(session: Session, ids: Collection[bytes]) -> dict[bytes, frozenset[Scope]]:
    """What is granted to each of these principals."""
    found: defaultdict[bytes, set[Scope]] = defaultdict(set)
    if ids:
        rows = session.connection().execute(
            select(granted_scope).where(granted_scope.c.principal_id.in_(sorted(ids)))
        )
        for row in rows:
            if (scope := parse_scope(row.scope)) is not None:
                found[row.principal_id].add(scope)
    return {id_: frozenset(found[id_]) for id_ in ids}


def count_reachable(
    session: Session, tenant_id: bytes, project: str, *, but: bytes, most: int
) -> int:
    """How many other active agents an event of the project may be sent to; at most `most` + 1."""
    others = select(principal.c.principal_id).where(
        principal.c.tenant_id == tenant_id,
        principal.c.kind == PrincipalKind.AGENT.value,
        principal.c.status != MachineStatus.REMOVED.value,
        principal.c.principal_id != but,
    )
    reachable = _having(session, others, [project, EVERY], [Verb.READ, Verb.CLAIM])
    query = select(func.count()).select_from(reachable.limit(most + 1).subquery())
    return int(session.connection().execute(query).scalar_one())


def _having(session: Session, agents: Query, slugs: Sequence[str], verbs: Sequence[Verb]) -> Query:
    """Those with one of these verbs in one of these projects: few by their grants, many along their names."""
    scopes = [str(ProjectScope(slug, verb)) for slug in slugs for verb in verbs]
    holders = select(granted_scope.c.principal_id).where(granted_scope.c.scope.in_(scopes))
    some = session.connection().execute(holders.limit(FEW + 1)).scalars().all()
    if len(some) <= FEW:
        return agents.where(principal.c.principal_id.in_(some)).with_hint(
            principal, "FORCE INDEX (PRIMARY)", "mysql"
        )
    # a value and no EXISTS, for which the servers would first gather all holders
    own = holders.where(granted_scope.c.principal_id == principal.c.principal_id).limit(1)
    return agents.where(own.scalar_subquery().is_not(None)).with_hint(principal, BY_NAME, "mysql")
