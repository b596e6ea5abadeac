"""Authenticate bearer tokens and work out what each caller may currently do.

A token's signature is verified once. Its state (principal, credential and grants) is cached for
half a second, so a revocation takes effect on every node within one second. A restriction that can
be lifted is never served from the cache, so enabling a principal or restoring a grant takes effect
at once.

Requests use `Authenticator`. Open streams are checked in bulk by `reauthorize_streams`.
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

from restante.accounts.projects import load_projects
from restante.auth.access_tokens import Claims, UnknownTokenKey, check_time, verify
from restante.auth.project_cache import ProjectCache
from restante.auth.server_keys import TokenKeys
from restante.auth.token_state import TokenState, load_token_states
from restante.cache import CACHE_TTL_SECONDS, CachedValue, CacheEntry, LRUCache
from restante.errors import Unauthenticated
from restante.permissions.principal import Principal, PrincipalKind, Project
from restante.permissions.scopes import ProjectScope, ScopeAction, TenantScope
from restante.storage.clock import database_now
from restante.storage.mysql.statements import CompiledStatement
from restante.storage.tables.accounts import project, server_key
from restante.storage.transaction import Database

MAX_CACHED_TOKENS = 20_000
MAX_CACHED_PRINCIPALS = 20_000
MAX_BATCH_SIZE = 200
KEY_RELOAD_SECONDS = 0.1
"""The minimum time between key reloads, which bounds the cost of tokens with unknown key ids."""


@dataclass(frozen=True, slots=True)
class _KeySet:
    """The public keys and a reading of the database's clock.

    `database_seconds` is the database's Unix time at the moment when the monotonic clock showed
    `read_at`.
    """

    keys: Mapping[str, OKPKey]
    database_seconds: float
    read_at: float


@dataclass(slots=True, eq=False)
class _CachedToken:
    """The cached state of a token, and the principal last built from a state."""

    claims: Claims
    state: CachedValue[TokenState] = field(default_factory=CachedValue)
    built: tuple[TokenState, Principal] | None = None


class Authenticator:
    """A per-process cache that turns access tokens into principals."""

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
        self._keys: CachedValue[_KeySet] = CachedValue()
        self._keys_reloaded_at = -inf
        self._claims: LRUCache[bytes, Claims] = LRUCache(MAX_CACHED_TOKENS)
        self._states: LRUCache[tuple[Claims, int | None], _CachedToken] = LRUCache(
            MAX_CACHED_TOKENS
        )
        # `invalidate` gives a principal a new generation, which is part of its tokens' cache keys.
        self._generations: LRUCache[bytes, int] = LRUCache(MAX_CACHED_PRINCIPALS)
        self._next_generation = count()
        self._projects = ProjectCache(database)
        # Tokens used since their last load, oldest first. They are loaded in batches.
        self._recently_used: dict[_CachedToken, None] = {}
        self._batch_lock = threading.Lock()

    def verify_token(self, token: str) -> Claims:
        """Verify a token's signature, key and lifetime, and return its claims.

        This does not check for revocation; `get_principal` does.

        Raises:
            Unauthenticated: The token is invalid or expired.
        """
        key_set = self._keys.get(self._monotonic, self._load_keys)
        now = self._estimate_time(key_set)
        digest = hashlib.sha256(token.encode("utf-8", "surrogatepass")).digest()
        claims = self._claims.get(digest)
        if claims is None:
            claims = self._verify_uncached(token, key_set)
            self._claims.put(digest, claims)
        else:
            _check_key_and_time(claims, key_set, now)
        return claims

    def _verify_uncached(self, token: str, key_set: _KeySet) -> Claims:
        """Verify a token that is not in the cache.

        An unknown key may have just been created to replace a removed one, so the keys are reloaded
        before the token is rejected.
        """
        issuer = self._token_keys.issuer
        try:
            return verify(token, issuer=issuer, keys=key_set.keys, now=self._estimate_time(key_set))
        except UnknownTokenKey:
            now = self._monotonic()
            if now - max(key_set.read_at, self._keys_reloaded_at) >= KEY_RELOAD_SECONDS:
                self._keys_reloaded_at = now
                self._keys.expire()
            reloaded = self._keys.get(self._monotonic, self._load_keys)
            if reloaded is key_set:
                raise
        return verify(token, issuer=issuer, keys=reloaded.keys, now=self._estimate_time(reloaded))

    def check_claims(self, claims: Claims) -> None:
        """Raise Unauthenticated if verified claims have expired or their key has been removed."""
        key_set = self._keys.get(self._monotonic, self._load_keys)
        _check_key_and_time(claims, key_set, self._estimate_time(key_set))

    def database_time(self) -> float:
        """Return the database's clock as Unix time, without a query in most cases."""
        return self._estimate_time(self._keys.get(self._monotonic, self._load_keys))

    def _estimate_time(self, key_set: _KeySet) -> float:
        return key_set.database_seconds + self._monotonic() - key_set.read_at

    def get_principal(self, claims: Claims, *, reload: bool = False) -> Principal:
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
        state = self._get_state(token, reload=reload)
        built = token.built
        if built is not None and built[0] is state:
            return built[1]
        _require_valid(claims, state)
        if built is not None and built[0] == state and state.projects_revision is not None:
            principal = built[1]
        else:
            projects = self._projects.get(state.tenant_id, state.projects_revision)
            principal = _build_principal(claims, state, projects)
        token.built = state, principal
        return principal

    def load_principal(self, session: Session, claims: Claims) -> Principal:
        """Return the same as `get_principal`, read in the caller's transaction without a cache."""
        state = load_token_states(session, [claims])[claims]
        _require_valid(claims, state)
        return _build_principal(claims, state, load_projects(session, state.tenant_id))

    def invalidate(self, principal_id: bytes) -> None:
        """Discard the cached state of all tokens of a principal in this process."""
        self._generations.put(principal_id, next(self._next_generation))

    def _get_state(self, token: _CachedToken, *, reload: bool) -> TokenState:
        self._recently_used[token] = None
        load, cached = partial(self._load_batch, token), token.state.entry
        if not reload and (cached is None or not cached.value.restricted):
            state = token.state.get(self._monotonic, load)
            # Another request may have loaded this state before the restriction was lifted.
            if not state.restricted:
                return state
        return token.state.reload(self._monotonic, load)

    def _load_batch(self, token: _CachedToken) -> TokenState:
        """Load a token's state, together with that of other tokens in use that expires soon.

        The lock makes concurrent callers share statements and one connection. The work under it is
        bounded by `MAX_BATCH_SIZE`; projects are loaded outside it.
        """
        with self._batch_lock:
            now = self._monotonic()
            if (cached := token.state.peek(now)) is not None:
                return cached.value  # The previous batch included it.
            recently_used, self._recently_used = self._recently_used, {}
            due = (
                entry
                for entry in list(recently_used)
                if entry.state.peek(now + CACHE_TTL_SECONDS / 2) is None
            )
            batch = {
                entry: entry.state.generation for entry in (token, *islice(due, MAX_BATCH_SIZE))
            }
            self._recently_used.update(dict.fromkeys(due))
            states = self._database.run(
                lambda session: load_token_states(session, [entry.claims for entry in batch])
            )
            for other, expiries in batch.items():
                if other is not token:
                    other.state.entry = CacheEntry(states[other.claims], now, expiries)
            return states[token.claims]

    def _load_keys(self) -> _KeySet:
        def load(session: Session) -> _KeySet:
            keys = self._token_keys.load_public_keys(session)
            seconds = database_now(session).replace(tzinfo=UTC).timestamp()
            return _KeySet(keys, seconds, self._monotonic())

        return self._database.run(load)


def _check_key_and_time(claims: Claims, key_set: _KeySet, now: float) -> None:
    if claims.kid not in key_set.keys:
        raise Unauthenticated("key_removed", presented=True, bearer=claims.public_id)
    check_time(claims, now)


def _require_valid(claims: Claims, state: TokenState) -> None:
    if state.invalid_reason is not None:
        raise Unauthenticated(state.invalid_reason, presented=True, bearer=claims.public_id)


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


class KeyIdRow(NamedTuple):
    """The id of a server key."""

    kid: str


class ProjectIdRow(NamedTuple):
    """The id of a project, with its tenant and slug."""

    tenant_id: bytes
    slug: str
    project_id: bytes


def reauthorize_streams(
    session: Session, tokens: Collection[Claims]
) -> dict[Claims, frozenset[bytes]]:
    """Return the ids of the projects that each token may currently read.

    This takes four statements for any number of tokens. A token's set is empty if its agent is not
    active, its credential or the token itself is revoked, or its signing key has been removed.
    """
    if not tokens:
        return {}
    kids = {row.kid for row in _LIVE_KEY_IDS.rows(session, {"now": database_now(session)})}
    readable = {
        claims: [
            (state.tenant_id, scope.project)
            for scope in state.scopes
            if isinstance(scope, ProjectScope) and scope.action is ScopeAction.READ
        ]
        for claims, state in load_token_states(session, tokens).items()
        if claims.kid in kids and claims.kind is PrincipalKind.AGENT
    }
    project_keys = {key for keys in readable.values() for key in keys}
    ids: dict[tuple[bytes, str], bytes] = {}
    if project_keys:
        tenants, slugs = (sorted(set(column)) for column in zip(*project_keys, strict=True))
        rows = _PROJECT_IDS.rows(session, {"tenants": tenants, "slugs": slugs})
        ids = {(row.tenant_id, row.slug): row.project_id for row in rows}
    return {
        claims: frozenset(ids[key] for key in readable.get(claims, ()) if key in ids)
        for claims in tokens
    }


_LIVE_KEY_IDS = CompiledStatement(
    select(server_key.c.kid).where(
        or_(server_key.c.verifies_until.is_(None), server_key.c.verifies_until > bindparam("now"))
    ),
    KeyIdRow,
)
_PROJECT_IDS = CompiledStatement(
    select(project.c.tenant_id, project.c.slug, project.c.project_id).where(
        project.c.tenant_id.in_(bindparam("tenants", expanding=True)),
        project.c.slug.in_(bindparam("slugs", expanding=True)),
    ),
    ProjectIdRow,
)
