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
from typing import Any, NamedTuple

from restante.errors import SourceSignatureInvalid, ValidationFailed
from restante.storage.clock import to_unix_time

TOLERANCE_SECONDS = 300
"""How far a signed timestamp may be from the server's time, in either direction."""
MAX_TYPE_LENGTH = 128
"""The limit for the type of any event."""

Headers = Mapping[str, bytes]
"""A request's headers as they were received, by lowercase name."""
Content = Mapping[str, Any]
"""A parsed body."""

_UNIX_TIME = re.compile(rb"[0-9]{1,12}")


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
    """

    type: str
    signed_id: str | None = None
    action: str | None = None
    challenge: str | None = None


class _Signatures(NamedTuple):
    """The signatures that a request offers, each an HMAC-SHA256 of `prefix` and the body."""

    offered: Sequence[bytes]
    prefix: bytes = b""
    timestamp: bytes | None = None
    encode: Callable[[bytes], bytes] = hexlify


def verify_signature(
    scheme: Scheme, keys: Sequence[bytes], headers: Headers, body: bytes, now: datetime
) -> None:
    """Check that one of the keys signed the request, at a time close to `now` (naive UTC).

    Raises:
        SourceSignatureInvalid: The request is not signed, or its timestamp is out of range. The
            message contains no text from the request.
    """
    offered, prefix, timestamp, encode = _PROVIDERS[scheme].read_signatures(headers)
    expected = [encode(hmac.digest(key, prefix + body, sha256)) for key in keys]
    if not any(hmac.compare_digest(ours, theirs) for ours in expected for theirs in offered):
        raise SourceSignatureInvalid
    if timestamp is None:
        return
    if not _UNIX_TIME.fullmatch(timestamp):
        raise SourceSignatureInvalid("The signed timestamp is invalid. Send Unix time in seconds.")
    age = int(to_unix_time(now)) - int(timestamp)
    if abs(age) > TOLERANCE_SECONDS:
        raise SourceSignatureInvalid(
            f"The signed timestamp is {abs(age)} seconds in the {'past' if age > 0 else 'future'}, "
            f"and the limit is {TOLERANCE_SECONDS}. Check the clocks of the sender and the server, "
            "and sign the request again."
        )


def describe_delivery(scheme: Scheme, headers: Headers, content: Content) -> Delivery:
    """Read the type and id of a verified request. Raises ValidationFailed if it has no valid type."""
    return _PROVIDERS[scheme].describe(headers, content)


def _read_github_signatures(headers: Headers) -> _Signatures:
    # X-Hub-Signature, which uses SHA-1, is never accepted.
    return _Signatures(_select([_require_header(headers, "X-Hub-Signature-256")], b"sha256="))


def _describe_github(headers: Headers, content: Content) -> Delivery:
    # GitHub signs only the body, so X-GitHub-Delivery cannot identify the event.
    name = headers.get("x-github-event", b"").decode("latin-1")
    event_type = _require_type(Scheme.GITHUB, name if name.isascii() else None, "X-GitHub-Event")
    return Delivery(event_type, action=_get_text(content, "action"))


def _read_stripe_signatures(headers: Headers) -> _Signatures:
    items = [item.strip() for item in _require_header(headers, "Stripe-Signature").split(b",")]
    timestamp = next(iter(_select(items, b"t=")), b"")
    return _Signatures(_select(items, b"v1="), timestamp + b".", timestamp)


def _describe_stripe(_headers: Headers, content: Content) -> Delivery:
    event_type = _require_type(Scheme.STRIPE, content.get("type"), "/type")
    return Delivery(event_type, _get_text(content, "id"))


def _read_slack_signatures(headers: Headers) -> _Signatures:
    offered = _select([_require_header(headers, "X-Slack-Signature")], b"v0=")
    timestamp = _require_header(headers, "X-Slack-Request-Timestamp")
    return _Signatures(offered, b"v0:%b:" % timestamp, timestamp)


def _describe_slack(_headers: Headers, content: Content) -> Delivery:
    if content.get("type") == "url_verification":
        if (challenge := _get_text(content, "challenge")) is None:
            raise ValidationFailed.at("/challenge", "must be a string that is not empty")
        return Delivery("slack.url_verification", challenge=challenge)
    if isinstance(event := content.get("event"), dict):
        event_type = _require_type(Scheme.SLACK, event.get("type"), "/event/type")
    else:  # Notices such as app_rate_limited wrap no event.
        event_type = _require_type(Scheme.SLACK, content.get("type"), "/type")
    return Delivery(event_type, _get_text(content, "event_id"))


def _read_standard_signatures(headers: Headers) -> _Signatures:
    offered = _select(_require_standard_header(headers, "signature").split(), b"v1,")
    timestamp = _require_standard_header(headers, "timestamp")
    prefix = b"%b.%b." % (_require_standard_header(headers, "id"), timestamp)
    return _Signatures(offered, prefix, timestamp, b64encode)


def _describe_standard(headers: Headers, content: Content) -> Delivery:
    # The specification only recommends a type, so a delivery without one is still valid.
    event_type = _build_type(Scheme.STANDARD_WEBHOOKS, content.get("type")) or "webhook.unknown"
    return Delivery(event_type, _require_standard_header(headers, "id").decode("latin-1"))


def _require_standard_header(headers: Headers, name: str) -> bytes:
    """Return a header under its standard name, or under the name that Svix uses."""
    is_svix = "webhook-signature" not in headers and "svix-signature" in headers
    return _require_header(headers, f"{'svix' if is_svix else 'webhook'}-{name}")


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


def _get_text(content: Content, name: str) -> str | None:
    value = content.get(name)
    return value if value and isinstance(value, str) else None


def _build_type(scheme: Scheme, name: object) -> str | None:
    """Return the event type, or None if `name` is invalid. The prefix rules out the server's types."""
    if not (name and isinstance(name, str) and name.isprintable()):
        return None
    event_type = scheme.type_prefix + name
    return event_type if len(event_type) <= MAX_TYPE_LENGTH else None


def _require_type(scheme: Scheme, name: object, pointer: str) -> str:
    if (event_type := _build_type(scheme, name)) is None:
        limit = MAX_TYPE_LENGTH - len(scheme.type_prefix)
        raise ValidationFailed.at(
            pointer, f"must name the event's type, in 1 to {limit} printable characters"
        )
    return event_type


class _Provider(NamedTuple):
    read_signatures: Callable[[Headers], _Signatures]
    describe: Callable[[Headers, Content], Delivery]


_PROVIDERS = {
    Scheme.GITHUB: _Provider(_read_github_signatures, _describe_github),
    Scheme.STRIPE: _Provider(_read_stripe_signatures, _describe_stripe),
    Scheme.SLACK: _Provider(_read_slack_signatures, _describe_slack),
    Scheme.STANDARD_WEBHOOKS: _Provider(_read_standard_signatures, _describe_standard),
}
