"""The question with which a person approves a tool's call, and what its answer means."""

from __future__ import annotations

import inspect
import threading
from collections.abc import Awaitable, Callable, Mapping
from typing import Any, NamedTuple, TypeAlias

from restante_agent._internal.handler_context import running_handlers
from restante_agent.errors import AskFailed
from restante_agent.job.delivery import Delivery
from restante_agent.types import PublishOptions
from restante_agent.types.outcomes import Reject
from restante_agent.types.publishing import build_publication

Fields: TypeAlias = Mapping[str, Any]
Describe: TypeAlias = Callable[[str, Any, Any], Fields | Awaitable[Fields]]
Approvals: TypeAlias = str | Describe
"""A question inbox, or a function of a tool's name, its arguments and the run's context."""

DEFAULT_INBOX = "approvals"
_NOT_FOR_QUESTIONS = ("recipients", "report", "ordering_key", "idempotency_key")
_KEYS = ["to", "text", *(k for k in PublishOptions.__annotations__ if k not in _NOT_FOR_QUESTIONS)]


class Verdict(NamedTuple):
    """The arguments that a person has approved for a tool, or else what to tell the model."""

    arguments: dict[str, Any] | None = None
    refusal: str = ""


async def call_describe(describe: Describe, *given: Any) -> dict[str, Any]:
    """Return the fields from an `approvals` function. Raises an error if no question can have them."""
    returned = describe(*given)
    fields: object = await returned if inspect.isawaitable(returned) else returned
    if not isinstance(fields, Mapping):
        raise TypeError(
            f"The approvals function returned a value of type {type(fields).__name__}. Return a dict"
            ' such as {"to": "approvals", "text": "Refund order 7?"}.'
        )
    if unknown := [key for key in fields if key not in _KEYS]:
        raise TypeError(
            f"The approvals function cannot set {unknown[0]!r}, because the person approves the"
            f" tool's arguments. Put facts into the text, and use any of: {', '.join(_KEYS)}."
        )
    options = dict(fields)
    for key in ("to", "text"):
        if not isinstance(value := options.pop(key, key), str) or not value.strip():
            raise TypeError(f"The approvals function must return a non-empty string as {key!r}.")
    build_publication(DEFAULT_INBOX, {}, options)
    return dict(fields)


async def ask(
    delivery: Delivery, name: str, tool_name: str, arguments: object, fields: Fields
) -> Verdict:
    """Ask a person whether a tool may run with these arguments."""
    options: Any = dict(fields)
    text = options.pop("text", f"Run the tool {tool_name} with these arguments?")
    to = options.pop("to", DEFAULT_INBOX)
    try:
        answer = await delivery.ask(name, to, {"text": text, "proposal": arguments}, **options)
    except AskFailed:
        return Verdict(refusal="The tool did not run, because nobody approved this call.")
    if answer.decision in ("accept", "edit") and isinstance(answer.value, dict):
        return Verdict(answer.value)
    reason = "a person declined it" if answer.decision == "decline" else "no person approved it"
    reply = f" The reply was: {answer.value}" if answer.decision and answer.value else ""
    return Verdict(refusal=f"The tool did not run, because {reason}.{reply}")


def check_open_approval() -> None:
    """Refuse to leave an approval open in a thread that may have lost its handler's context."""
    if running_handlers and threading.current_thread() is not threading.main_thread():
        raise Reject(
            "not_durable: A tool needs approval, but its agent runs in a thread without the handler's"
            " context, so nobody can be asked. Run the agent in a step, as in pool.submit("
            "delivery.step, name, function), or with asyncio.to_thread."
        )
