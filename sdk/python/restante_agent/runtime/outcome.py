"""From what a handler did to the verb that says so to the server."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace

from restante_agent import jsontext
from restante_agent.errors import ApiError, OAuthError, RestanteError
from restante_agent.json_value import to_json_value
from restante_agent.model.memory import MemoryWrite, Turn
from restante_agent.model.settle import Ack, Failure, FailureOutcome, Reject, Release
from restante_agent.runtime.delivery import Delivery, Stopped, StopReason
from restante_agent.runtime.results import TRUNCATED, make_ack, make_reject
from restante_agent.wire.turn_calls import scope_of

CODE_LIMIT, MESSAGE_LIMIT = 100, 1_000

Verb = Ack | Release | Reject | Turn
HandlerResult = object
"""A verb, None for no result, or any value that `to_json_value` converts."""


class AttemptFailed(RestanteError):
    """Raise it from a handler to name the failure; any other exception is named after its class.

    `outcome` says what the attempt left behind; `delay_seconds` replaces the server's backoff.
    """

    def __init__(
        self,
        code: str,
        message: str = "",
        *,
        outcome: FailureOutcome = FailureOutcome.FAILED,
        delay_seconds: float | None = None,
    ) -> None:
        super().__init__(f"{code}: {message}" if message else code)
        self.code, self.message = code, message
        self.outcome, self.delay_seconds = outcome, delay_seconds


def verb_of_result(delivery: Delivery, result: HandlerResult) -> Verb | None:
    """What to settle after a handler returned; None: nothing, the lease is not ours any more."""
    if result is None and delivery.stop_seen:
        return verb_of_stop(delivery)
    if isinstance(result, Turn):
        return _turn(delivery, result)
    if isinstance(result, Reject):
        return make_reject(_plain(result.reason) or "rejected by its handler")
    if isinstance(result, Release):
        return _release(result.delay_seconds, result.error)
    return make_ack(delivery.event.event_id, result.result if isinstance(result, Ack) else result)


def _release(delay_seconds: float | None, error: Failure | AttemptFailed | None) -> Release:
    """Fit to be sent. Which values are allowed is the server's to say."""
    try:
        jsontext.dumps(delay_seconds)
    except (TypeError, ValueError):
        return Release(error=failed("handler_result", "delay_seconds must be a number"))
    failure = None if error is None else failed(error.code, error.message, error.outcome)
    return Release(delay_seconds, failure)


def _turn(delivery: Delivery, turn: Turn) -> Verb:
    """The turn with one end of the lease, and its memory as writes."""
    ends = [end for end in (turn.release, turn.reject) if end is not None]
    if len(ends) + (turn.ack is not None) > 1:
        return Release(error=failed("handler_result", "a turn has one of ack, release and reject"))
    if not all(isinstance(end, Release | Reject) for end in ends) or isinstance(
        turn.ack, Release | Reject | Turn
    ):
        told = "a turn ends by a result, an Ack, a Release or a Reject"
        return Release(error=failed("handler_result", told))
    end = ends[0] if ends else Ack() if turn.ack is None else turn.ack
    verb = verb_of_result(delivery, end)
    if isinstance(verb, Reject) and turn.reject is None:  # An invalid result: do none of the turn.
        return verb
    memory = turn.memory
    if isinstance(memory, Mapping):
        project = delivery.event.project
        memory = [MemoryWrite(project, str(key), value) for key, value in memory.items()]
    try:
        writes = [replace(one, value=to_json_value(one.value, "value")) for one in memory]
        publish = [
            replace(one, payload=to_json_value(one.payload, "payload")) for one in turn.publish
        ]
        jsontext.dumps([*(one.as_json() for one in writes), *(one.as_json() for one in publish)])
    except (AttributeError, TypeError, ValueError) as error:
        return Release(
            error=failed("handler_result", f"the turn cannot be serialised as JSON: {error}")
        )
    return Turn(
        ack=verb if isinstance(verb, Ack) else None,
        release=verb if isinstance(verb, Release) else None,
        reject=verb if isinstance(verb, Reject) else None,
        publish=tuple(publish),
        memory=tuple(writes),
    )


def settled_by(turn: Turn) -> Ack | Release | Reject:
    """How a turn of `verb_of_result` ends the lease."""
    for end in (turn.release, turn.reject, turn.ack):
        if isinstance(end, Ack | Release | Reject):
            return end
    return Ack()


def refused(verb: Verb, error: ApiError | OAuthError) -> Release:
    """A verb that was refused for what it says: nothing of it was done, and the attempt failed."""
    code = error.slug.replace("-", "_") if isinstance(error, ApiError) else error.error
    message = f"the {type(verb).__name__.lower()} was refused: {error}"
    if isinstance(verb, Turn) and isinstance(error, OAuthError):  # its text names no scope
        writes = [write for write in verb.memory if isinstance(write, MemoryWrite)]
        message += f" It needs {scope_of(writes, verb.publish, ())}."
    outcome = FailureOutcome.NONE if isinstance(verb, Turn) else FailureOutcome.FAILED
    return Release(error=failed(code, message, outcome))


def verb_of_error(delivery: Delivery, error: BaseException) -> Verb | None:
    """What to settle after a handler raised."""
    if isinstance(error, Stopped):
        return verb_of_stop(delivery)
    if isinstance(error, AttemptFailed):
        return _release(error.delay_seconds, error)
    return Release(error=failed(type(error).__name__, _plain(error)))


def verb_of_stop(delivery: Delivery) -> Verb | None:
    """A handler that stopped when told: give back what is still ours."""
    if delivery.stop_reason in (StopReason.CANCEL_REQUESTED, StopReason.SHUTDOWN):
        return Release()
    return None


def failed(code: str, message: str, outcome: FailureOutcome = FailureOutcome.FAILED) -> Failure:
    """A failure within the lengths that every server takes; the end of a message says most."""
    code, message = _plain(code), _plain(message)
    if len(code) > CODE_LIMIT:
        code = code[: CODE_LIMIT - len(TRUNCATED)] + TRUNCATED
    if len(message) > MESSAGE_LIMIT:
        message = TRUNCATED + message[len(TRUNCATED) - MESSAGE_LIMIT :]
    return Failure(code or "error", message, outcome)


def _plain(value: object) -> str:
    """Any value as a text without lone surrogates, which no server takes."""
    with suppress(Exception):  # its `__str__` is the handler's code
        return str(value).encode(errors="replace").decode()
    return "a value that cannot be read as a text"
