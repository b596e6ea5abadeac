"""The errors that Restante's operations raise.

The first line of a class's docstring is its default message, which clients see.
`blueprints/api_common/problems.py` maps each class to an HTTP status and a problem type. Keyword arguments
are stored in `members` and become extension members of the problem (RFC 9457, section 3.2).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

# Limits on the field errors and recipients that `str(error)` lists.
MAX_LISTED_ITEMS = 5
MAX_ITEM_CHARACTERS = 200

# What happened, for each `reason` of a StaleClaim.
_STALE_CLAIM_DETAILS = {
    "lease_expired": (
        "The lease of claim_generation {current} has expired. Send a claim request with "
        "`resume`, or stop working on the event. To keep a lease longer, renew it before it expires."
    ),
    "released": (
        "The event was already released under claim_generation {current}. Claim the event again "
        "before you settle it or renew its lease."
    ),
    "reclaimed": (
        "The request has claim_generation {sent}, but the event was claimed again and is now at "
        "generation {current}. Stop working on the event."
    ),
    "never_claimed": (
        "The request has claim_generation {sent}, which was never issued. The event is at "
        "generation {current}. Send the claim_generation from the claim response."
    ),
    "completed": "The event is already completed. Stop working on it.",
    "cancelled": "The event was cancelled. Stop working on it.",
    "quarantined": (
        "The event was moved to quarantine. Stop working on it, unless a claim request with "
        "`resume` returns it."
    ),
    "expired": "The event has expired. Stop working on it.",
}
_ASKED_DETAIL = (
    "The lease of claim_generation {sent} has ended, and the event has asked the question "
    "{question}. A claim returns the event with its answer. Only that claim can settle it."
)


class RestanteError(Exception):
    """The operation failed."""

    def __init__(self, detail: str | None = None, **members: Any) -> None:
        self.detail = detail or self.default_detail()
        self.members = members
        super().__init__(self.detail)

    @classmethod
    def default_detail(cls) -> str:
        """Return the message of this class, which contains nothing from a request."""
        return (cls.__doc__ or RestanteError.__doc__ or "").strip().splitlines()[0]

    def __str__(self) -> str:
        """Return the detail, followed by the first few field errors and recipients."""
        items = [f"{item['pointer']}: {item['detail']}" for item in self.members.get("errors", ())]
        items += map(str, self.members.get("recipients", ()))
        if not items:
            return self.detail
        listed = "; ".join(item[:MAX_ITEM_CHARACTERS] for item in items[:MAX_LISTED_ITEMS])
        more = (
            f"; and {len(items) - MAX_LISTED_ITEMS} more" if len(items) > MAX_LISTED_ITEMS else ""
        )
        return f"{self.detail.removesuffix('.')}: {listed}{more}"


class UnsupportedSession(RestanteError):
    """Events cannot be published in this session's transaction."""


class ValidationFailed(RestanteError):
    """The request has one or more invalid fields."""

    @classmethod
    def at(cls, pointer: str, detail: str) -> ValidationFailed:
        """Create an error for one field, given as a JSON pointer (RFC 6901) or a parameter name."""
        return cls(errors=[{"pointer": pointer, "detail": detail}])


def move_pointers(error: RestanteError, prefix: str, *, instead_of: str = "") -> RestanteError:
    """Return the error with JSON pointers that start with `prefix`, for a part of a larger body."""
    for item in (error.members, *error.members.get("errors", ())):
        if "pointer" in item:
            item["pointer"] = prefix + item["pointer"].removeprefix(instead_of)
    if isinstance(error, ValidationFailed):  # Its message repeats the pointers.
        return ValidationFailed(errors=error.members["errors"])
    return error


class NotFound(RestanteError):
    """The resource was not found. Check the ID and that you have access to the resource."""


class OtherAgentPath(NotFound):
    """The resource was not found. Check the ID and that you have access to the resource."""


class Unauthenticated(RestanteError):
    """The access token is missing, invalid or expired. Get a new one from /oauth/token.

    Attributes:
        reason: The cause, for the audit log. It is not sent to the caller.
        presented: Whether the request had a token at all.
        bearer: The public id in a token that this server issued but that is no longer valid.
        credential_kind: The kind of the credential that this token was issued for, if it is known.
    """

    def __init__(
        self,
        reason: str = "missing",
        *,
        presented: bool = False,
        bearer: str | None = None,
        credential_kind: str | None = None,
    ) -> None:
        super().__init__()
        self.reason = reason
        self.presented = presented
        self.bearer = bearer
        self.credential_kind = credential_kind


class TenantSuspended(Unauthenticated):
    """The tenant is suspended. Ask the administrator of this Restante server to resume it."""

    def __init__(self, bearer: str | None = None) -> None:
        super().__init__("tenant_suspended", presented=bearer is not None, bearer=bearer)


class AmbiguousCredentials(RestanteError):
    """The request has more than one set of credentials. Send one Authorization header."""


class InsufficientScope(RestanteError):
    """The access token lacks a required scope.

    `scopes` lists all scopes known to be missing. The response has the first as `required_scope`.
    `advice` is a remedy that needs no further scope.
    """

    def __init__(self, *scopes: str, advice: str | None = None) -> None:
        if len(scopes) > 1:
            missing, them = f"lacks the scopes {' and '.join(scopes)}", "them"
        else:
            missing, them = f"lacks the scope {scopes[0]}", "it"
        ask = f"{advice} Otherwise, ask" if advice else "Ask"
        super().__init__(
            f"The token {missing}. {ask} an administrator to grant {them}. If you narrow the token "
            f"with the scope parameter of /oauth/token, also list {them} there.",
            required_scope=scopes[0],
        )
        self.scopes = scopes


class TooManyKeys(RestanteError):
    """The agent or service has reached its limit of credentials. Revoke one first."""


class LimitReached(RestanteError):
    """The maximum number of objects of this kind already exists. Delete one first."""


class VersionConflict(RestanteError):
    """The memory key does not have the expected version. Read the key again, then retry."""


class TurnConflict(RestanteError):
    """Part of the turn failed, so nothing was changed. See `failures` for the cause.

    `failures` has the name of the part, the index in its list and the error for each failed item.
    """

    def __init__(self, failures: Sequence[tuple[str, int, RestanteError]]) -> None:
        super().__init__()
        self.failures = failures


class StaleClaim(RestanteError):
    """The claim is no longer valid, so nothing was changed. Stop working on the event."""

    def __init__(
        self,
        reason: str,
        current_generation: int,
        sent_generation: int,
        question_id: str | None = None,
    ) -> None:
        """`question_id` is the latest question that an unfinished event has asked since the claim."""
        template = _STALE_CLAIM_DETAILS[reason] if question_id is None else _ASKED_DETAIL
        super().__init__(
            template.format(sent=sent_generation, current=current_generation, question=question_id),
            reason=reason,
            current_generation=current_generation,
            **({"question_id": question_id} if question_id else {}),
        )


class EventFinal(RestanteError):
    """The event is already completed, cancelled or expired, so it cannot be cancelled."""

    @classmethod
    def with_status(cls, status: str) -> EventFinal:
        """Create the error for an event that has this final status."""
        return cls(
            f"The event cannot be cancelled, because its status is already {status}.",
            event_status=status,
        )


class RepublishRefused(RestanteError):
    """The event cannot be republished, and nothing was changed."""


class CallbackRefused(RestanteError):
    """This URL is not allowed for a callback. Use an HTTPS URL with a public host name."""


class ChallengeFailed(RestanteError):
    """The callback endpoint failed its challenge. Fix the endpoint, then retry the challenge."""


class CallbackConflict(RestanteError):
    """The request conflicts with the callback's status or with another callback of the agent."""


class TrialRestore(CallbackConflict):
    """This server runs on a trial restore of a backup, so it sends no callbacks or notifications."""


class ScheduleExists(RestanteError):
    """You already have a schedule with this name."""


class SourceSignatureInvalid(RestanteError):
    """The signature or token does not match. Give the provider and Restante the same secret."""


class CursorGone(RestanteError):
    """The cursor is no longer valid. Fetch the agent's state and continue from its cursor."""


class RecipientRefused(RestanteError):
    """A recipient does not exist or has no access to the project. Check its name and its scopes.

    `recipients` lists the rejected names and ids. The detail is the same for every cause, so that
    it reveals nothing about other agents.
    """


class InboxFull(RestanteError):
    """A recipient's inbox is full, so no events were published. Retry later."""


class PayloadTooLarge(RestanteError):
    """A payload, or the total of all payloads in the request, is too large. Send less data."""

    @classmethod
    def for_payload(cls, size: int, limit: int, pointer: str) -> PayloadTooLarge:
        """Create the error for one payload, given its size and the limit in bytes."""
        return cls(
            f"The payload is {size} bytes, and the limit is {limit}. Send a smaller payload, or "
            "store the data elsewhere and send its URL.",
            pointer=pointer,
            limit_bytes=limit,
        )


class IdempotencyKeyReused(RestanteError):
    """This Idempotency-Key was already used for a different request. Use a new key."""


class IdempotencyInFlight(RestanteError):
    """A request with this Idempotency-Key is still in progress. Retry in a few seconds."""


class PageTokenInvalid(RestanteError):
    """The page_token is not valid for this list. Request the first page again without it."""


class RateLimited(RestanteError):
    """Too many requests were sent. Wait for the time in the Retry-After header, then retry."""

    def __init__(self, detail: str | None = None, *, retry_after_seconds: int) -> None:
        super().__init__(detail)
        self.retry_after_seconds = retry_after_seconds


class TooManyWaiting(RateLimited):
    """The request would have to wait, and too many of the tenant's requests already do."""


class Overloaded(RestanteError):
    """The database is busy or unavailable. Retry later."""


class DiskFull(Overloaded):
    """The database's disk is full. Retry after space has been freed."""


class DiskFailed(Overloaded):
    """The database's disk has failed or is full. Retry after an administrator has checked it."""


class DatabaseDamaged(Overloaded):
    """The database file is damaged. An administrator must stop the server and restore a backup."""


class CommitsLost(Overloaded):
    """The database lost recent changes and is waiting for an administrator. Retry later."""


class OutcomeUnknown(RestanteError):
    """The request may or may not have succeeded. Retry with the same idempotency key or claim."""


class UnsupportedDatabase(RestanteError):
    """This database cannot provide Restante's guarantees."""
