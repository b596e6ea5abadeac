"""The SDK's exceptions, and the mapping from HTTP error responses to them (RFC 9457)."""

from __future__ import annotations

import re
from collections.abc import Mapping
from contextvars import ContextVar
from dataclasses import dataclass, field
from datetime import UTC, datetime
from email.utils import parsedate_to_datetime
from typing import Any, Self

from restante_agent import _json

PROXY_LIMIT = "proxy-limit"
"""The slug of a `PayloadTooLarge` that a proxy caused."""


class RestanteError(Exception):
    """The base class of all SDK errors. If `retryable` is true, the same request may be resent."""

    retryable = False

    def __reduce__(self) -> tuple[Any, ...]:
        # By default, unpickling passes `args` to the constructor, which most subclasses reject.
        return _restore_error, (type(self), self.args), vars(self)


def _restore_error(kind: type[BaseException], args: tuple[Any, ...]) -> BaseException:
    error = kind.__new__(kind)
    error.args = args
    return error


class ConfigurationError(RestanteError):
    """A setting is missing or invalid. The message names the setting and the fix."""


class UnexpectedResponse(RestanteError):
    """The SDK cannot parse the response, for example because a required field is missing."""


class IntermediaryError(UnexpectedResponse):
    """A proxy, gateway or captive portal responded instead of the server. This is temporary.

    `status` is its HTTP status, which says nothing about the event, the cursor or the credentials.
    An intermediary's 429 and 5xx are raised as `RateLimited` and `ServerError` instead.
    """

    def __init__(self, message: str, *, status: int) -> None:
        super().__init__(message)
        self.retryable = status >= 400  # A portal's page or a redirect outlasts one call's retries.
        self.status = status


class Unreachable(RestanteError):
    """No response arrived, because the connection was refused, reset or timed out.

    `may_have_happened` is false only if the request certainly did not reach the server.
    """

    retryable = True

    def __init__(self, message: str, *, may_have_happened: bool = True) -> None:
        super().__init__(message)
        self.may_have_happened = may_have_happened


class TimedOut(Unreachable):
    """The server did not respond within the timeout."""


class LoginBusy(Unreachable):
    """The saved login's keychain is locked, or another process has held its lock for too long."""


class AskTimedOut(RestanteError, TimeoutError):
    """No result arrived in time. The question stays open, so call `wait_for_result` later.

    Attributes:
        event_id: The question's event. It is None only for an assignment that was never fetched.
        assignment_id: The assignment, if the question was sent by capability.

    """

    def __init__(
        self, message: str, *, event_id: str | None, assignment_id: str | None = None
    ) -> None:
        super().__init__(message)
        self.event_id, self.assignment_id = event_id, assignment_id


class AskFailed(RestanteError):
    """A question ended without a result.

    Attributes:
        status: One of quarantined, cancelled, expired, erased and unroutable. It is unverified if
            `require_person` was set and no person gave the result.
        reason: Why it ended. For quarantine, it starts with ``rejected``, ``attempts_exhausted``,
            ``release_loop`` or ``loop``. The rest is the last error, which the agent may have written.
        event_id: The question's event, or None if no agent was eligible.
        assignment_id: The assignment, if the question was sent by capability.
        name: The question's name, if `Delivery.ask` has asked it.

    """

    def __init__(
        self,
        status: str,
        reason: str,
        *,
        event_id: str | None,
        assignment_id: str | None = None,
        name: str | None = None,
    ) -> None:
        detail = f" Reason: {_json.escape_controls(reason)}" if reason else ""
        super().__init__(f"{assignment_id or event_id} is {status} and has no result.{detail}")
        self.status, self.reason, self.name = status, reason, name
        self.event_id, self.assignment_id = event_id, assignment_id

    @property
    def is_loop(self) -> bool:
        """Whether the loop limit stopped this question, or one that was asked to answer it."""
        is_stopped = self.status in ("quarantined", "unroutable")
        return is_stopped and self.reason.partition(":")[0] == "loop"


class OAuthError(RestanteError):
    """The token endpoint rejected the request. `error` is the code from RFC 6749, section 5.2."""

    def __init__(self, error: str, description: str, *, status: int = 400) -> None:
        super().__init__(f"{description} [{error}]" if description else error)
        self.error, self.description, self.status = error, description, status


class InvalidClient(OAuthError):
    """The client ID or secret is wrong, or the agent is disabled."""


class InvalidScope(OAuthError):
    """The client requested a scope that it has not been granted."""


class LoginDenied(OAuthError):
    """A member denied the device login, or its code expired."""


class LoginExpired(OAuthError):
    """The saved login has expired, was revoked or is missing. Run `restante-agent login`."""


@dataclass(frozen=True, slots=True)
class Problem:
    """A problem document. `slug` is the last segment of `type`; `fields` is the whole document."""

    slug: str
    status: int
    title: str = ""
    detail: str = ""
    instance: str = ""
    request_id: str = ""
    retry_after_seconds: float | None = None
    fields: Mapping[str, Any] = field(default_factory=dict, repr=False)


class ApiError(RestanteError):
    """The server rejected the request.

    Attributes:
        problem: The server's problem document.
        retried: An earlier attempt of this call may have taken effect and caused this error.

    """

    def __init__(self, problem: Problem) -> None:
        super().__init__(problem.detail or problem.title or f"HTTP {problem.status} {problem.slug}")
        self.problem = problem
        self.retried = False

    def __str__(self) -> str:
        request = f", request {self.problem.request_id}" if self.problem.request_id else ""
        parts = (super().__str__(), self._format_details(), f"[{self.slug}{request}]")
        return " ".join(filter(None, parts))

    @property
    def status(self) -> int:
        """The HTTP status."""
        return self.problem.status

    @property
    def slug(self) -> str:
        """The problem type, such as ``stale-claim``."""
        return self.problem.slug

    @property
    def retry_after_seconds(self) -> float | None:
        """The `Retry-After` header in seconds, or None if the response had none."""
        return self.problem.retry_after_seconds

    def member(self, name: str) -> Any:
        """Return a field of the problem document, or None if it is absent."""
        return self.problem.fields.get(name)

    def _format_details(self) -> str:
        return ""

    def _get(self, name: str, kind: type) -> Any:
        value = self.member(name)
        return value if isinstance(value, kind) else None

    def _get_objects(self, name: str) -> tuple[Mapping[str, Any], ...]:
        return tuple(item for item in self._get(name, list) or () if isinstance(item, Mapping))


class BadRequest(ApiError):
    """400: The request is malformed, for example its body, credentials or page token."""


class ValidationFailed(ApiError):
    """422: A field of the request is invalid."""

    @property
    def errors(self) -> tuple[Mapping[str, Any], ...]:
        """One ``{pointer, detail}`` object for each invalid field."""
        return self._get_objects("errors")

    def _format_details(self) -> str:
        parts = (f"{item.get('pointer', '')} {item.get('detail', '')}" for item in self.errors)
        text = " ".join(f"{part.strip().rstrip('.')}." for part in parts)
        # Every server ends the error for an unknown field like this, whatever its version number.
        if (rest := text.replace(" Check its spelling or remove it.", "")) == text:
            return text
        return (
            f"{rest} Unless you mistyped that name, the server is older than this SDK. Upgrade the"
            " server first, and then its agents."
        )


class RecipientRefused(ValidationFailed):
    """422: A recipient is unknown, deleted or not in the project. Nothing was published."""

    @property
    def recipients(self) -> tuple[str, ...]:
        """The names or IDs of the rejected recipients."""
        return tuple(map(str, self._get("recipients", list) or ()))

    def _format_details(self) -> str:
        return f"Recipients: {', '.join(self.recipients)}." if self.recipients else ""


class IdempotencyKeyReused(ValidationFailed):
    """422: The idempotency key was already used with a different body."""


class Unauthenticated(ApiError):
    """401: The server rejected even a new access token, or the request's signature."""


class Forbidden(ApiError):
    """403: The caller may not do this."""


class InsufficientScope(Forbidden):
    """403: The access token lacks a scope."""

    @property
    def required_scope(self) -> str | None:
        """The missing scope, such as ``agent:demo:claim``."""
        return self._get("required_scope", str) or None


class NotFound(ApiError):
    """404: The resource does not exist, or the caller may not see it."""


class Conflict(ApiError):
    """409: The request conflicts with the current state."""


class StaleClaim(Conflict):
    """409: The lease has ended and nothing was changed. Another worker may hold the event."""

    @property
    def reason(self) -> str:
        """Why the lease ended.

        One of lease_expired, released, reclaimed, completed, cancelled, quarantined, expired and
        never_claimed.
        """
        return str(self.member("reason") or "")

    @property
    def current_generation(self) -> int | None:
        """The event's current claim generation. It is 0 if the event was never claimed."""
        generation: int | None = self._get("current_generation", int)
        return generation

    @property
    def question_id(self) -> str | None:
        """The question that the event has asked since this lease, if the event is unfinished."""
        return self._get("question_id", str) or None


class ScheduleExists(Conflict):
    """This client already has a schedule with this name (409). Use `schedules.update`."""


class EventFinal(Conflict):
    """409: The event is in a final state, so it cannot be cancelled."""


class IdempotencyInFlight(Conflict):
    """409: The first request with this idempotency key is still running."""

    retryable = True


class TurnConflict(Conflict):
    """409: The server rejected a part of the turn, so it applied none of it."""

    @property
    def failures(self) -> tuple[Mapping[str, Any], ...]:
        """One ``{part, index, problem}`` object for each rejected part."""
        return self._get_objects("failures")

    @property
    def is_stale(self) -> bool:
        """Whether a lease that the turn settles has already ended."""
        parts = ("ack", "reject") if self.ask_error else ("ack", "release", "reject")
        return any(item.get("part") in parts for item in self.failures)

    @property
    def ask_error(self) -> ApiError | None:
        """Why the question of a release could not be published, or None."""
        for item in self.failures:
            if item.get("part") == "release" and (problem := item.get("problem")):
                error = build_api_error(problem, status=problem.get("status", 409))
                return None if isinstance(error, StaleClaim | NotFound) else error
        return None

    def _format_details(self) -> str:
        parts = []
        for item in self.failures:
            problem = item.get("problem")
            detail = problem.get("detail") if isinstance(problem, Mapping) else None
            parts.append(f"{item.get('part')}[{item.get('index')}]: {detail or ''}")
            if isinstance(problem, Mapping) and problem.get("recipients"):
                parts.append(f"Recipients: {', '.join(map(str, problem['recipients']))}.")
        return " ".join(parts)


class CursorGone(ApiError):
    """410: The cursor or epoch is no longer valid.

    Call ``client.inbox.state(error.state_url)``, and use its cursor. `Agent` and `Reader` do this.
    """

    @property
    def reason(self) -> str:
        """``retention`` if events were deleted, or ``epoch`` if the server was restored."""
        return str(self.member("reason") or "")

    @property
    def lost(self) -> Mapping[str, Any] | None:
        """The range and count of the deleted events, or None if the epoch changed."""
        lost: Mapping[str, Any] | None = self._get("lost", Mapping)
        return lost

    @property
    def oldest_cursor(self) -> int:
        """The lowest cursor that is still valid."""
        return int(self.member("oldest_cursor") or 0)

    @property
    def head(self) -> int:
        """The inbox's highest sequence number."""
        return int(self.member("head") or 0)

    @property
    def epoch(self) -> str:
        """The inbox's current epoch."""
        return str(self.member("epoch") or "")

    @property
    def state_url(self) -> str | None:
        """The URL to pass to `Client.inbox.state`."""
        return self._get("state_url", str) or None


class RevisionGone(ApiError):
    """410: The memory changes after this revision are no longer stored. Fetch the state again."""

    @property
    def state_url(self) -> str | None:
        """The URL to pass to `Client.inbox.state`."""
        return self._get("state_url", str) or None


class VersionConflict(ApiError):
    """412: The memory key is not at the version given as `if_version`. Read it again, and retry."""

    @property
    def current_version(self) -> int | None:
        """The key's version, or None if the key does not exist."""
        version: int | None = self._get("current_version", int)
        return version


class PayloadTooLarge(ApiError):
    """413: The request exceeds the size limit of the server or a proxy."""


class RateLimited(ApiError):
    """429: There were too many requests, even after the retries. Wait for `retry_after_seconds`."""

    retryable = True


class InboxFull(ApiError):
    """429: A recipient's inbox is full and nothing was published. The client does not retry."""

    @property
    def recipients(self) -> tuple[str, ...]:
        """The IDs of the recipients whose inboxes are full."""
        return tuple(map(str, self._get("recipients", list) or ()))


class ServerError(ApiError):
    """5xx: The server or a proxy failed. Search the server's log for `problem.request_id`."""

    retryable = True


class Overloaded(ServerError):
    """503: No database connection was free. Nothing was changed."""


class OutcomeUnknown(ServerError):
    """503: The server lost its database during COMMIT. Retry with the same idempotency key."""


TRANSIENT_ERRORS = (Unreachable, ServerError, RateLimited, UnexpectedResponse)
"""Errors that go away without intervention, so the request can be repeated later."""
CONTENT_ERRORS = (BadRequest, ValidationFailed, PayloadTooLarge)
"""Errors that the request's content causes, so a repeat would fail too."""
ACCESS_ERRORS = (Unauthenticated, InsufficientScope, OAuthError)
"""Errors that last until a member restores a grant, a credential or the agent."""

_BY_SLUG: dict[str, type[ApiError]] = {
    "validation-error": ValidationFailed,
    "recipient-refused": RecipientRefused,
    "idempotency-key-reused": IdempotencyKeyReused,
    "idempotency-in-flight": IdempotencyInFlight,
    "unauthenticated": Unauthenticated,
    "insufficient-scope": InsufficientScope,
    "not-found": NotFound,
    "stale-claim": StaleClaim,
    "schedule-exists": ScheduleExists,
    "event-final": EventFinal,
    "turn-conflict": TurnConflict,
    "cursor-gone": CursorGone,
    "version-conflict": VersionConflict,
    "payload-too-large": PayloadTooLarge,
    "rate-limited": RateLimited,
    "inbox-full": InboxFull,
    "overloaded": Overloaded,
    "outcome-unknown": OutcomeUnknown,
}
# The fallback for slugs that this version does not know.
_BY_STATUS: dict[int, type[ApiError]] = {
    400: BadRequest,
    401: Unauthenticated,
    403: Forbidden,
    404: NotFound,
    409: Conflict,
    410: CursorGone,
    412: VersionConflict,
    413: PayloadTooLarge,
    422: ValidationFailed,
    429: RateLimited,
}
# Gateways send problem documents too, with ``about:blank`` or their own URL as the type.
_PROBLEM_TYPE = re.compile(r"/problems/[a-z0-9-]+")


def parse_error(status: int, headers: Mapping[str, str], content: bytes) -> RestanteError:
    """Return the error for an unsuccessful response. Header names must be lower case.

    Only Restante's own problem documents are trusted. Any other response is a temporary failure.
    """
    content_type = headers.get("content-type", "no content type")
    try:
        document = _json.loads(content) if "json" in content_type else None
    except ValueError:
        document = None
    is_problem = isinstance(document, dict) and _PROBLEM_TYPE.fullmatch(str(document.get("type")))
    if status < 400 or not is_problem:
        detail = (
            f"The response (HTTP {status}, {content_type}) did not come from Restante. It may"
            " be from a proxy or a captive portal. If this continues, check the URL, the"
            " network and the proxy's limits."
        )
        if status != 429 and status < 500:
            if status < 404:
                detail += " If an access gate asks for a login, set RESTANTE_HEADERS to pass it."
            return IntermediaryError(detail, status=status)
        document = {"detail": detail}
    return build_api_error(
        document or {},
        status=status,
        request_id=headers.get("x-request-id", ""),
        retry_after_seconds=parse_retry_after(headers),
    )


def build_api_error(
    document: Mapping[str, Any],
    *,
    status: int,
    request_id: str = "",
    retry_after_seconds: float | None = None,
) -> ApiError:
    """Return the exception for a problem document."""
    slug = str(document.get("type") or "").rstrip("/").rpartition("/")[2] or f"http-{status}"
    problem = Problem(
        slug=slug,
        status=status,
        title=str(document.get("title") or ""),
        detail=str(document.get("detail") or ""),
        instance=str(document.get("instance") or ""),
        request_id=request_id or str(document.get("request_id") or ""),
        retry_after_seconds=retry_after_seconds,
        fields=document,
    )
    default = ServerError if status >= 500 else ApiError
    kind = _BY_SLUG.get(slug) or _BY_STATUS.get(status, default)
    if kind is CursorGone and "head" not in document:  # The 410 is not about the inbox.
        kind = RevisionGone if "memory_revision" in document else ApiError
    return kind(problem)


def parse_retry_after(headers: Mapping[str, str]) -> float | None:
    """Return `Retry-After` in seconds, or None if it is absent or invalid (RFC 9110, 10.2.3).

    A date is compared with the response's `Date` header, so the local clock does not matter.
    """
    text = headers.get("retry-after", "").strip()
    try:
        if _SECONDS.fullmatch(text):
            return float(text)
        delay = _parse_http_date(text) - _parse_http_date(headers["date"])
        return max(0.0, delay.total_seconds())
    except (KeyError, OverflowError, ValueError):
        return None


_SECONDS = re.compile(r"[0-9]{1,9}(\.[0-9]+)?")


def _parse_http_date(text: str) -> datetime:
    moment = parsedate_to_datetime(text)
    return moment if moment.tzinfo else moment.replace(tzinfo=UTC)


def get_retry_after(error: RestanteError | None) -> float | None:
    """Return the seconds that the server asked the client to wait, or None.

    Zero counts as none, so that a proxy cannot turn the client's own backoff off.
    """
    return (error.retry_after_seconds or None) if isinstance(error, ApiError) else None


class HandlerExit(BaseException):
    """The base class of what a handler raises to end its run, such as `Reject` or `Outage`.

    Like `asyncio.CancelledError`, it is not an `Exception`, because frameworks catch those in a
    tool and let the model continue.
    """

    def __reduce__(self) -> tuple[Any, ...]:
        return _restore_error, (type(self), self.args), vars(self)

    def __new__(cls, *args: Any, **_: Any) -> Self:
        instance = super().__new__(cls, *args)
        if (created := created_exits.get()) is not None:
            created.append(instance)
        return instance


created_exits: ContextVar[list[HandlerExit] | None] = ContextVar("restante_exits", default=None)
"""The exits that the running handler has created, so that a caught one can be logged."""


class Stopped(HandlerExit):
    """Raised by `Delivery.raise_if_stopped` and in place of a step. Handlers should let it propagate."""
