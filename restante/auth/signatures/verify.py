"""A signed request, checked in the contract's order: fields, key, signature, digest, nonce."""

from __future__ import annotations

import hashlib
import hmac
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

from sqlalchemy.exc import IntegrityError
from sqlalchemy.orm import Session

from restante.auth.signatures.base import (
    Message,
    Offered,
    field_value,
    read_dictionary,
    read_signature,
    signature_base,
)
from restante.auth.signatures.errors import (
    DigestInvalid,
    DigestMalformed,
    DigestMismatch,
    DigestUnsupported,
    SignatureAlgMismatch,
    SignatureComponentMissing,
    SignatureExpired,
    SignatureInvalid,
    SignatureNonceInvalid,
    SignatureNonceReplayed,
    SignatureNotYetValid,
    SignatureParamMissing,
    SignatureUnknownKey,
    SignatureWindowInvalid,
    SignatureWindowTooLong,
)
from restante.auth.signatures.jwk import VerifyingKey
from restante.storage.ids import Prefix, decode_id
from restante.storage.mysql.group_commit import Kind, Sharing
from restante.storage.mysql.statements import Insert
from restante.storage.tables.auth import signature_nonce

# MERGED restante/identity/signatures/digests
# Content-Digest, compared with the body (RFC 9530).

ALGORITHMS = {"sha-256": hashlib.sha256, "sha-512": hashlib.sha512}


def check_digest(lines: Sequence[str], content: bytes) -> None:
    """Raise the refusal that fits where the field is not one of this content.

    Every digest of a known algorithm has to be right; what else is there is not looked at.
    """
    try:
        members = read_dictionary(field_value(lines))
    except ValueError:
        raise DigestMalformed from None
    digests: dict[str, bytes] = {}
    for name, (value, _parameters) in members.items():
        if type(value) is not bytes:
            raise DigestMalformed
        if name in ALGORITHMS:
            digests[name] = value
    if not digests:
        raise DigestUnsupported
    for name, digest in digests.items():
        if len(digest) != ALGORITHMS[name]().digest_size:
            raise DigestInvalid
    for name, digest in digests.items():
        if not hmac.compare_digest(digest, ALGORITHMS[name](content).digest()):
            raise DigestMismatch


# MERGED restante/identity/signatures/profile
# What a signature has to cover and to say, before anybody looks for its key.

COMPONENTS = ("@method", "@authority", "@path", "content-digest")
QUERY = "@query"
PARAMETERS = ("created", "expires", "keyid", "nonce")
WINDOW_SECONDS = 300
SKEW_SECONDS = 30
"""How far `created` may lie ahead of our clock."""
NONCE_LENGTHS = range(16, 129)


@dataclass(frozen=True, slots=True)
class Parameters:
    """The parameters of the profile; instants in seconds since 1970. `alg` need not be named."""

    created: int
    expires: int
    keyid: str
    nonce: str
    alg: str | None


def required_components(*, has_query: bool) -> tuple[str, ...]:
    """Those that a signature has to cover, whole and as they are."""
    return (*COMPONENTS[:3], QUERY, *COMPONENTS[3:]) if has_query else COMPONENTS


def check_coverage(offered: Offered, message: Message) -> None:
    """Raise SignatureComponentMissing where a component of the profile is not covered."""
    covered = {c.name for c in offered.components if not c.parameters}
    for name in required_components(has_query=message.has_query):
        if name not in covered:
            raise SignatureComponentMissing(f"The signature does not cover `{name}`.")


def check_parameters(offered: Offered, now: float) -> Parameters:
    """The parameters, good at this time (seconds since 1970); the refusal that fits where not."""
    given = offered.parameters
    for name in PARAMETERS:
        if name not in given:
            raise SignatureParamMissing(f"The signature lacks the parameter `{name}`.")
    found = Parameters(
        created=given["created"],
        expires=given["expires"],
        keyid=given["keyid"],
        nonce=given["nonce"],
        alg=given.get("alg"),
    )
    if len(found.nonce) not in NONCE_LENGTHS:
        raise SignatureNonceInvalid
    if found.expires <= found.created:
        raise SignatureWindowInvalid
    if found.expires - found.created > WINDOW_SECONDS:
        raise SignatureWindowTooLong
    if found.created > now + SKEW_SECONDS:
        raise SignatureNotYetValid
    if found.expires < now:
        raise SignatureExpired
    return found


def accept_signature(*, has_query: bool) -> str:
    """The Accept-Signature field that asks for such a signature (RFC 9421, section 5.1)."""
    names = " ".join(f'"{name}"' for name in required_components(has_query=has_query))
    return f"sig1=({names});created;expires"


# MERGED restante/identity/signatures/verification


@dataclass(frozen=True, slots=True)
class Spending:
    """A nonce to be spent: by which key, and until when (seconds since 1970) it has to be known."""

    key: VerifyingKey
    nonce: str
    expires: int


FindKey = Callable[[str], VerifyingKey | None]
ReadContent = Callable[[], bytes]
SpendNonce = Callable[[Spending], bool]


def verify(
    message: Message,
    *,
    now: float,
    find_key: FindKey,
    read_content: ReadContent,
    spend_nonce: SpendNonce,
) -> VerifyingKey:
    """The key that signed the request; a SignatureRefused or DigestRefused where it does not hold.

    `now`: seconds since 1970. `find_key`: the live key of that id of this caller, if any.
    `read_content`: the body as it came, asked for once the signature holds. `spend_nonce`: whether
    the nonce was new for its key; asked last, so that nobody else can use one up.
    """
    offered = read_signature(message.fields)
    base = signature_base(offered, message)
    check_coverage(offered, message)
    parameters = check_parameters(offered, now)
    key = _key(parameters, find_key)
    if not message.is_for_us:
        raise SignatureInvalid("The request was sent to another authority than this server's.")
    if not key.verifies(offered.signature, base):
        raise SignatureInvalid
    check_digest(message.fields["content-digest"], read_content())
    spending = Spending(key, parameters.nonce, parameters.expires)
    if parameters.created < key.since or not spend_nonce(spending):
        raise SignatureNonceReplayed
    return key


def _key(parameters: Parameters, find_key: FindKey) -> VerifyingKey:
    key = find_key(parameters.keyid)
    if key is None:
        raise SignatureUnknownKey
    if parameters.alg is not None and parameters.alg != key.algorithm:
        raise SignatureAlgMismatch
    return key


# MERGED restante/identity/nonces
# Nonces of signed requests: each is good for one request of its key, over all nodes.

Run = Callable[[Callable[[Session], None], Sharing], None]


def spend(run: Run, spending: Spending) -> bool:
    """Whether the nonce was new for its key, which it is no more: committed, with others that wait.

    Kept until its signature has run out, and as long again as clocks may differ.
    """
    expires_at = datetime.fromtimestamp(spending.expires, UTC).replace(tzinfo=None)
    nonce_hash = hashlib.sha256(spending.nonce.encode()).digest()
    row = (
        decode_id(Prefix.KEY, spending.key.key_id),
        nonce_hash,
        expires_at + timedelta(seconds=SKEW_SECONDS),
    )
    sharing = Sharing(kind=Kind.NONCE, order=nonce_hash, events=1)
    try:
        run(lambda session: _SPENT.later(session, [row]), sharing)
    except IntegrityError:
        return False
    return True


_SPENT = Insert(signature_nonce, "key_id", "nonce_hash", "expires_at")
