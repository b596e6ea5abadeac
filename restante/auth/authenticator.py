"""Authenticate bearer tokens and work out what each caller may currently do.

A process verifies a token's signature once, and remembers the principal that it last read for the
token. That principal is only an assumption, like an ETag. Every API transaction confirms it in its
first round trip, and is rolled back if anything has changed. A revocation therefore applies to the
next request on every node, and a request needs no transaction other than its own.

Requests use `Authenticator`. Open streams are checked in bulk by `reauthorize_streams`.
"""

from __future__ import annotations

import threading
import time
from collections import defaultdict
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass
from functools import partial
from math import inf

from joserfc.jwk import OKPKey
from sqlalchemy import select
from sqlalchemy.orm import Session

from restante.accounts.projects import load_projects
from restante.auth import access_tokens, token_state
from restante.auth.server_keys import TokenKeys
from restante.auth.signatures import verify
from restante.auth.signatures.errors import SignatureError
from restante.auth.signatures.jwk import Algorithm, VerifyingKey
from restante.cache import LRUCache
from restante.errors import TenantSuspended, Unauthenticated
from restante.models.accounts import PrincipalKind, Project, parse_protocols
from restante.models.auth import DEVICE, Audience
from restante.models.types import not_null
from restante.permissions.principal import CachedProject, Principal
from restante.permissions.scopes import ProjectScope, ScopeAction
from restante.permissions.token_scopes import expand_grants
from restante.storage.transaction import Database, after_commit
from restante.tokens import hash_secret

MAX_CACHED = 20_000
"""The maximum number of tokens and of tenants that a process remembers."""
KEY_RELOAD_SECONDS = 0.1
"""The pause after a reload that found no new key, which bounds the cost of unknown key ids."""


class CallerChanged(Exception):
    """A caller's state is not as assumed. Roll back, call `Authenticator.reload` and run again."""


@dataclass(frozen=True, slots=True)
class _Assumption:
    """A valid state of a token, and the principals for unsigned and signed requests in that state."""

    state: token_state.TokenState
    projects_revision: bytes | None
    principal: Principal
    signer: Principal


@dataclass(slots=True)
class _KnownToken:
    """A verified token. `rejection` is set once the token is known to be invalid for good."""

    lookup: token_state.TokenLookup
    added_at: float
    assumption: _Assumption | None = None
    rejection: Callable[[], Unauthenticated] | None = None
    signing_key: VerifyingKey | None = None


@dataclass(slots=True)
class Caller:
    """The sender of one request, as this process assumes it to be.

    Attributes:
        confirmed: Whether the assumption was checked against the database during this request.
        signed: Whether the request's signature has been verified.
        signature: A verified signature whose times must still be checked against the database's
            clock. Old nonces are pruned, so only a check after the nonce was stored is final.
        nonce_pending: Whether no transaction has committed the signature's nonce yet.
    """

    token: _KnownToken
    assumption: _Assumption
    confirmed: bool = False
    signed: bool = False
    signature: verify.SignatureParameters | None = None
    nonce_pending: bool = False

    @property
    def claims(self) -> access_tokens.Claims:
        """The verified claims of the token."""
        return self.token.lookup.claims

    @property
    def principal(self) -> Principal:
        """The agent or service, with the scopes that its grants cover."""
        return self.assumption.signer if self.signed else self.assumption.principal


@dataclass(eq=False, repr=False)
class Authenticator:
    """Turns access tokens into callers, and confirms the callers. Each process has one."""

    database: Database
    token_keys: TokenKeys
    _: KW_ONLY
    monotonic: Callable[[], float] = time.monotonic

    def __post_init__(self) -> None:
        self._clock_difference = 0.0
        self._public_keys: Mapping[str, OKPKey] = {}
        self._next_key_reload_at = -inf
        self._public_keys_lock = threading.Lock()
        self._tokens: LRUCache[bytes | access_tokens.Claims, _KnownToken] = LRUCache(MAX_CACHED)
        self._projects: LRUCache[bytes, tuple[bytes | None, Mapping[str, CachedProject]]] = (
            LRUCache(MAX_CACHED)
        )

    def identify(self, token: str, audience: Audience = Audience.API) -> Caller:
        """Return the caller of an access token. Pass it to `confirm` or `reload` before trusting it.

        This opens a transaction only if the process has no valid state for the token.

        Args:
            token: The access token.
            audience: The endpoint's own audience. API tokens are accepted at every endpoint.

        Raises:
            Unauthenticated: The token is invalid, or is for another audience.
        """
        digest = hash_secret(token)
        known = self._tokens.get(digest) or self._add_token(digest, self._read_claims(token))
        # This is checked for each request and never remembered, because all endpoints share the cache.
        claims = known.lookup.claims
        if claims.audience is not Audience.API and claims.audience is not audience:
            raise Unauthenticated("wrong_audience", presented=True, bearer=claims.public_id)
        if known.assumption is None:
            return Caller(known, self._load(known)[0], confirmed=True)
        return Caller(known, known.assumption)

    def load_caller(self, claims: access_tokens.Claims) -> Caller:
        """Return the confirmed caller of a stream ticket. Raises Unauthenticated."""
        known = self._tokens.get(claims) or self._add_token(claims, claims)
        return Caller(known, self._load(known)[0], confirmed=True)

    def load_principal(self, session: Session, claims: access_tokens.Claims) -> Principal:
        """Return a token's principal, read in the given transaction. Raises Unauthenticated."""
        lookup = token_state.TokenLookup(claims)
        snapshot = token_state.load_snapshot(session, [lookup])
        return self._build_assumption(session, lookup, snapshot).principal

    def confirm(self, session: Session, callers: Sequence[Caller]) -> None:
        """Check that the callers are as assumed, in the round trip of the session's next statement.

        Call this at the start of every transaction. If a caller has changed, that statement (or the
        commit) raises `CallerChanged`. A session that cannot defer statements raises it at once.
        The transaction also stores the pending nonces, and fails with IntegrityError for a replay.
        """
        if signers := [caller for caller in callers if caller.nonce_pending]:
            verify.store_nonces(session, [not_null(caller.signature) for caller in signers])
            after_commit(session, partial(_accept_signatures, signers))

        def compare(snapshot: token_state.Snapshot) -> None:
            self._set_clock(snapshot)
            if not all(_is_unchanged(caller, snapshot) for caller in callers):
                raise CallerChanged
            for caller in callers:
                caller.confirmed = True
                if not caller.nonce_pending:
                    caller.signature = None

        tokens = {caller.token.lookup for caller in callers}
        has_signatures = any(caller.signature for caller in callers)
        token_state.defer_snapshot(session, tokens, compare, with_epoch=has_signatures)

    def reload(self, caller: Caller) -> bool:
        """Read a caller's state in a transaction of its own, and return whether it has changed.

        Raises:
            Unauthenticated: The token has expired, or it, its credential, its principal or its key
                is no longer valid.
            SignatureError: The database's clock is outside the signature's lifetime, or the
                signature is older than the last restore.
        """
        before, has_signature = caller.principal, caller.signature is not None
        caller.assumption, snapshot = self._load(caller.token, with_epoch=has_signature)
        caller.confirmed = True
        _check_signature(caller, snapshot)
        if not caller.nonce_pending:
            caller.signature = None
        return caller.principal != before

    def find_signing_key(self, caller: Caller, key_id: str) -> VerifyingKey | None:
        """Return the signing key of the caller's token, or None if it has no key with this id."""
        token = caller.token
        if token.signing_key is None:
            key = self.token_keys.find_signing_key(caller.claims)
            if key is None:
                return None
            token.signing_key = VerifyingKey.from_material(
                key.key_id, Algorithm.HMAC_SHA256, key.secret.encode()
            )
        return token.signing_key if token.signing_key.key_id == key_id else None

    def estimate_time(self) -> float:
        """Return the database's clock as Unix time, extrapolated from its last reading."""
        return self.monotonic() + self._clock_difference

    def _add_token(
        self, key: bytes | access_tokens.Claims, claims: access_tokens.Claims
    ) -> _KnownToken:
        """Cache a token, and evict old ones. Expired tokens would otherwise fill the cache."""
        now = self.monotonic()
        self._tokens.evict_while(lambda old: now - old.added_at > access_tokens.LIFETIME_SECONDS)
        known = _KnownToken(token_state.TokenLookup(claims), now)
        self._tokens.put(key, known)
        return known

    def _set_clock(self, snapshot: token_state.Snapshot) -> None:
        if snapshot.now is not None:
            self._clock_difference = snapshot.now - self.monotonic()

    def _read_claims(self, token: str) -> access_tokens.Claims:
        """Verify a token's signature. An unknown key may be new, so it reloads the keys."""
        issuer, keys = self.token_keys.issuer, self._public_keys
        try:
            return access_tokens.read_claims(token, issuer=issuer, keys=keys)
        except access_tokens.UnknownTokenKey:
            with self._public_keys_lock:
                if keys is self._public_keys and self.monotonic() >= self._next_key_reload_at:
                    self._public_keys = self.database.run(self.token_keys.load_public_keys)
                    if self._public_keys.keys() <= keys.keys():
                        self._next_key_reload_at = self.monotonic() + KEY_RELOAD_SECONDS
        return access_tokens.read_claims(token, issuer=issuer, keys=self._public_keys)

    def _load(
        self, token: _KnownToken, *, with_epoch: bool = False
    ) -> tuple[_Assumption, token_state.Snapshot]:
        """Read and remember a token's state. Raises Unauthenticated."""
        if token.rejection is not None:
            raise token.rejection()

        def load(session: Session) -> tuple[_Assumption, token_state.Snapshot]:
            snapshot = token_state.load_snapshot(session, [token.lookup], with_epoch=with_epoch)
            self._set_clock(snapshot)
            try:
                token.assumption = self._build_assumption(session, token.lookup, snapshot)
            except Unauthenticated as error:
                self._remember_rejection(token, snapshot.get_state(token.lookup), error)
                raise
            return token.assumption, snapshot

        return self.database.run(load, delivery=True)

    def _remember_rejection(
        self, token: _KnownToken, state: token_state.TokenState, error: Unauthenticated
    ) -> None:
        token.assumption = None
        is_disabled = state.account is not None and state.account.status == "disabled"
        may_pass = error.reason in (access_tokens.ISSUED_LATER, token_state.TENANT_SUSPENDED)
        if not may_pass and not (error.reason == token_state.PRINCIPAL_GONE and is_disabled):
            token.rejection = partial(
                Unauthenticated,
                error.reason,
                presented=True,
                bearer=error.bearer,
                credential_kind=error.credential_kind,
            )
        if error.reason == token_state.KEY_REMOVED:
            # Whoever has stolen the key must not be able to cause a query with each new token.
            removed = token.lookup.claims.kid
            self._public_keys = {k: key for k, key in self._public_keys.items() if k != removed}

    def _build_assumption(
        self, session: Session, lookup: token_state.TokenLookup, snapshot: token_state.Snapshot
    ) -> _Assumption:
        claims, state = lookup.claims, snapshot.get_state(lookup)
        if snapshot.now is not None:
            access_tokens.check_time(claims, snapshot.now)
        reason = lookup.find_invalid_reason(state)
        if reason == token_state.TENANT_SUSPENDED:
            raise TenantSuspended(claims.public_id)
        if reason is not None:
            kind = state.account.credential_kind if state.account else None
            raise Unauthenticated(
                reason, presented=True, bearer=claims.public_id, credential_kind=kind
            )
        account = not_null(state.account)
        revision = snapshot.projects_revisions[claims.credential_id]
        projects = self._get_projects(session, account.tenant_id, revision)
        # A token from client credentials may be older than the tenant's rule that agents must sign.
        is_browser_login = claims.audience is not Audience.API and account.credential_kind == DEVICE
        principal = Principal(
            tenant_id=account.tenant_id,
            kind=claims.kind,
            id=claims.principal_id,
            name=account.name,
            scopes=frozenset(expand_grants(lookup.list_granted_scopes(state), projects)),
            projects=projects,
            default_project=account.default_project,
            must_sign=bool(account.require_signatures)
            and claims.kind is PrincipalKind.AGENT
            and not is_browser_login,
            protocols=parse_protocols(account.protocols),
            answered_by_people=bool(account.answered_by_people),
        )
        return _Assumption(state, revision, principal, principal.as_signer())

    def _get_projects(
        self, session: Session, tenant_id: bytes, revision: bytes | None
    ) -> Mapping[str, CachedProject]:
        """Return the tenant's projects as of `revision` or later. All its tokens share them."""
        cached = self._projects.get(tenant_id)
        if cached is None or revision is None or cached[0] != revision:
            cached = revision, load_projects(session, tenant_id)
            self._projects.put(tenant_id, cached)
        return cached[1]


def _accept_signatures(callers: Sequence[Caller]) -> None:
    for caller in callers:
        caller.nonce_pending, caller.signature = False, None


def _is_unchanged(caller: Caller, snapshot: token_state.Snapshot) -> bool:
    assumed, lookup = caller.assumption, caller.token.lookup
    if snapshot.get_state(lookup) != assumed.state:
        return False
    try:
        access_tokens.check_time(lookup.claims, not_null(snapshot.now))
        _check_signature(caller, snapshot)
    except (Unauthenticated, SignatureError):
        return False
    # Projects that were current during this request are recent enough. Otherwise a request might
    # never succeed while its tenant is creating many projects.
    revision = snapshot.projects_revisions[lookup.claims.credential_id]
    return caller.confirmed or revision == assumed.projects_revision


def _check_signature(caller: Caller, snapshot: token_state.Snapshot) -> None:
    """Check the times of a verified signature against the database's clock and its last restore."""
    if caller.signature is not None:
        verify.check_window(caller.signature, not_null(snapshot.now))
        verify.check_after_restore(caller.signature, snapshot.epoch_started_at)


def reauthorize_streams(
    session: Session, tokens: Collection[access_tokens.Claims]
) -> dict[access_tokens.Claims, frozenset[bytes]]:
    """Return the ids of the projects that each token may currently read.

    This takes two statements for any number of tokens. A token's set is empty if its agent or
    tenant is not active, its credential or the token itself is revoked, or its server key has been removed.
    """
    if not tokens:
        return {}
    lookups = [
        token_state.TokenLookup(claims, ScopeAction.READ)
        for claims in tokens
        if claims.kind is PrincipalKind.AGENT
    ]
    snapshot = token_state.load_snapshot(session, lookups)
    readable = {
        lookup.claims: [
            (not_null(state.account).tenant_id, scope.project)
            for scope in lookup.list_granted_scopes(state)
            if isinstance(scope, ProjectScope) and scope.action is ScopeAction.READ
        ]
        for lookup in lookups
        if lookup.find_invalid_reason(state := snapshot.get_state(lookup)) is None
    }
    project_keys = {key for keys in readable.values() for key in keys}
    ids: defaultdict[tuple[bytes, str], list[bytes]] = defaultdict(list)
    if project_keys:
        tenants, slugs = (sorted(set(column)) for column in zip(*project_keys, strict=True))
        query = select(Project.tenant_id, Project.slug, Project.project_id)
        if "*" not in slugs:
            query = query.where(Project.slug.in_(slugs))
        for row in session.execute(query.where(Project.tenant_id.in_(tenants))):
            for slug in (row.slug, "*"):
                ids[row.tenant_id, slug].append(row.project_id)
    return {
        claims: frozenset(id_ for key in readable.get(claims, ()) for id_ in ids[key])
        for claims in tokens
    }
