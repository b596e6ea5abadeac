"""The outcomes of a handler. Each has one class.

The exceptions are not frozen, because context managers assign an exception's traceback.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import KW_ONLY, dataclass, field
from enum import StrEnum
from typing import Any

from restante_agent.errors import HandlerExit
from restante_agent.types.memory import MemoryWrite
from restante_agent.types.publishing import Publication, PublicationLike


class FailureOutcome(StrEnum):
    """A failed attempt's side effects: there were none, they are unknown, or they failed."""

    NONE = "none"
    UNKNOWN = "unknown"
    FAILED = "failed"


@dataclass(slots=True)
class Ack:
    """Complete the event. Returning a result does the same, so few handlers need this class.

    Return it from a handler that has seen `Delivery.stopped` and has still finished its work.

    Attributes:
        result: A JSON value, dataclass or Pydantic model, or None. If it is invalid or exceeds the
            payload limit (256 KiB by default), the event moves to quarantine.

    """

    result: Any = None


@dataclass(unsafe_hash=True)
class Release(HandlerExit):
    """Return or raise this to retry the event later (nack), without using an attempt.

    To count the attempt as failed, use `AttemptFailed`.

    Attributes:
        delay_seconds: The wait before the next delivery. By default, a handler's release waits a
            second, and twice as long on each repeat, up to five minutes.

    """

    delay_seconds: float | None = None


@dataclass(unsafe_hash=True)
class AttemptFailed(HandlerExit):
    """Return or raise this to fail the attempt. The event is retried up to its `max_attempts`.

    Any other exception also fails the attempt, with its class name as the code.

    Args:
        code: A short identifier of at most 100 characters.
        message: A description, which the sender can read. It is shortened to 2,000 characters.
        outcome: Whether the attempt had side effects.
        reference: Another system's ID for those effects, such as a payment's ID.
        trace: The text that the console shows instead of the stack trace. The sender never gets it.
        delay_seconds: The wait before the next attempt. It overrides the server's backoff.

    """

    code: str = "error"
    message: str = ""
    _: KW_ONLY
    outcome: FailureOutcome = FailureOutcome.FAILED
    reference: str | None = None
    trace: str | None = field(default=None, repr=False)
    delay_seconds: float | None = None

    def __str__(self) -> str:
        return f"{self.code}: {self.message}" if self.message else str(self.code)


@dataclass(unsafe_hash=True)
class Outage(HandlerExit):
    """Return or raise this when a service that the handler needs, such as a model provider, is down.

    The worker releases its events without using an attempt and stops claiming. It then tries one
    event at a time until one succeeds.

    Args:
        reason: A description for the log and the console. The sender never sees it. It is shortened
            to one line of 500 characters.
        seconds: The wait before the next try, limited to between 1 second and 1 hour. If it is not
            a positive number, the wait is 5 seconds and doubles up to 5 minutes.

    """

    reason: str = ""
    seconds: float | None = None

    def __post_init__(self) -> None:
        self.args = (self.reason,)


@dataclass(unsafe_hash=True)
class Waiting(HandlerExit):
    """Raised by `Delivery.ask` to end a run that lacks its answer. Handlers should let it propagate.

    The SDK then releases the event with the question.

    Attributes:
        name: The question's name. Only `listen` and `Client.release` ask without one.
        step: The step whose function has asked.
        enclosing_steps: All steps around the question.

    """

    question: Publication = field(hash=False, repr=False)
    name: str | None = None
    step: str | None = None
    enclosing_steps: Sequence[str] | None = field(default=None, hash=False)


@dataclass(unsafe_hash=True)
class Reject(HandlerExit):
    """Return or raise this to move the event to quarantine (the dead-letter queue) at once.

    Attributes:
        reason: A description, which the sender can read. It is shortened to 2,000 characters.

    """

    reason: str = "The handler rejected the event."


AnyRelease = Release | AttemptFailed | Outage | Waiting
"""The outcomes that return an event to the inbox. The API calls each of them a release."""
Ending = Ack | AnyRelease | Reject
"""The outcomes that only end a lease."""


@dataclass(slots=True)
class Turn:
    """Return this to settle the event, publish and write memory in one transaction.

    If the server rejects a part, it applies nothing, and the attempt fails.

    >>> return Turn(ack={"ok": True}, memory={"last_order": 103})

    Attributes:
        ack: The result. Give at most one of `ack`, `release` and `reject`.
        release: A `Release`, `AttemptFailed` or `Outage`.
        reject: A `Reject`.
        publish: Publications, or dicts of their fields.
        memory: Values by key in the event's project (None deletes a key), or `MemoryWrite`s.

    """

    ack: Any = None
    release: AnyRelease | None = None
    reject: Reject | None = None
    publish: Sequence[PublicationLike] = ()
    memory: Mapping[str, Any] | Sequence[MemoryWrite] = ()


Action = Ending | Turn
