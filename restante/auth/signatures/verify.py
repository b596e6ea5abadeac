"""Verify a signed request.

The checks run in a fixed order: headers, required components and parameters, key, signature, and body
digest (RFC 9530). The nonce is stored afterwards, so that a forged request cannot use it up.
"""

from __future__ import annotations

import hashlib
import hmac
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import datetime

from sqlalchemy.exc import IntegrityError
from sqlalchemy.orm import Session

from restante.auth.signatures import base as signature_base
from restante.auth.signatures import errors
from restante.auth.signatures.base import ParsedSignature, RawRequest
from restante.auth.signatures.jwk import VerifyingKey
from restante.ids import Prefix, decode_id
from restante.models.auth import SignatureNonce
from restante.storage.clock import from_unix_time, to_unix_time
from restante.storage.group_commit import GroupCommitter
from restante.storage.statements import BulkInsert
from restante.tokens import hash_secret

DIGEST_ALGORITHMS = {"sha-256": hashlib.sha256, "sha-512": hashlib.sha512}


def check_digest(lines: Sequence[str], content: bytes) -> None:
    """Check the Content-Digest header lines against the body. Raises a DigestError subclass.

    Every digest with a supported algorithm must match. Other algorithms are ignored.
    """
    try:
        members = signature_base.read_dictionary(signature_base.join_header_lines(lines))
    except ValueError:
        raise errors.DigestMalformed from None
    digests: dict[str, bytes] = {}
    for name, (value, _parameters) in members.items():
        if type(value) is not bytes:
            raise errors.DigestMalformed
        if name in DIGEST_ALGORITHMS:
            digests[name] = value
    if not digests:
        raise errors.DigestUnsupported
    for name, digest in digests.items():
        if len(digest) != DIGEST_ALGORITHMS[name]().digest_size:
            raise errors.DigestInvalid
    for name, digest in digests.items():
        if not hmac.compare_digest(digest, DIGEST_ALGORITHMS[name](content).digest()):
            raise errors.DigestMismatch


REQUIRED_COMPONENTS = ("@method", "@authority", "@path", "content-digest")
REQUIRED_WITH_QUERY = ("@method", "@authority", "@path", "@query", "content-digest")
REQUIRED_PARAMETERS = ("created", "expires", "keyid", "nonce")
WINDOW_SECONDS = 300
SKEW_SECONDS = 30
"""How far `created` may be ahead of our clock."""
NONCE_LENGTHS = range(16, 129)


@dataclass(frozen=True, slots=True)
class SignatureParameters:
    """The validated parameters of a signature. Times are Unix times, and `alg` is optional."""

    created: int
    expires: int
    keyid: str
    nonce: str
    alg: str | None


def required_components(*, has_query: bool) -> tuple[str, ...]:
    """Return the components that a signature must cover, without component parameters."""
    return REQUIRED_WITH_QUERY if has_query else REQUIRED_COMPONENTS


def check_coverage(signature: ParsedSignature, message: RawRequest) -> None:
    """Raise SignatureComponentMissing if the signature omits a required component."""
    covered = {c.name for c in signature.components if not c.parameters}
    for name in required_components(has_query=message.has_query):
        if name not in covered:
            raise errors.SignatureComponentMissing(
                f"The signature does not cover `{name}`. Add it to the components in "
                "Signature-Input."
            )


def check_parameters(signature: ParsedSignature, now: float) -> SignatureParameters:
    """Validate the parameters at Unix time `now`. Raises a SignatureError subclass."""
    given = signature.parameters
    for name in REQUIRED_PARAMETERS:
        if name not in given:
            raise errors.SignatureParamMissing(
                f"The signature lacks the parameter `{name}`. Add it to Signature-Input."
            )
    required = {name: given[name] for name in REQUIRED_PARAMETERS}
    parameters = SignatureParameters(**required, alg=given.get("alg"))
    if len(parameters.nonce) not in NONCE_LENGTHS:
        raise errors.SignatureNonceInvalid(
            f"The signature's `nonce` has {len(parameters.nonce)} characters, but must have "
            f"{NONCE_LENGTHS[0]} to {NONCE_LENGTHS[-1]}."
        )
    if parameters.expires <= parameters.created:
        raise errors.SignatureWindowInvalid
    if parameters.expires - parameters.created > WINDOW_SECONDS:
        raise errors.SignatureWindowTooLong(
            f"The signature is valid for {parameters.expires - parameters.created} seconds, but "
            f"the maximum is {WINDOW_SECONDS}. Set an earlier `expires` time."
        )
    check_window(parameters, now)
    return parameters


def check_window(parameters: SignatureParameters, now: float) -> None:
    """Raise SignatureNotYetValid or SignatureExpired unless the signature is valid at `now`."""
    if parameters.created > now + SKEW_SECONDS:
        raise errors.SignatureNotYetValid(
            f"The signature's `created` time ({parameters.created}) is more than {SKEW_SECONDS} "
            "seconds in the future. Check the client's clock, then sign the request again.",
            server_time=int(now),
        )
    if parameters.expires < now:
        raise errors.SignatureExpired(
            f"The signature's `expires` time ({parameters.expires}) has passed. Sign the request "
            "again. If that fails, check the client's clock.",
            server_time=int(now),
        )


def check_after_restore(parameters: SignatureParameters, epoch_started_at: datetime | None) -> None:
    """Raise SignatureNonceReplayed if the signature is older than a restore, which loses nonces."""
    # Allow one second, because clients round `created` down to whole seconds.
    if epoch_started_at is not None and parameters.created < to_unix_time(epoch_started_at) - 1:
        raise errors.SignatureNonceReplayed


def accept_signature(*, has_query: bool) -> str:
    """Return the Accept-Signature header that requests a valid signature (RFC 9421, section 5.1)."""
    names = " ".join(f'"{name}"' for name in required_components(has_query=has_query))
    return f"sig1=({names});created;expires"


FindKey = Callable[[str], VerifyingKey | None]


def verify(
    message: RawRequest, *, now: float, find_key: FindKey, read_content: Callable[[], bytes]
) -> SignatureParameters:
    """Verify a signed request and return the parameters of its signature. Pass them to `store_nonces`.

    Args:
        message: The request as it was sent.
        now: The current Unix time.
        find_key: Returns the token's key if it has the given id, or None.
        read_content: Returns the raw body. It is called only after the signature has been verified.

    Raises:
        SignatureError: The signature is missing or invalid.
        DigestError: The digest is invalid or does not match the body.
    """
    signature = signature_base.read_signature(message.headers)
    base = signature_base.signature_base(signature, message)
    check_coverage(signature, message)
    parameters = check_parameters(signature, now)
    key = _resolve_key(parameters, find_key)
    if not message.matches_origin:
        raise errors.SignatureInvalid(
            "The request's Host header does not match this server's public URL. Send signed "
            f"requests to {message.origin}. A proxy must forward that header unchanged."
        )
    if not key.verifies(signature.signature, base):
        raise errors.SignatureInvalid
    check_digest(message.headers["content-digest"], read_content())
    return parameters


def _resolve_key(parameters: SignatureParameters, find_key: FindKey) -> VerifyingKey:
    key = find_key(parameters.keyid)
    if key is None:
        raise errors.SignatureUnknownKey(
            "The signature's `keyid` does not belong to the request's access token. Sign with the "
            "`signing_key_id` and `signing_key` that POST /oauth/token returned with this token. "
            "If you use an SDK, upgrade it."
        )
    if parameters.alg is not None and parameters.alg != key.algorithm:
        raise errors.SignatureAlgMismatch(
            f"The signature's `alg` does not match its key. Use {key.algorithm}, or omit `alg`."
        )
    return key


def commit_nonce(committer: GroupCommitter, signature: SignatureParameters) -> bool:
    """Store a nonce outside its request's transaction, and return whether it was new for its key."""
    try:
        committer.run(store_nonces, signature)
    except IntegrityError:
        return False
    return True


def store_nonces(session: Session, signatures: Sequence[SignatureParameters]) -> list[None]:
    """Store nonces until their signatures expire, plus the clock skew. This is a group operation.

    If a nonce was already used with its key, the transaction fails with IntegrityError.
    """
    rows = [
        (
            decode_id(Prefix.KEY, signature.keyid),
            hash_secret(signature.nonce),
            from_unix_time(signature.expires + SKEW_SECONDS),
        )
        for signature in signatures
    ]
    _INSERT_NONCE.defer(session, sorted(rows))
    return [None] * len(rows)


_INSERT_NONCE = BulkInsert(SignatureNonce, "key_id", "nonce_hash", "expires_at")
