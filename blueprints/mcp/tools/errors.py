"""Errors for the model: what happened, and what to do next."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from blueprints.model_text.untrusted import escape_markup
from restante import errors
from restante.permissions.principal import AnsweredByPeople

LEASE_LOST_STEP = (
    "Nothing was changed. Stop working on this event, because you no longer hold it. If it is "
    "unfinished, claim will return it."
)
FIX_ARGUMENTS_STEP = "Nothing was changed. Correct the arguments and call the same tool again."
ACK_STEP = (
    "Nothing was changed, and you still hold the lease. Correct the part that the error names and "
    "call ack again, or call release."
)
VERSION_STEP = (
    "Nothing was written, because the key has changed. Call memory_get, then write again with "
    "if_version set to the version that it returns (0 if the key does not exist)."
)
_REPEAT_STEP = "Repeat the same call, unchanged, in a few seconds. After a claim, call held first."
_MAX_MESSAGE_LENGTH = 2_000
_FIRST_SENTENCE = re.compile(r"(?<=\.) ")
_SETTLEMENT_POINTER = re.compile(r"^(?:/(?:ack|release|reject)/0)?(?:/ask\b)?")
_ARGUMENT_BY_API_FIELD = {
    "recipients": "to",
    "candidates": "to",
    "content": "payload",
    "expires_in_seconds": "deadline_seconds",
}

_NEXT_STEPS: dict[type[errors.RestanteError], str] = {
    errors.StaleClaim: LEASE_LOST_STEP,
    errors.RecipientRefused: "Nothing was sent, and you still hold your leases. Call agents to "
    "list the names that to accepts. To answer a sender that is not an agent, use the result of ack.",
    errors.ValidationFailed: FIX_ARGUMENTS_STEP,
    errors.PageTokenInvalid: FIX_ARGUMENTS_STEP,
    errors.PayloadTooLarge: "Nothing was changed, and you still hold your leases. Call the same "
    "tool with a smaller value, for example a summary and a link to the full data.",
    errors.InboxFull: "Nothing was sent, and you still hold your leases. Try again later, or call "
    "release with delay_seconds.",
    errors.TooManyWaiting: "You still hold your leases. Try again in a minute, or with seconds 0.",
    errors.InsufficientScope: "Nothing was changed. Do not retry: only a tenant admin can grant "
    "this permission, so tell your user. Do nothing that needed an approval or an answer. If you "
    "cannot finish an event, call release with an error that says what is missing.",
    AnsweredByPeople: "Do not retry. Tell your user that you need the inbox of another agent.",
    errors.NotFound: "Check the name or ID. The item does not exist, or you may not see it.",
    errors.CursorGone: "That revision is too old. Call memory_get with after=0.",
    errors.LimitReached: "Nothing was changed. Delete keys with memory_put and no value.",
    errors.IdempotencyInFlight: "Repeat the same call, unchanged, in a few seconds.",
    errors.Overloaded: _REPEAT_STEP,
    errors.OutcomeUnknown: _REPEAT_STEP,
}


def quote(text: str, length: int) -> str:
    """Shorten and escape text that may repeat an argument."""
    return escape_markup(text[:length])[:length]


class ToolFailure(Exception):
    """A failed tool call, with the step that the model should take next.

    The message may repeat an argument. It is shortened and escaped like untrusted content, so that
    it cannot imitate an untrusted block.
    """

    def __init__(self, message: str, next_step: str) -> None:
        text = message.replace("`", "")  # The API quotes fields in backticks.
        super().__init__(quote(text, _MAX_MESSAGE_LENGTH))
        self.next_step = next_step

    def to_result(self) -> dict[str, str]:
        """Return the tool's result."""
        return {"error": str(self), "next": self.next_step}


def to_tool_failure(error: errors.RestanteError) -> ToolFailure | None:
    """Explain an error to the model. Return None if the whole request must fail, as with a 401."""
    step = next((_NEXT_STEPS[kind] for kind in type(error).__mro__ if kind in _NEXT_STEPS), None)
    return None if step is None else ToolFailure(describe_error(error), step)


def describe_error(error: errors.RestanteError) -> str:
    """Describe an API error in the terms of the tools."""
    if isinstance(error, errors.StaleClaim):
        return f"The lease has ended ({error.members['reason']})."
    if isinstance(error, errors.RecipientRefused):
        recipients = ", ".join(error.members.get("recipients", ()))
        return f"These recipients do not exist or have no access to the project: {recipients}."
    if isinstance(error, errors.ValidationFailed):
        items = error.members.get("errors", ())
        problems = [(_name_argument(item["pointer"]), item["detail"]) for item in items]
        return describe_invalid_arguments(problems)
    if isinstance(error, errors.InsufficientScope) and error.scopes:
        # The API's message says to request another token, which a model cannot do.
        return f"This connection lacks a permission. It needs {' and '.join(error.scopes)}."
    return _FIRST_SENTENCE.split(error.detail, maxsplit=1)[0]  # The rest advises an HTTP client.


def _name_argument(pointer: str) -> str:
    steps = _SETTLEMENT_POINTER.sub("", pointer).lstrip("/").split("/")
    return "/".join(_ARGUMENT_BY_API_FIELD.get(step, step) for step in steps)


def describe_invalid_arguments(problems: Sequence[tuple[str, str]]) -> str:
    """Describe a list of (argument, what is wrong with it)."""
    listed = "; ".join(f"{name}: {text}".removeprefix(": ").rstrip(".") for name, text in problems)
    return f"Invalid arguments: {listed}."


def describe_version_conflict(error: errors.RestanteError, key: str, if_version: int | None) -> str:
    """Describe a VersionConflict with the key, which the API's error does not name."""
    version = error.members["current_version"]
    state = "does not exist" if version is None else f"has version {version}"
    return f"The key {key!r} {state}, but if_version is {if_version}."


@contextmanager
def explain_not_found(message: str, next_step: str) -> Iterator[None]:
    """Replace a NotFound error, which names nothing, with this message and step."""
    try:
        yield
    except errors.NotFound:
        raise ToolFailure(message, next_step) from None
