"""Errors for the model: what happened, and what to do next."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any

from restante_agent.api_types import MemoryWrite
from restante_agent.errors import (
    ACCESS_ERRORS,
    TRANSIENT_ERRORS,
    ApiError,
    BadRequest,
    ConfigurationError,
    IdempotencyInFlight,
    IdempotencyKeyReused,
    InboxFull,
    InsufficientScope,
    InvalidScope,
    NotFound,
    PayloadTooLarge,
    RecipientRefused,
    RestanteError,
    RevisionGone,
    StaleClaim,
    TurnConflict,
    ValidationFailed,
    VersionConflict,
)

LEASE_LOST_STEP = (
    "Stop working on this event, because you no longer hold it. Call claim for the next event."
)
FIX_ARGUMENTS_STEP = "Nothing was changed. Correct the arguments and call the same tool again."
RETRY_STEP = "Repeat the same call, unchanged, in {wait}. It takes effect only once."
_TURN_STEP = (
    "Nothing was changed, and you still hold the lease. Correct the part that the error names and"
    " call turn again, or call release."
)
_MAX_MESSAGE_LENGTH = 2_000

_NEXT_STEPS: tuple[tuple[type[RestanteError] | tuple[type[RestanteError], ...], str], ...] = (
    (StaleClaim, LEASE_LOST_STEP),
    (
        VersionConflict,
        (
            "Nothing was written, because the key has changed. Call memory_get, then write again "
            "with if_version set to the version that it returns (0 if the key does not exist)."
        ),
    ),
    (
        RecipientRefused,
        (
            "Nothing was published. Each recipient must be the name or ID (agt_...) of an"
            " agent that has access to the project. Correct the recipients and call the same"
            " tool again."
        ),
    ),
    (
        IdempotencyKeyReused,
        (
            "An earlier call to turn, with different arguments, has already ended this lease. The "
            "response to that call was lost. Do not call turn again for this lease. Call claim for "
            "the next event."
        ),
    ),
    ((ValidationFailed, BadRequest), FIX_ARGUMENTS_STEP),
    (
        PayloadTooLarge,
        (
            "Nothing was changed, and you still hold your leases. Call the same tool with a smaller"
            " value, for example a summary and a link to the full data."
        ),
    ),
    (
        InboxFull,
        (
            "Nothing was published, because a recipient's inbox is full. Publish later, or release "
            "the lease with delay_seconds."
        ),
    ),
    (
        (InsufficientScope, InvalidScope),
        (
            "Nothing was changed. Do not retry: only an operator can grant this permission. "
            "Continue without the permission, or release the lease with an error that explains "
            "what is missing."
        ),
    ),
    (NotFound, "Check the name or ID. The item does not exist, or this agent may not see it."),
    (RevisionGone, "That revision is too old. Call memory_list with after_revision=0."),
    ((IdempotencyInFlight, *TRANSIENT_ERRORS), RETRY_STEP),
    (ACCESS_ERRORS, "Only an operator can restore access. Stop and tell your user."),
    (ConfigurationError, "Stop and tell your user."),
)


class ToolFailure(Exception):
    """A failed tool call, with the step that the model should take next."""

    def __init__(self, message: str, next_step: str) -> None:
        super().__init__(message)
        self.next_step = next_step

    def as_result(self) -> dict[str, str]:
        return {"error": str(self), "next": self.next_step}


def to_tool_failure(error: RestanteError, writes: Sequence[MemoryWrite] = ()) -> ToolFailure:
    """Convert an SDK error to a failure of one line, which cannot imitate an untrusted block."""
    if isinstance(error, TurnConflict):
        step = LEASE_LOST_STEP if error.is_stale else _TURN_STEP
    else:
        steps = (text for kind, text in _NEXT_STEPS if isinstance(error, kind))
        step = next(steps, "Call held to see which leases you hold.")
    seconds = error.retry_after_seconds if isinstance(error, ApiError) else None
    wait = f"{seconds:.0f} seconds" if seconds else "a few seconds"
    return ToolFailure(f"{sanitize(_describe(error, writes))}.", step.format(wait=wait))


@contextmanager
def explain_errors(
    *, missing: str | None = None, writes: Sequence[MemoryWrite] = ()
) -> Iterator[None]:
    """Add a call's own arguments to the errors that Restante reports without them.

    Args:
        missing: The message to show if Restante responds with 404.
        writes: The call's memory writes, to name the key and versions of a conflict.

    """
    try:
        yield
    except NotFound as error:
        if missing is None:
            raise
        raise ToolFailure(f"{sanitize(missing)}.", to_tool_failure(error).next_step) from error
    except (TurnConflict, VersionConflict) as error:
        raise to_tool_failure(error, writes) from error


def _describe(error: RestanteError, writes: Sequence[MemoryWrite]) -> str:
    if isinstance(error, TurnConflict):
        parts = (
            f"{part['part']}[{part['index']}]: "
            + _describe_part(
                part["problem"],
                writes[part["index"]] if writes and part["part"] == "memory" else None,
            )
            for part in error.failures
        )
        return f"No part of the turn was applied. {' '.join(parts)}"
    if isinstance(error, StaleClaim | VersionConflict | RecipientRefused):
        return _describe_part(error.problem.fields, writes[0] if writes else None)
    if isinstance(error, ValidationFailed) and error.errors:
        problems = (f"{part.get('pointer', '')} {part.get('detail', '')}" for part in error.errors)
        return f"Invalid arguments: {'; '.join(problems)}"
    return str(error)


def _describe_part(problem: Mapping[str, Any], write: MemoryWrite | None) -> str:
    """Describe a problem document, which is the same inside and outside of a turn."""
    kind = str(problem.get("type")).rpartition("/")[2]
    if kind == "stale-claim":
        return f"The lease has ended ({problem.get('reason')})."
    if kind == "recipient-refused":
        recipients = ", ".join(problem.get("recipients", ()))
        return f"These recipients do not exist or have no access to the project: {recipients}."
    if kind == "version-conflict" and write is not None:
        version = problem.get("current_version")
        state = "does not exist" if version is None else f"has version {version}"
        return f"The key {write.key!r} {state}, but if_version is {write.if_version}."
    return str(problem.get("detail"))


def sanitize(text: str) -> str:
    """Reduce text to one bounded line of ASCII without Markdown or XML delimiters."""
    text = text.encode("ascii", "backslashreplace").decode()[:_MAX_MESSAGE_LENGTH]
    return "".join(c for c in text if c.isprintable() and c not in "`<>").rstrip(".")
