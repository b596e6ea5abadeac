"""From a bearer token to what its bearer may do now.

A token's signature is verified once. Its state (principal, credential, grants) is cached for half a
second, so a revocation takes effect on every node within one second. A restriction that can be lifted
is never served from the cache, so enabling a principal or restoring a grant takes effect at once.
"""

from __future__ import annotations

import hashlib
import threading
import time
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field
from datetime import UTC
from functools import partial
from itertools import count, islice
from math import inf
from typing import NamedTuple

from joserfc.jwk import OKPKey
from sqlalchemy import bindparam, or_, select
from sqlalchemy.orm import Session

from restante.accounts.projects import projects_of
from restante.auth.access_tokens import Claims, UnknownKey, check_time, verify
from restante.auth.project_cache import ProjectCache
from restante.auth.server_keys import TokenKeys
from restante.auth.token_state import TokenState, load_token_states
from restante.cache import STATE_SECONDS, Cell, Held, Recent
from restante.errors import Unauthenticated
from restante.permissions.principal import Principal, PrincipalKind, Project
from restante.permissions.scopes import ProjectScope, TenantScope, Verb
from restante.storage.clock import database_now
from restante.storage.mysql.statements import Statement
from restante.storage.tables.accounts import project, server_key
from restante.storage.transaction import Database

# MERGED restante/identity/authority

MOST_TOKENS = 20_000
MOST_PRINCIPALS = 20_000
MOST_TOGETHER = 200
LOOK_AGAIN_SECONDS = 0.1
"""A flood of tokens with unknown keys has them read ten times a second, and no more."""


@dataclass(frozen=True, slots=True)
class _Keys:
    """The public keys, and the database's clock (seconds since 1970) when ours showed `read_at`."""

    keys: Mapping[str, OKPKey]
    database_seconds: float
    read_at: float


@dataclass(slots=True, eq=False)
class _CachedToken:
    """The cached state of a token, and the principal last built from a state."""

    claims: Claims
    state: Cell[TokenState] = field(default_factory=Cell)
    built: tuple[TokenState, Principal] | None = None


class Authority:
    """Turns tokens into principals. One per process; the caches are its own."""

    def __init__(
        self,
        database: Database,
        token_keys: TokenKeys,
        *,
        monotonic: Callable[[], float] = time.monotonic,
    ) -> None:
        self._database = database
        self._token_keys = token_keys
        self._monotonic = monotonic
        self._keys: Cell[_Keys] = Cell()
        self._looked_again_at = -inf
        self._claims: Recent[bytes, Claims] = Recent(MOST_TOKENS)
        self._states: Recent[tuple[Claims, int | None], _CachedToken] = Recent(MOST_TOKENS)
        # `expire` gives a principal a new generation, which is part of its tokens' cache keys.
        self._generations: Recent[bytes, int] = Recent(MOST_PRINCIPALS)
        self._next_generation = count()
        self._projects = ProjectCache(database)
        # Tokens used since their last load, oldest first. They are loaded in batches.
        self._calling: dict[_CachedToken, None] = {}
        self._looking = threading.Lock()

    def claims(self, token: str) -> Claims:
        """What a token says that is good now by itself: signature, key, time."""
        known = self._keys.fresh(self._monotonic, self._load_keys)
        now = self._now(known)
        digest = hashlib.sha256(token.encode("utf-8", "surrogatepass")).digest()
        claims = self._claims.get(digest)
        if claims is None:
            claims = self._verified(token, known)
            self._claims.put(digest, claims)
        else:
            _check(claims, known, now)
        return claims

    def _verified(self, token: str, known: _Keys) -> Claims:
        """What a new token says. Where its key is unknown, that may have just been made for a removed one."""
        issuer = self._token_keys.issuer
        try:
            return verify(token, issuer=issuer, keys=known.keys, now=self._now(known))
        except UnknownKey:
            now = self._monotonic()
            if now - max(known.read_at, self._looked_again_at) >= LOOK_AGAIN_SECONDS:
                self._looked_again_at = now
                self._keys.expire()
            newer = self._keys.fresh(self._monotonic, self._load_keys)
            if newer is known:
                raise
        return verify(token, issuer=issuer, keys=newer.keys, now=self._now(newer))

    def check(self, claims: Claims) -> None:
        """Unauthenticated where a token that says this is not good any more by itself: key, time."""
        known = self._keys.fresh(self._monotonic, self._load_keys)
        _check(claims, known, self._now(known))

    def now(self) -> float:
        """The database's clock, in seconds since 1970."""
        return self._now(self._keys.fresh(self._monotonic, self._load_keys))

    def _now(self, known: _Keys) -> float:
        return known.database_seconds + self._monotonic() - known.read_at

    def principal(self, claims: Claims, *, reload: bool = False) -> Principal:
        """Return the caller that the claims name, with the scopes that its grants still cover.

        Args:
            claims: The verified claims of a token.
            reload: Read the state now instead of using one that is up to half a second old.
                This costs two statements of bounded size.

        Raises:
            Unauthenticated: The principal is disabled or removed, or the token or its credential
                is revoked.

        """
        key = (claims, self._generations.get(claims.principal_id))
        token = self._states.get_or_add(key, partial(_CachedToken, claims))
        state = self._state_of(token, reload=reload)
        built = token.built
        if built is not None and built[0] is state:
            return built[1]
        _require_valid(claims, state)
        if built is not None and built[0] == state and state.projects_revision is not None:
            found = built[1]
        else:
            projects = self._projects.get(state.tenant_id, state.projects_revision)
            found = _build_principal(claims, state, projects)
        token.built = state, found
        return found

    def principal_now(self, session: Session, claims: Claims) -> Principal:
        """Return the same as `principal`, read in the caller's transaction without any cache."""
        state = load_token_states(session, [claims])[claims]
        _require_valid(claims, state)
        return _build_principal(claims, state, projects_of(session, state.tenant_id))

    def expire(self, principal_id: bytes) -> None:
        """Discard the cached state of all tokens of a principal in this process."""
        self._generations.put(principal_id, next(self._next_generation))

    def _state_of(self, token: _CachedToken, *, reload: bool) -> TokenState:
        self._calling[token] = None
        load, held = partial(self._load_batch, token), token.state.held
        if not reload and (held is None or not held.value.restricted):
            state = token.state.fresh(self._monotonic, load)
            # Another request may have loaded this state before the restriction was lifted.
            if not state.restricted:
                return state
        return token.state.reload(self._monotonic, load)

    def _load_batch(self, token: _CachedToken) -> TokenState:
        """Load a token's state, together with that of other tokens in use that expires soon.

        The lock makes concurrent callers share statements and one connection. The work under it
        is bounded by `MOST_TOGETHER`; projects are loaded outside it.
        """
        with self._looking:
            now = self._monotonic()
            if (held := token.state.found(now)) is not None:
                return held.value  # The previous batch included it.
            calling, self._calling = self._calling, {}
            due = (one for one in list(calling) if one.state.found(now + STATE_SECONDS / 2) is None)
            batch = {one: one.state.expiries for one in (token, *islice(due, MOST_TOGETHER))}
            self._calling.update(dict.fromkeys(due))
            states = self._database.run(
                lambda session: load_token_states(session, [one.claims for one in batch])
            )
            for other, expiries in batch.items():
                if other is not token:
                    other.state.held = Held(states[other.claims], now, expiries)
            return states[token.claims]

    def _load_keys(self) -> _Keys:
        def load(session: Session) -> _Keys:
            keys = self._token_keys.verifying(session)
            seconds = database_now(session).replace(tzinfo=UTC).timestamp()
            return _Keys(keys, seconds, self._monotonic())

        return self._database.run(load)


def _check(claims: Claims, known: _Keys, now: float) -> None:
    if claims.kid not in known.keys:
        raise Unauthenticated("key_removed", presented=True, bearer=claims.public_id)
    check_time(claims, now)


def _require_valid(claims: Claims, state: TokenState) -> None:
    if state.refusal is not None:
        raise Unauthenticated(state.refusal, presented=True, bearer=claims.public_id)


def _build_principal(
    claims: Claims, state: TokenState, projects: Mapping[str, Project]
) -> Principal:
    return Principal(
        tenant_id=state.tenant_id,
        kind=claims.kind,
        id=claims.principal_id,
        name=state.name,
        scopes=frozenset(
            scope
            for scope in state.scopes
            if isinstance(scope, TenantScope) or scope.project in projects
        ),
        projects=projects,
        must_sign=state.must_sign,
    )


# MERGED restante/identity/standing
# Whether many bearers may still listen, asked at once: what open streams are checked by.


class KeyIdRow(NamedTuple):
    """The id of a server key."""

    kid: str


class ProjectIdRow(NamedTuple):
    """The id of a project, with its tenant and slug."""

    tenant_id: bytes
    slug: str
    project_id: bytes


def may_read(session: Session, bearers: Collection[Claims]) -> dict[Claims, frozenset[bytes]]:
    """The projects each bearer may read now, by four statements however many are asked about.

    None where the agent is not active, the credential or token revoked or the token's key removed.
    """
    if not bearers:
        return {}
    kids = {row.kid for row in _KEYS.rows(session, {"now": database_now(session)})}
    readable = {
        bearer: [
            (state.tenant_id, scope.project)
            for scope in state.scopes
            if isinstance(scope, ProjectScope) and scope.verb is Verb.READ
        ]
        for bearer, state in load_token_states(session, bearers).items()
        if bearer.kid in kids and bearer.kind is PrincipalKind.AGENT
    }
    named = {place for places in readable.values() for place in places}
    ids: dict[tuple[bytes, str], bytes] = {}
    if named:
        tenants, slugs = (sorted(set(column)) for column in zip(*named, strict=True))
        rows = _PROJECTS.rows(session, {"tenants": tenants, "slugs": slugs})
        ids = {(row.tenant_id, row.slug): row.project_id for row in rows}
    return {
        bearer: frozenset(ids[place] for place in readable.get(bearer, ()) if place in ids)
        for bearer in bearers
    }


_KEYS = Statement(
    select(server_key.c.kid).where(
        or_(server_key.c.verifies_until.is_(None), server_key.c.verifies_until > bindparam("now"))
    ),
    KeyIdRow,
)
_PROJECTS = Statement(
    select(project.c.tenant_id, project.c.slug, project.c.project_id).where(
        project.c.tenant_id.in_(bindparam("tenants", expanding=True)),
        project.c.slug.in_(bindparam("slugs", expanding=True)),
    ),
    ProjectIdRow,
)
