"""Verify a request by its signature or token.

Sources:
    https://docs.github.com/en/webhooks/using-webhooks/validating-webhook-deliveries
    https://docs.stripe.com/webhooks#verify-manually
    https://docs.slack.dev/authentication/verifying-requests-from-slack
    https://www.standardwebhooks.com
"""

from __future__ import annotations

import hmac
import re
from base64 import b64decode, b64encode
from binascii import hexlify
from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import datetime
from hashlib import sha256
from typing import NamedTuple

from restante.errors import SourceSignatureInvalid
from restante.models.sources import Scheme
from restante.sources.places import Headers
from restante.sources.providers import PROVIDERS
from restante.storage.clock import to_unix_time

TOLERANCE_SECONDS = 300
"""How far a signed timestamp may be from the server's time, in either direction."""
MAX_TYPE_LENGTH = 128
"""The limit for the type of any event."""

_UNIX_TIME = re.compile(rb"[0-9]{1,12}")


class _Signatures(NamedTuple):
    """The signatures that a request offers, each an HMAC-SHA256 of `prefix` and the body."""

    offered: Sequence[bytes]
    prefix: bytes = b""
    timestamp: bytes | None = None
    encode: Callable[[bytes], bytes] = hexlify


class SignatureCheck:
    """Verifies a token, or a signature over a body that arrives in pieces.

    `header` is the `signature_header` of a source with a general scheme.

    Raises:
        SourceSignatureInvalid: The request is not signed, or its timestamp is out of range. The
            message contains no text from the request.
    """

    def __init__(
        self, scheme: Scheme, header: str | None, keys: Sequence[bytes], headers: Headers
    ) -> None:
        hmac_header = header if scheme is Scheme.HMAC else PROVIDERS[scheme].hmac_header
        token_header = PROVIDERS[scheme].token_header and (header or PROVIDERS[scheme].token_header)
        self._tokens = _read_tokens(headers, token_header) if token_header else []
        if scheme is Scheme.GITLAB and "webhook-signature" in headers:
            scheme = Scheme.STANDARD_WEBHOOKS
        if scheme in _READERS:
            self._signatures = _READERS[scheme](headers)
        else:
            if not self._tokens:
                _require_header(headers, hmac_header or token_header or "")
            self._signatures = _read_hmacs(headers.get((hmac_header or "").lower(), b""))
        self._macs = {key: hmac.new(key, self._signatures.prefix, sha256) for key in keys}

    def update(self, piece: bytes) -> None:
        """Add the next piece of the body."""
        for mac in self._macs.values():
            mac.update(piece)

    def verify(self, valid_keys: Sequence[bytes], now: datetime) -> bool:
        """Check the request at `now` (naive UTC). Return True for a signature, False for a token."""
        offered, _, timestamp, encode = self._signatures
        expected = [encode(mac.digest()) for key, mac in self._macs.items() if key in valid_keys]
        if _have_match(expected, offered):
            if timestamp is not None:
                _check_timestamp(timestamp, now)
            return True
        if _have_match(valid_keys, self._tokens):
            return False
        raise SourceSignatureInvalid


def _have_match(expected: Sequence[bytes], offered: Sequence[bytes]) -> bool:
    return any(hmac.compare_digest(ours, theirs) for ours in expected for theirs in offered)


def _check_timestamp(timestamp: bytes, now: datetime) -> None:
    if not _UNIX_TIME.fullmatch(timestamp):
        raise SourceSignatureInvalid("The signed timestamp is invalid. Send Unix time in seconds.")
    age = int(to_unix_time(now)) - int(timestamp)
    if abs(age) > TOLERANCE_SECONDS:
        raise SourceSignatureInvalid(
            f"The signed timestamp is {abs(age)} seconds in the {'past' if age > 0 else 'future'}, "
            f"and the limit is {TOLERANCE_SECONDS}. Check the clocks of the sender and the server, "
            "and sign the request again."
        )


def _read_tokens(headers: Headers, name: str) -> list[bytes]:
    """Return what may be the secret: a header's value, a Bearer token or a Basic password."""
    tokens = []
    for value in filter(None, {headers.get(name.lower()), headers.get("authorization")}):
        tokens.append(value)
        kind, _, credentials = value.partition(b" ")
        if kind.lower() == b"bearer":
            tokens.append(credentials.strip())
        elif kind.lower() == b"basic":
            with suppress(ValueError):
                tokens.append(b64decode(credentials).partition(b":")[2])
    return tokens


def _read_hmacs(value: bytes) -> _Signatures:
    """Read a list of signatures in hex or base64. Their length is fixed, so any prefix can be cut."""
    offered = []
    for item in re.findall(rb"[^\s,;]{43,}", value):
        offered.append(item[-64:].lower())
        with suppress(ValueError):
            encoded = item.rstrip(b"=")[-43:].replace(b"-", b"+").replace(b"_", b"/")
            offered.append(hexlify(b64decode(encoded + b"=")))
    return _Signatures(offered)


def _read_github_signatures(headers: Headers) -> _Signatures:
    # X-Hub-Signature, which uses SHA-1, is never accepted.
    return _Signatures(_select([_require_header(headers, "X-Hub-Signature-256")], b"sha256="))


def _read_stripe_signatures(headers: Headers) -> _Signatures:
    items = [item.strip() for item in _require_header(headers, "Stripe-Signature").split(b",")]
    timestamp = next(iter(_select(items, b"t=")), b"")
    return _Signatures(_select(items, b"v1="), timestamp + b".", timestamp)


def _read_slack_signatures(headers: Headers) -> _Signatures:
    offered = _select([_require_header(headers, "X-Slack-Signature")], b"v0=")
    timestamp = _require_header(headers, "X-Slack-Request-Timestamp")
    return _Signatures(offered, b"v0:%b:" % timestamp, timestamp)


def _read_standard_signatures(headers: Headers) -> _Signatures:
    family = get_header_family(headers)
    offered = _select(_require_header(headers, f"{family}-signature").split(), b"v1,")
    timestamp = _require_header(headers, f"{family}-timestamp")
    prefix = b"%b.%b." % (headers.get(f"{family}-id", b""), timestamp)
    return _Signatures(offered, prefix, timestamp, b64encode)


def get_header_family(headers: Headers) -> str:
    """Return the start of the header names: the standard one, or the one that Svix uses."""
    is_svix = "webhook-signature" not in headers and "svix-signature" in headers
    return "svix" if is_svix else "webhook"


def _require_header(headers: Headers, name: str) -> bytes:
    if value := headers.get(name.lower()):
        return value
    raise SourceSignatureInvalid(
        f"The request has no {name} header, so it cannot be verified. Set the "
        "secret at the provider, and check that the source was created for this provider."
    )


def _select(items: Sequence[bytes], label: bytes) -> list[bytes]:
    """Return the items that start with `label`, without it."""
    return [item.removeprefix(label) for item in items if item.startswith(label)]


_READERS = {
    Scheme.GITHUB: _read_github_signatures,
    Scheme.STRIPE: _read_stripe_signatures,
    Scheme.SLACK: _read_slack_signatures,
    Scheme.STANDARD_WEBHOOKS: _read_standard_signatures,
}
