"""The errors that Restante's operations raise.

The first line of a class's docstring is its default message, which clients see.
`blueprints/api/problems.py` maps each class to an HTTP status and a problem type. Keyword arguments
are stored in `members` and become extension members of the problem (RFC 9457, section 3.2).
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

# Limits on the field errors and recipients that `str(error)` lists.
MAX_LISTED_ITEMS = 5
MAX_ITEM_CHARACTERS = 200


class RestanteError(Exception):
    """The operation failed."""

    def __init__(self, detail: str | None = None, **members: Any) -> None:
        self.detail = detail or (type(self).__doc__ or "").strip().splitlines()[0]
        self.members = members
        super().__init__(self.detail)

    def __str__(self) -> str:
        """Return the detail, followed by the first few field errors."""
        items = [f"{item['pointer']}: {item['detail']}" for item in self.members.get("errors", ())]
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
    """The request has fields that are missing, unknown or out of range."""

    @classmethod
    def at(cls, pointer: str, detail: str) -> ValidationFailed:
        """Create an error for one field, given as a JSON pointer (RFC 6901) or a parameter name."""
        return cls(errors=[{"pointer": pointer, "detail": detail}])


class NotFound(RestanteError):
    """The resource was not found."""


class OtherAgentPath(NotFound):
    """The resource was not found."""


class Unauthenticated(RestanteError):
    """The access token is missing, invalid or expired. Get a new one from /oauth/token.

    Attributes:
        reason: The cause, for the audit log. It is not sent to the caller.
        presented: Whether the request had a token at all.
        bearer: The public id in a token that this server issued but that is no longer valid.
    """

    def __init__(
        self, reason: str = "missing", *, presented: bool = False, bearer: str | None = None
    ) -> None:
        super().__init__()
        self.reason = reason
        self.presented = presented
        self.bearer = bearer


class AmbiguousCredentials(RestanteError):
    """The request has more than one set of credentials. Send one Authorization header."""


class InsufficientScope(RestanteError):
    """The access token lacks a required scope.

    `scopes` lists all scopes known to be missing. The response has the first as `required_scope`.
    """

    def __init__(self, *scopes: str) -> None:
        what = f"scope{'s' * (len(scopes) > 1)} {' and '.join(scopes)}"
        these, them = ("these scopes", "them") if len(scopes) > 1 else ("this scope", "it")
        super().__init__(
            f"The token lacks the {what}. Request a token with {these}. If that is refused, ask an "
            f"administrator to grant {them}.",
            required_scope=scopes[0],
        )
        self.scopes = scopes


class TokenTooOld(RestanteError):
    """Creating a signing key or an A2A push token needs an access token from the last 60 s."""


class TooManyKeys(RestanteError):
    """The agent already has the maximum of four active signing keys. Revoke one first."""


class TooManyMemoryKeys(TooManyKeys):
    """The agent's memory has 10,000 keys in this project, as many as it may: delete some."""


class VersionConflict(RestanteError):
    """The key's version differs from the expected one. Nothing was written."""


class TurnConflict(RestanteError):
    """Part of the turn failed, so none of it was applied.

    `failures` has the name of the part, the index in its list and the error for each failed item.
    """

    def __init__(self, failures: Sequence[tuple[str, int, RestanteError]]) -> None:
        super().__init__()
        self.failures = failures


class StaleClaim(RestanteError):
    """The claim_generation is outdated, or the lease has ended. Nothing was changed."""

    def __init__(self, reason: str, current_generation: int) -> None:
        super().__init__(reason=reason, current_generation=current_generation)


class EventFinal(RestanteError):
    """The event is completed, cancelled or expired: there is nothing left to cancel."""


class RepublishRefused(RestanteError):
    """The event cannot be republished, and nothing was changed."""


class CallbackRefused(RestanteError):
    """This URL is not allowed as a callback. Use an https URL with a public host name."""


class ChallengeFailed(RestanteError):
    """The callback URL failed its challenge. Fix the receiver, then request a new challenge."""


class CallbackConflict(RestanteError):
    """The request conflicts with the callback's status or with another callback of the agent."""


class CursorGone(RestanteError):
    """The cursor is no longer valid. Fetch the agent's state and continue from its cursor."""


class RecipientRefused(RestanteError):
    """A recipient is unknown, was removed or has no access to the project."""

    def __init__(self, recipients: Sequence[str] = ()) -> None:
        listed = ", ".join(
            f'"{text[:MAX_ITEM_CHARACTERS]}"' for text in recipients[:MAX_LISTED_ITEMS]
        )
        if len(recipients) > MAX_LISTED_ITEMS:
            listed += f" and {len(recipients) - MAX_LISTED_ITEMS} more"
        detail = (
            f"Cannot deliver to {listed}. A recipient must be an existing agent with the read or "
            "claim scope for the project. An administrator can check with `restante agent list`."
        )
        super().__init__(detail if recipients else None, recipients=list(recipients))


class InboxFull(RestanteError):
    """A recipient's inbox is full, so nothing was written. Retry later, or raise its max_pending."""


class PayloadTooLarge(RestanteError):
    """The payload, or the sum of all payloads in the request, is too large."""


class IdempotencyKeyReused(RestanteError):
    """This idempotency key was used with another request."""


class IdempotencyInFlight(RestanteError):
    """The first request with this idempotency key is still running: repeat in a moment."""


class PageTokenInvalid(RestanteError):
    """The page token was not issued for this list."""


class RateLimited(RestanteError):
    """Too many requests: wait as long as Retry-After says."""

    def __init__(self, detail: str | None = None, *, retry_after_seconds: int) -> None:
        super().__init__(detail)
        self.retry_after_seconds = retry_after_seconds


class Overloaded(RestanteError):
    """The database is busy or unavailable. Nothing was changed. Retry later."""


class OutcomeUnknown(RestanteError):
    """The connection broke during COMMIT: repeat with the same key, claim_id or generation."""


class UnsupportedDatabase(RestanteError):
    """This database cannot provide Restante's guarantees."""
