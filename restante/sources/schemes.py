"""The rules of each supported provider: what it signs, and how it names and identifies an event.

To add a provider, add a member to `Scheme` and two functions to `_PROVIDERS`.

Sources:
    https://docs.github.com/en/webhooks/using-webhooks/validating-webhook-deliveries
    https://docs.stripe.com/webhooks#verify-manually
    https://docs.slack.dev/authentication/verifying-requests-from-slack
    https://www.standardwebhooks.com
"""

from __future__ import annotations

import hmac
import re
from base64 import b64encode
from binascii import hexlify
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from enum import StrEnum
from hashlib import sha256
from typing import NamedTuple

from restante.errors import SourceSignatureInvalid
from restante.sources.body import DeliveryBody
from restante.storage.clock import to_unix_time

TOLERANCE_SECONDS = 300
"""How far a signed timestamp may be from the server's time, in either direction."""
MAX_TYPE_LENGTH = 128
"""The limit for the type of any event."""
UNKNOWN_TYPE = "unknown"
"""Replaces a provider's type that is missing or invalid."""

Headers = Mapping[str, bytes]
"""A request's headers as they were received, by lowercase name."""

_UNIX_TIME = re.compile(rb"[0-9]{1,12}")
_SLACK_MESSAGE_TYPES = ("message", "app_mention", "reaction_added", "reaction_removed")
_SLACK_EDITS = {"message_changed": "/event/message", "message_deleted": "/event/previous_message"}
"""Where each subtype has the message that it is about."""


class Scheme(StrEnum):
    """How a provider signs and describes its deliveries."""

    GITHUB = "github"
    STRIPE = "stripe"
    SLACK = "slack"
    STANDARD_WEBHOOKS = "standard_webhooks"

    @property
    def type_prefix(self) -> str:
        """The start of every event type that a source with this scheme publishes."""
        return "webhook." if self is Scheme.STANDARD_WEBHOOKS else f"{self}."


@dataclass(frozen=True, slots=True)
class Delivery:
    """What a verified request says about its event.

    Attributes:
        type: The event type, with the scheme's prefix.
        signed_id: The provider's id for the event, if the signature covers one.
        action: GitHub's `action`, such as `opened`, which a type filter can name.
        challenge: The text to send back, if the request only verifies the URL.
        is_own_message: Whether the Slack app that receives the event also caused it.
    """

    type: str
    signed_id: str | None = None
    action: str | None = None
    challenge: str | None = None
    is_own_message: bool = False


class _Signatures(NamedTuple):
    """The signatures that a request offers, each an HMAC-SHA256 of `prefix` and the body."""

    offered: Sequence[bytes]
    prefix: bytes = b""
    timestamp: bytes | None = None
    encode: Callable[[bytes], bytes] = hexlify


class SignatureCheck:
    """Verifies a signature over a body that arrives in pieces.

    Raises:
        SourceSignatureInvalid: The request is not signed, or its timestamp is out of range. The
            message contains no text from the request.
    """

    def __init__(self, scheme: Scheme, keys: Sequence[bytes], headers: Headers) -> None:
        self._signatures = _PROVIDERS[scheme].read_signatures(headers)
        self._macs = {key: hmac.new(key, self._signatures.prefix, sha256) for key in keys}

    def update(self, piece: bytes) -> None:
        """Add the next piece of the body."""
        for mac in self._macs.values():
            mac.update(piece)

    def verify(self, valid_keys: Sequence[bytes], now: datetime) -> None:
        """Check that a key that is still valid signed the request, close to `now` (naive UTC)."""
        offered, _, timestamp, encode = self._signatures
        expected = [encode(mac.digest()) for key, mac in self._macs.items() if key in valid_keys]
        if not any(hmac.compare_digest(ours, theirs) for ours in expected for theirs in offered):
            raise SourceSignatureInvalid
        if timestamp is not None:
            _check_timestamp(timestamp, now)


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


def describe_delivery(scheme: Scheme, headers: Headers, body: DeliveryBody) -> Delivery:
    """Read the type and id of a verified request."""
    return _PROVIDERS[scheme].describe(headers, body)


def _read_github_signatures(headers: Headers) -> _Signatures:
    # X-Hub-Signature, which uses SHA-1, is never accepted.
    return _Signatures(_select([_require_header(headers, "X-Hub-Signature-256")], b"sha256="))


def _describe_github(headers: Headers, body: DeliveryBody) -> Delivery:
    # GitHub signs only the body, so X-GitHub-Delivery cannot identify the event.
    name = headers.get("x-github-event", b"").decode("latin-1")
    event_type = _build_type(Scheme.GITHUB, name if name.isascii() else None)
    return Delivery(event_type, action=body.find_text("/action"))


def _read_stripe_signatures(headers: Headers) -> _Signatures:
    items = [item.strip() for item in _require_header(headers, "Stripe-Signature").split(b",")]
    timestamp = next(iter(_select(items, b"t=")), b"")
    return _Signatures(_select(items, b"v1="), timestamp + b".", timestamp)


def _describe_stripe(_headers: Headers, body: DeliveryBody) -> Delivery:
    return Delivery(_build_type(Scheme.STRIPE, body.find_text("/type")), body.find_text("/id"))


def _read_slack_signatures(headers: Headers) -> _Signatures:
    offered = _select([_require_header(headers, "X-Slack-Signature")], b"v0=")
    timestamp = _require_header(headers, "X-Slack-Request-Timestamp")
    return _Signatures(offered, b"v0:%b:" % timestamp, timestamp)


def _describe_slack(_headers: Headers, body: DeliveryBody) -> Delivery:
    if (kind := body.find_text("/type")) == "url_verification":
        return Delivery("slack.url_verification", challenge=body.find_text("/challenge") or "")
    # Notices such as app_rate_limited wrap no event.
    name = body.find_text("/event/type") or (None if kind == "event_callback" else kind)
    is_own = name in _SLACK_MESSAGE_TYPES and _is_from_slack_app(body)
    event_id = body.find_text("/event_id")
    return Delivery(_build_type(Scheme.SLACK, name), event_id, is_own_message=is_own)


def _is_from_slack_app(body: DeliveryBody) -> bool:
    """Return whether the receiving app, or its bot user, is the author of a message."""
    message = _SLACK_EDITS.get(body.find_text("/event/subtype") or "", "/event")
    app_id = body.find_text("/api_app_id")
    own = {"app_id": app_id, "bot_profile/app_id": app_id}
    if body.find("/authorizations/0/is_bot"):  # Otherwise, it is the person who installed the app.
        own["user"] = body.find_text("/authorizations/0/user_id")
    return any(value and body.find(f"{message}/{name}") == value for name, value in own.items())


def _read_standard_signatures(headers: Headers) -> _Signatures:
    family = _get_header_family(headers)
    offered = _select(_require_header(headers, f"{family}-signature").split(), b"v1,")
    timestamp = _require_header(headers, f"{family}-timestamp")
    prefix = b"%b.%b." % (headers.get(f"{family}-id", b""), timestamp)
    return _Signatures(offered, prefix, timestamp, b64encode)


def _describe_standard(headers: Headers, body: DeliveryBody) -> Delivery:
    signed_id = headers.get(f"{_get_header_family(headers)}-id", b"").decode("latin-1") or None
    return Delivery(_build_type(Scheme.STANDARD_WEBHOOKS, body.find_text("/type")), signed_id)


def _get_header_family(headers: Headers) -> str:
    """Return the start of the header names: the standard one, or the one that Svix uses."""
    is_svix = "webhook-signature" not in headers and "svix-signature" in headers
    return "svix" if is_svix else "webhook"


def _require_header(headers: Headers, name: str) -> bytes:
    if value := headers.get(name.lower()):
        return value
    raise SourceSignatureInvalid(
        f"The request has no {name} header, so its signature cannot be verified. Set a signing "
        "secret at the provider, and check that the inbound webhook was created for this provider."
    )


def _select(items: Sequence[bytes], label: bytes) -> list[bytes]:
    """Return the items that start with `label`, without it."""
    return [item.removeprefix(label) for item in items if item.startswith(label)]


def _build_type(scheme: Scheme, name: str | None) -> str:
    """Return the event type. The prefix rules out the server's types."""
    is_valid = name and name.isprintable() and len(scheme.type_prefix + name) <= MAX_TYPE_LENGTH
    return f"{scheme.type_prefix}{name if is_valid else UNKNOWN_TYPE}"


class _Provider(NamedTuple):
    read_signatures: Callable[[Headers], _Signatures]
    describe: Callable[[Headers, DeliveryBody], Delivery]


_PROVIDERS = {
    Scheme.GITHUB: _Provider(_read_github_signatures, _describe_github),
    Scheme.STRIPE: _Provider(_read_stripe_signatures, _describe_stripe),
    Scheme.SLACK: _Provider(_read_slack_signatures, _describe_slack),
    Scheme.STANDARD_WEBHOOKS: _Provider(_read_standard_signatures, _describe_standard),
}
