"""From an answer that refuses to the error it stands for (RFC 9457)."""

from __future__ import annotations

import re
from collections.abc import Mapping
from email.utils import parsedate_to_datetime
from typing import Any

from restante_agent import errors, jsontext, memory_errors

_BY_SLUG: dict[str, type[errors.ApiError]] = {
    "validation-error": errors.ValidationFailed,
    "recipient-refused": errors.RecipientRefused,
    "idempotency-key-reused": errors.IdempotencyKeyReused,
    "idempotency-in-flight": errors.IdempotencyInFlight,
    "unauthenticated": errors.Unauthenticated,
    "insufficient-scope": errors.InsufficientScope,
    "not-found": errors.NotFound,
    "stale-claim": errors.StaleClaim,
    "event-final": errors.EventFinal,
    "turn-conflict": memory_errors.TurnConflict,
    "cursor-gone": errors.CursorGone,
    "version-conflict": memory_errors.VersionConflict,
    "payload-too-large": errors.PayloadTooLarge,
    "rate-limited": errors.RateLimited,
    "inbox-full": errors.InboxFull,
    "overloaded": errors.Overloaded,
    "outcome-unknown": errors.OutcomeUnknown,
}

# For slugs added after this version.
_BY_STATUS: dict[int, type[errors.ApiError]] = {
    400: errors.BadRequest,
    401: errors.Unauthenticated,
    403: errors.Forbidden,
    404: errors.NotFound,
    409: errors.Conflict,
    410: errors.CursorGone,
    412: memory_errors.VersionConflict,
    413: errors.PayloadTooLarge,
    422: errors.ValidationFailed,
    429: errors.RateLimited,
}

PROXY_LIMIT = "proxy-limit"
"""The slug of a `PayloadTooLarge` that a proxy caused."""

# Gateways send problem documents too, with ``about:blank`` or a URL of their own as the type.
_PROBLEM_TYPE = re.compile(r"/problems/[a-z0-9-]+")


def error_of(status: int, headers: Mapping[str, str], content: bytes) -> errors.RestanteError:
    """Return the error for a response that is not a success. Header names are lower case.

    Only Restante's own problem document is a verdict. Anything else is a temporary failure.
    """
    members = _document(headers, content)
    if status < 400 or not _PROBLEM_TYPE.fullmatch(str(members.get("type"))):
        detail = _describe_intermediary(status, headers)
        if status != 429 and status < 500:
            return errors.IntermediaryError(detail, status=status)
        members = {"detail": detail}
    return error_from_members(
        members,
        status=status,
        request_id=headers.get("x-request-id", ""),
        retry_after_seconds=retry_after(headers),
    )


def make_proxy_limit_error(size_bytes: int) -> errors.PayloadTooLarge:
    """Return the error for a request that a proxy refuses with 413 while it passes small ones."""
    detail = (
        f"The request has {size_bytes} bytes, and a proxy between the agent and the server refuses"
        " it with HTTP 413 although smaller requests pass. Send a smaller result, or raise the"
        " proxy's limit (nginx: client_max_body_size)."
    )
    return errors.PayloadTooLarge(errors.Problem(slug=PROXY_LIMIT, status=413, detail=detail))


def _describe_intermediary(status: int, headers: Mapping[str, str]) -> str:
    kind = headers.get("content-type", "no content type")
    action = "refused" if status >= 400 else "answered"
    return (
        f"HTTP {status} ({kind}) did not come from Restante: something between the agent and the"
        f" server, such as a proxy, {action} the request. If this lasts, check the network, the"
        " proxy's limits and that the URL is a Restante server"
    )


def error_from_members(
    members: Mapping[str, Any],
    *,
    status: int,
    request_id: str = "",
    retry_after_seconds: float | None = None,
) -> errors.ApiError:
    """The typed error for a problem document, also for one inside a settle result."""
    slug = str(members.get("type") or "").rstrip("/").rpartition("/")[2] or f"http-{status}"
    problem = errors.Problem(
        slug=slug,
        status=status,
        title=str(members.get("title") or ""),
        detail=str(members.get("detail") or ""),
        instance=str(members.get("instance") or ""),
        request_id=request_id or str(members.get("request_id") or ""),
        retry_after_seconds=retry_after_seconds,
        members=members,
    )
    kind = _BY_SLUG.get(slug) or _BY_STATUS.get(status)
    if kind is None:
        kind = errors.ServerFailure if status >= 500 else errors.ApiError
    if kind is errors.CursorGone and "head" not in members:  # a 410 of something else
        kind = memory_errors.RevisionGone if "memory_revision" in members else errors.ApiError
    return kind(problem)


def retry_after(headers: Mapping[str, str]) -> float | None:
    """`Retry-After` in seconds, from either form of RFC 9110 10.2.3; None when absent or odd.

    A date is measured against the answer's own `Date`, so a client clock that is off does no harm.
    """
    text = headers.get("retry-after", "").strip()
    if not text:
        return None
    try:
        return max(0.0, float(text))
    except ValueError:
        pass
    try:
        until = parsedate_to_datetime(text)
        since = parsedate_to_datetime(headers["date"])
        return max(0.0, (until - since).total_seconds())
    except (KeyError, TypeError, ValueError):
        return None


def _document(headers: Mapping[str, str], content: bytes) -> Mapping[str, Any]:
    if "json" not in headers.get("content-type", ""):
        return {}
    try:
        members = jsontext.loads(content)
    except ValueError:
        return {}
    return members if isinstance(members, dict) else {}
