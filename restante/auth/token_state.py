"""Read everything that decides whether access tokens are valid, and for which scopes.

One statement serves any number of tokens, and every API transaction runs it. For each token it
looks up a few rows by key and scans the principal's grants (at most 200). Its cost does not grow
with the tenant's projects, or with the principal's other credentials and revoked tokens.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from datetime import datetime, timedelta
from enum import IntEnum
from functools import lru_cache
from typing import Any, NamedTuple

from sqlalchemy import bindparam, func, literal_column, null, or_, select, union_all
from sqlalchemy.orm import Session

from restante.auth.access_tokens import Claims
from restante.models.accounts import Client, GrantedScope, Tenant, TenantStatus
from restante.models.auth import Credential, RevokedToken, ServerKey
from restante.models.database import DatabaseEpoch
from restante.models.types import AnySelect, as_stored
from restante.permissions.scopes import ProjectScope, Scope, ScopeAction, parse_scope
from restante.storage.clock import clock_offset, to_unix_time, utc_now, utc_now_plus
from restante.storage.statements import CompiledStatement

CREDENTIAL_REVOKED = "credential_revoked"
TOKEN_REVOKED = "token_revoked"
KEY_REMOVED = "key_removed"
PRINCIPAL_GONE = "principal_gone"
TENANT_SUSPENDED = "tenant_suspended"


class RowKind(IntEnum):
    """The table that a row of the statement comes from."""

    ACCOUNT = 0
    GRANT = 1
    REVOKED_TOKEN = 2
    SERVER_KEY = 3
    EPOCH = 4


RowKey = tuple[int, bytes | None, str | None]
"""The kind, id and name of a row whose existence is all that matters, such as a grant."""


class Account(NamedTuple):
    """A token's credential, principal and tenant. A deleted principal has no status."""

    name: str
    principal_id: bytes
    tenant_id: bytes
    kind: str
    status: str
    default_project: str | None
    answered_by_people: bool
    unrevoked: bool
    credential_kind: str
    require_signatures: bool
    protocols: str
    tenant_status: str


class TokenState(NamedTuple):
    """The stored state of one token. Equal states give the token equal permissions.

    Attributes:
        account: The account, or None if the credential has been deleted.
        rows: Those of the token's `row_keys` that exist, and all grants if it follows them.
    """

    account: Account | None
    rows: frozenset[RowKey]


class TokenLookup:
    """The rows to look up for one token, and the rules that interpret them.

    With an `action`, the token's scopes for anything else count as not granted, which saves rows.
    """

    __slots__ = (
        "_revocation",
        "_scopes",
        "_server_key",
        "claims",
        "grant_names",
        "grant_pattern",
        "row_keys",
    )

    def __init__(self, claims: Claims, action: ScopeAction | None = None) -> None:
        self.claims = claims
        self._scopes = [
            scope
            for scope in claims.scopes
            if action is None or (isinstance(scope, ProjectScope) and scope.action is action)
        ]
        self.grant_names = {name for scope in self._scopes for name in _covering_grants(scope)}
        # A token that follows the grants lists none, so a pattern for LIKE selects them.
        self.grant_pattern = f"%{action or ''}" if claims.follows_grants else ""
        self._revocation = (RowKind.REVOKED_TOKEN, claims.principal_id, claims.token_id)
        self._server_key = (RowKind.SERVER_KEY, None, claims.kid)
        self.row_keys = frozenset[RowKey](
            {self._revocation, self._server_key, *self._grant_keys(self.grant_names)}
        )

    def find_invalid_reason(self, state: TokenState) -> str | None:
        """Return why the token is invalid, or None. This does not check its lifetime."""
        claims, account = self.claims, state.account
        if self._server_key not in state.rows:
            return KEY_REMOVED
        if account is None or account.status != "active" or account.kind != claims.kind:
            return PRINCIPAL_GONE
        if not account.unrevoked or account.principal_id != claims.principal_id:
            return CREDENTIAL_REVOKED
        if self._revocation in state.rows:
            return TOKEN_REVOKED
        return None if account.tenant_status == TenantStatus.ACTIVE else TENANT_SUSPENDED

    def list_granted_scopes(self, state: TokenState) -> list[Scope]:
        """Return the token's scopes that the principal's grants still cover.

        For a token that follows the grants, these are the grants, whose project may be `*`.
        """
        if self.claims.follows_grants:
            names = (name for kind, _, name in state.rows if name and kind == RowKind.GRANT)
            return list(filter(None, map(_parse_grant, names)))
        return [
            scope
            for scope in self._scopes
            if not state.rows.isdisjoint(self._grant_keys(_covering_grants(scope)))
        ]

    def _grant_keys(self, names: Iterable[str]) -> list[RowKey]:
        return [(RowKind.GRANT, self.claims.principal_id, name) for name in names]


# Every check of an open stream reads its agent's grants, and most agents have the same ones.
_parse_grant = lru_cache(maxsize=4096)(parse_scope)


def _covering_grants(scope: Scope) -> tuple[str, ...]:
    if isinstance(scope, ProjectScope):
        return () if scope.project == "*" else (str(scope), f"agent:*:{scope.action}")
    return (str(scope),)


class Snapshot:
    """The result of the statement.

    Attributes:
        now: The database's clock as Unix time, or None if no token has an account.
        projects_revisions: The `projects_revision` of each token's tenant, by credential id.
        epoch_started_at: When the database was created or last restored, if that was requested.
    """

    __slots__ = ("_accounts", "_grants", "_rows", "epoch_started_at", "now", "projects_revisions")

    def __init__(self, rows: Sequence[tuple[Any, ...]], offset: timedelta) -> None:
        self._accounts: dict[bytes, Account] = {}
        self._rows: set[RowKey] = set()
        self._grants: dict[bytes, list[RowKey]] = {}
        self.now: float | None = None
        self.projects_revisions: dict[bytes, bytes | None] = {}
        self.epoch_started_at: datetime | None = None
        for row in rows:
            if row[0] == RowKind.ACCOUNT:
                _, credential_id, *account, revision, now = row
                self._accounts[credential_id] = Account(*account)
                self.projects_revisions[credential_id] = revision
                self.now = self.now or to_unix_time(now + offset)
            elif row[0] == RowKind.EPOCH:
                self.epoch_started_at = row[-1]
            else:
                self._rows.add(row[:3])
                if row[0] == RowKind.GRANT:
                    self._grants.setdefault(row[1], []).append(row[:3])

    def get_state(self, token: TokenLookup) -> TokenState:
        """Return the state of one of the tokens that were looked up."""
        account = self._accounts.get(token.claims.credential_id)
        rows = token.row_keys & self._rows
        if token.claims.follows_grants:
            rows = rows.union(self._grants.get(token.claims.principal_id, ()))
        return TokenState(account, rows)


def load_snapshot(
    session: Session, tokens: Collection[TokenLookup], *, with_epoch: bool = False
) -> Snapshot:
    """Read the state of the tokens now. Only a signed request needs `with_epoch`."""
    offset = clock_offset(session)
    statement, values = _STATE_WITH_EPOCH if with_epoch else _STATE, _bind(tokens, offset)
    return Snapshot(statement.rows(session, values), offset)


def defer_snapshot(
    session: Session,
    tokens: Collection[TokenLookup],
    on_snapshot: Callable[[Snapshot], None],
    *,
    with_epoch: bool = False,
) -> None:
    """Read the same as `load_snapshot`, in the round trip of the session's next statement."""
    offset = clock_offset(session)
    statement, values = _STATE_WITH_EPOCH if with_epoch else _STATE, _bind(tokens, offset)
    statement.defer_read(session, values, lambda rows: on_snapshot(Snapshot(rows, offset)))


def _bind(tokens: Collection[TokenLookup], offset: timedelta) -> dict[str, Any]:
    claims = [token.claims for token in tokens]
    patterns = {token.grant_pattern for token in tokens} - {""}
    return {
        "credential_ids": list({each.credential_id for each in claims}),
        "principal_ids": list({each.principal_id for each in claims}),
        "token_ids": [each.token_id for each in claims],
        "kids": list({each.kid for each in claims}),
        "grants": list({name for token in tokens for name in token.grant_names}),
        "grant_pattern": "%" if len(patterns) > 1 else "".join(patterns),
        "offset": offset // _MICROSECOND,
    }


def _select_row(kind: RowKind, row_id: Any, name: Any, at: Any = None) -> AnySelect:
    """Select a row that has the columns of `_ACCOUNTS`, with NULL in those that it does not use."""
    unused = [null() for _ in Account._fields]
    return select(literal_column(str(kind.value)), row_id, name, *unused, at)


def _in(column: Any, parameter: str) -> Any:
    return column.in_(bindparam(parameter, expanding=True))


def _is_not_past(column: Any) -> Any:
    return or_(column.is_(None), column > utc_now_plus(bindparam("offset")))


_MICROSECOND = timedelta(microseconds=1)
_ACCOUNTS: AnySelect = (
    select(
        literal_column(str(RowKind.ACCOUNT.value)),
        Credential.credential_id,
        Client.name,
        Client.principal_id,
        Client.tenant_id,
        as_stored(Client.kind),
        as_stored(Client.status),
        Client.default_project,
        Client.answered_by_people,
        Credential.revoked_at.is_(None).label("unrevoked"),
        Credential.kind.label("credential_kind"),
        Tenant.require_signatures,
        as_stored(Tenant.protocols),
        as_stored(Tenant.status).label("tenant_status"),
        Tenant.projects_revision,
        select(utc_now()).label("at"),  # Without a subquery, SQLite reads the clock for every row.
    )
    .select_from(Credential)
    # Outer joins make the optimiser start from the credentials, never from a tenant's principals.
    .outerjoin(Client, Client.principal_id == Credential.principal_id)
    .outerjoin(Tenant, Tenant.tenant_id == Client.tenant_id)
    .where(_in(Credential.credential_id, "credential_ids"))
)
_TOKEN_ROWS = (
    _select_row(RowKind.GRANT, GrantedScope.principal_id, GrantedScope.scope).where(
        _in(GrantedScope.principal_id, "principal_ids"),
        # RTRIM changes no scope. It stops the optimiser from planning a lookup for every
        # combination of a principal and a scope, which costs more than the scan.
        or_(
            # With a bare parameter as the pattern, SQLite prepares the statement again each time.
            GrantedScope.scope.like(func.rtrim(bindparam("grant_pattern"))),
            _in(func.rtrim(GrantedScope.scope), "grants"),
        ),
    ),
    _select_row(RowKind.REVOKED_TOKEN, RevokedToken.principal_id, RevokedToken.token_id).where(
        _in(RevokedToken.token_id, "token_ids")
    ),
    _select_row(RowKind.SERVER_KEY, None, ServerKey.kid).where(
        _in(ServerKey.kid, "kids"), _is_not_past(ServerKey.verifies_until)
    ),
)
_EPOCH = _select_row(RowKind.EPOCH, None, None, DatabaseEpoch.started_at)
_STATE = CompiledStatement(union_all(_ACCOUNTS, *_TOKEN_ROWS))
_STATE_WITH_EPOCH = CompiledStatement(union_all(_ACCOUNTS, *_TOKEN_ROWS, _EPOCH))
