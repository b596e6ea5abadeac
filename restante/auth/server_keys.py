"""The keys that this server signs with: in the database, the private halves sealed, made at first need.

Which of them signs is in the rows: the oldest that may. So its successor is published, and known to
every process and whoever caches the key set, before anything is signed with it.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from enum import StrEnum
from typing import Any, NamedTuple

from joserfc.jwk import OKPKey
from sqlalchemy import ColumnElement, bindparam, delete, insert, or_, select, update
from sqlalchemy.orm import Session

from restante.accounts.enrollment import Client
from restante.audit.chain import record
from restante.audit.entries import SERVER, Action, Entry, Origin
from restante.auth.access_tokens import ALGORITHM, LIFETIME_SECONDS, Claims, new_token_id, sign
from restante.context import KeySchedule
from restante.crypto import Sealer
from restante.errors import NotFound
from restante.permissions.principal import PrincipalKind
from restante.permissions.scopes import Scope
from restante.storage.clock import database_now
from restante.storage.ids import Prefix, encode_id
from restante.storage.mysql.statements import Statement
from restante.storage.tables.accounts import server_key
from restante.storage.tables.stats import incarnation

# MERGED restante/identity/server_keys

PUBLISHED_BEFORE = timedelta(seconds=330)
"""So long a key is published before it signs: key sets are cached for 300 s, and travel."""
VERIFIES_AFTER = timedelta(seconds=LIFETIME_SECONDS + 60)
"""So long it verifies after it has signed for the last time: a token's life, and a little."""


class SigningKeyRow(NamedTuple):
    """The server key that signs new tokens, with its encrypted private key."""

    kid: str
    private_encrypted: bytes


class Purpose(StrEnum):
    """What a key signs; it verifies nothing else."""

    TOKEN = "token"
    WEBHOOK = "webhook"


@dataclass(frozen=True, slots=True)
class ServerKey:
    """A key without its private half. None: it signs or verifies until it is rotated."""

    kid: str
    purpose: Purpose
    public_jwk: str
    created_at: datetime
    signs_until: datetime | None
    verifies_until: datetime | None

    def may_sign(self, now: datetime) -> bool:
        """Whether it signs, or will once those before it have ended."""
        return self.signs_until is None or self.signs_until > now


class ServerKeys:
    """The keys of one purpose. The private half of the one that signs stays open in the process."""

    def __init__(self, secret_keys: Sequence[str], purpose: Purpose) -> None:
        self.purpose = purpose
        self._sealer = Sealer(secret_keys, sealed_for(purpose))
        self._opened: tuple[str, OKPKey] | None = None

    def signer(self, session: Session, now: datetime) -> tuple[str, OKPKey]:
        """The key that signs now, with its id; made where there is none.

        Raises SealBroken where it was sealed under a secret key that is not among ours.
        """
        row = self._signer(session, now)
        if row is None:
            lock_keys(session)
            row = self._signer(session, now)
        opened = self._opened
        if row is None:
            opened = self.make(session, now)
        elif opened is None or opened[0] != row.kid:
            private = self._sealer.open(row.private_encrypted, row.kid)
            opened = row.kid, OKPKey.import_key(json.loads(private))
        self._opened = opened
        return opened

    def check(self, session: Session, now: datetime) -> None:
        """Raises SealBroken where `signer` would; makes none where there is none."""
        row = self._signer(session, now)
        if row is not None:
            self._sealer.open(row.private_encrypted, row.kid)

    def live(self, session: Session, now: datetime) -> list[ServerKey]:
        """Those that verify now, or will: oldest first."""
        return live_keys(session, now, [self.purpose])

    def make(self, session: Session, now: datetime) -> tuple[str, OKPKey]:
        """A new key, which signs once all that are older have ended. The caller holds `lock_keys`."""
        key = OKPKey.generate_key("Ed25519")
        kid = key.thumbprint()
        common = {"kid": kid, "alg": ALGORITHM, "use": "sig"}
        private = json.dumps({**key.as_dict(private=True), **common}).encode()
        session.connection().execute(
            insert(server_key).values(
                kid=kid,
                purpose=self.purpose.value,
                algorithm=ALGORITHM,
                public_jwk=json.dumps({**key.as_dict(private=False), **common}),
                private_encrypted=self._sealer.seal(private, kid),
                created_at=now,
            )
        )
        return kid, key

    def retire(self, session: Session, kids: Collection[str], now: datetime) -> None:
        """Have these sign until a successor that is made now is known everywhere, and verify on."""
        signs_until = now + PUBLISHED_BEFORE
        session.connection().execute(
            update(server_key)
            .where(server_key.c.kid.in_(sorted(kids)))
            .values(signs_until=signs_until, verifies_until=signs_until + VERIFIES_AFTER)
        )

    def _signer(self, session: Session, now: datetime) -> SigningKeyRow | None:
        return _SIGNER.first(session, {"purpose": self.purpose.value, "now": now})


def sealed_for(purpose: str) -> str:
    """What private halves of this purpose are sealed for."""
    return f"{purpose}-keys"


def lock_keys(session: Session) -> None:
    """Of all that would make or end keys at once one goes on; the others wait here and find what it did."""
    session.connection().execute(select(incarnation.c.incarnation_id).with_for_update())


def live_keys(
    session: Session, now: datetime, purposes: Collection[Purpose] = tuple(Purpose)
) -> list[ServerKey]:
    """The keys of these purposes that verify now, or will: oldest first."""
    rows = session.connection().execute(
        select(*(server_key.c[name] for name in ServerKey.__dataclass_fields__))
        .where(
            server_key.c.purpose.in_([purpose.value for purpose in purposes]),
            _later(server_key.c.verifies_until, now),
        )
        .order_by(server_key.c.created_at, server_key.c.kid)
    )
    return [ServerKey(**{**row._mapping, "purpose": Purpose(row.purpose)}) for row in rows]  # noqa: SLF001 - SQLAlchemy's own name


def _later(column: Any, now: datetime | ColumnElement[datetime]) -> ColumnElement[bool]:
    return or_(column.is_(None), column > now)


_SIGNER = Statement(
    select(server_key.c.kid, server_key.c.private_encrypted)
    .where(
        server_key.c.purpose == bindparam("purpose"),
        _later(server_key.c.signs_until, bindparam("now")),
        _later(server_key.c.verifies_until, bindparam("now")),
    )
    .order_by(server_key.c.created_at, server_key.c.kid)
    .limit(1),
    SigningKeyRow,
)


# MERGED restante/identity/key_rotation
# Rotation of the server's keys: with overlap, by hand and by schedule, or one removed at once.


@dataclass(frozen=True, slots=True)
class Rotated:
    """The ids of the keys that were made, and all that there are now."""

    made: tuple[str, ...]
    keys: tuple[ServerKey, ...]
    now: datetime


def rotate(session: Session, secret_keys: Sequence[str], *, by: Origin) -> Rotated:
    """A successor for the newest key of each purpose that has one, and of tokens.

    It is published now and signs once it is known wherever key sets are cached
    (server_keys.PUBLISHED_BEFORE); what the old one signed stays good until it ends by itself.
    Raises SealBroken where our secret keys are not those of the servers.
    """
    lock_keys(session)
    now = database_now(session)
    purposes = {key.purpose for key in live_keys(session, now)} | {Purpose.TOKEN}
    made = [_succeed(session, secret_keys, p, now=now, by=by) for p in sorted(purposes)]
    return Rotated(tuple(made), tuple(live_keys(session, now)), now)


def rotate_due(session: Session, schedule: KeySchedule) -> int:
    """Rotate what has grown old; returns how many keys were made. Any number of callers may ask."""
    if not _due(session, schedule, database_now(session)):
        return 0
    lock_keys(session)
    now = database_now(session)
    due = _due(session, schedule, now)  # another may have been first
    for purpose in due:
        _succeed(session, schedule.secret_keys, purpose, now=now, by=SERVER)
    return len(due)


def remove(session: Session, kid: str, secret_keys: Sequence[str], *, by: Origin) -> Rotated:
    """Remove a key at once: what it has signed is good nowhere once every node has looked again.

    Where no other signs, a new one does from now on. It need not open: a key that is known to
    somebody else has to go. Raises NotFound, with the keys that there are.
    """
    lock_keys(session)
    now = database_now(session)
    keys = live_keys(session, now)
    removed = next((key for key in keys if key.kid == kid), None)
    if removed is None:
        raise NotFound(f"There is no key {kid}; there are: {', '.join(k.kid for k in keys)}.")
    session.connection().execute(delete(server_key).where(server_key.c.kid == kid))
    record(session, Entry(None, by, Action.KEYS_REMOVE, kid, reason=f"{removed.purpose} key"))
    left = [k for k in keys if k.purpose is removed.purpose and k.kid != kid and k.may_sign(now)]
    made = []
    if not any(key.signs_until is None for key in left):
        # those that were going to end soon wait for the new successor to be known
        ours = ServerKeys(secret_keys, removed.purpose)
        ours.retire(session, [key.kid for key in left], now)
        made.append(ours.make(session, now)[0])
    return Rotated(tuple(made), tuple(live_keys(session, now)), now)


def _succeed(
    session: Session, secret_keys: Sequence[str], purpose: Purpose, *, now: datetime, by: Origin
) -> str:
    keys = ServerKeys(secret_keys, purpose)
    old = [key.kid for key in keys.live(session, now) if key.signs_until is None]
    if old:
        keys.signer(session, now)  # it opens: ours are the servers' secret keys
    keys.retire(session, old, now)
    kid, _ = keys.make(session, now)
    record(session, Entry(None, by, Action.KEYS_ROTATE, kid, reason=f"{purpose} key"))
    return kid


def _due(session: Session, schedule: KeySchedule, now: datetime) -> list[Purpose]:
    return sorted(
        key.purpose
        for key in live_keys(session, now)
        if key.signs_until is None and key.created_at <= now - schedule.every
    )


# MERGED restante/identity/token_keys
# Access tokens are issued here, and the keys that verify them are known: server keys of one purpose.


@dataclass(frozen=True, slots=True)
class Issued:
    """An access token as its client gets it."""

    access_token: str = field(repr=False)
    expires_in_seconds: int
    scopes: tuple[Scope, ...]


class TokenKeys:
    """Issues tokens and knows the keys that verify them. One per process."""

    def __init__(self, issuer: str, secret_keys: Sequence[str]) -> None:
        self.issuer = issuer
        self.keys = ServerKeys(secret_keys, Purpose.TOKEN)
        self._public: dict[str, OKPKey] = {}

    def issue(self, session: Session, client: Client, scopes: Iterable[Scope]) -> Issued:
        """A new token of the client for these scopes, which the caller has checked."""
        now = database_now(session)
        kid, key = self.keys.signer(session, now)
        made = tuple(sorted(scopes, key=str))
        issued_at = int(now.replace(tzinfo=UTC).timestamp())
        claims = Claims(
            token_id=new_token_id(),
            kid=kid,
            principal_id=client.principal_id,
            kind=client.kind,
            credential_id=client.credential_id,
            scopes=frozenset(made),
            issued_at=issued_at,
            expires_at=issued_at + LIFETIME_SECONDS,
        )
        prefix = Prefix.AGENT if client.kind is PrincipalKind.AGENT else Prefix.SERVICE
        token = sign(
            claims, issuer=self.issuer, client_id=encode_id(prefix, client.principal_id), key=key
        )
        return Issued(token, LIFETIME_SECONDS, made)

    def check(self, session: Session) -> None:
        """Have a key to sign with; SealBroken where there is one that our secret keys do not open."""
        self.keys.signer(session, database_now(session))

    def verifying(self, session: Session) -> Mapping[str, OKPKey]:
        """The public keys whose tokens are taken now, by key id."""
        public = {
            key.kid: self._public.get(key.kid) or OKPKey.import_key(json.loads(key.public_jwk))
            for key in self.keys.live(session, database_now(session))
        }
        self._public = public
        return public

    def public_key_set(self, session: Session) -> dict[str, Any]:
        """The JWK set (RFC 7517, section 5) of those keys, of their successors, and of those of webhooks."""
        now = database_now(session)
        self.keys.signer(session, now)
        return {"keys": [json.loads(key.public_jwk) for key in live_keys(session, now)]}
