"""Build the challenges that verify a callback's receiver, and check the responses."""

from __future__ import annotations

import hmac
import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from enum import StrEnum

from restante.callbacks.secrets import compute_challenge_response
from restante.egress.client import EgressResponse
from restante.ids import Prefix, encode_id, new_id
from restante.models.callbacks import Callback, NetworkCause, VerifiedEndpoint
from restante.storage.clock import format_timestamp
from restante.tokens import new_secret

CHALLENGE_TIMEOUT_SECONDS = 5.0
"""The timeout of a challenge request, from the DNS lookup to the last byte."""
CHALLENGE_LIFETIME = timedelta(seconds=60)
"""How long a result is accepted. After this, the process that sent it is assumed to have died."""


class ChallengeFailure(StrEnum):
    """Why a challenge failed, as reported to the agent. All network failures are `unreachable`."""

    UNREACHABLE = "unreachable"
    STATUS = "status"
    BODY = "body"
    SIGNATURE = "signature"


@dataclass(frozen=True, slots=True)
class Challenge:
    """A challenge to send. The receiver may respond using any of `secrets`, newest first."""

    callback_id: bytes
    id: bytes
    url: str
    ends_at: datetime
    secrets: Sequence[str] = field(repr=False)
    token: str = field(repr=False)
    gateway_headers: Mapping[str, str] = field(repr=False)

    @property
    def body(self) -> bytes:
        """Return the request body."""
        message = {
            "type": "callback_challenge",
            "callback_id": encode_id(Prefix.CALLBACK, self.callback_id),
            "challenge": self.token,
            "expires_at": format_timestamp(self.ends_at),
        }
        return json.dumps(message).encode()


@dataclass(frozen=True, slots=True)
class ChallengeResult:
    """The result of a challenge.

    Attributes:
        reason: Why the challenge failed, or None if it passed.
        endpoint: The endpoint that responded, if the challenge passed.
        note: Details of a network failure, for platform admins only.
        cause: The kind of network failure. It is discarded unless the callback is approved.
        detail: The exact failure as a message, if the agent may know it.
    """

    reason: ChallengeFailure | None
    endpoint: VerifiedEndpoint | None = None
    note: str | None = None
    cause: NetworkCause | None = None
    detail: str | None = None


NO_SECRET = ChallengeResult(
    ChallengeFailure.SIGNATURE,
    detail="The callback has no secret, because the server's secret key was reset. Register the "
    "callback again, with its secret and any headers.",
)


def new_challenge(
    callback_id: bytes,
    *,
    url: str,
    secrets: Sequence[str],
    now: datetime,
    headers: Mapping[str, str] | None = None,
) -> Challenge:
    """Create a challenge with a new random token."""
    return Challenge(
        callback_id, new_id(), url, now + CHALLENGE_LIFETIME, secrets, new_secret(), headers or {}
    )


def check_response(challenge: Challenge, answer: EgressResponse) -> ChallengeFailure | None:
    """Return why a response fails the challenge, or None. Only 200 passes. Extra fields are ignored."""
    if answer.status != 200:
        return ChallengeFailure.STATUS
    if answer.truncated:
        return ChallengeFailure.BODY
    try:
        document = json.loads(answer.body)
        received = document["challenge_response"]
    except (ValueError, RecursionError, TypeError, KeyError):
        return ChallengeFailure.BODY
    if not isinstance(document, dict) or not isinstance(received, str):
        return ChallengeFailure.BODY
    given = received.encode("utf-8", "surrogatepass")
    expected = (compute_challenge_response(secret, challenge.token) for secret in challenge.secrets)
    same = any(hmac.compare_digest(given, response.encode()) for response in expected)
    return None if same else ChallengeFailure.SIGNATURE


def save_challenge(hook: Callback, result: ChallengeResult, now: datetime) -> None:
    """Keep a challenge's result in the callback, for its page and the API."""
    hook.challenge_reason = result.reason and result.reason.value
    hook.challenge_detail = result.detail
    hook.challenge_cause = result.cause if hook.is_approved else None
    if result.endpoint is not None:
        hook.challenged_at, hook.endpoint = now, result.endpoint
