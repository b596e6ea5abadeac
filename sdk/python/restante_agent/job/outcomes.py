"""Convert a handler's result or exception to an ack, release, reject or turn."""

from __future__ import annotations

import traceback
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from datetime import timedelta
from typing import Any

from restante_agent import _json, errors
from restante_agent._internal.logs import log
from restante_agent._json import to_json_value
from restante_agent.job.delivery import RunningDelivery
from restante_agent.job.error_copies import is_copy, list_causes
from restante_agent.job.error_text import TRUNCATED, remove_colors, shorten_error, shorten_trace
from restante_agent.resources.publishing import fill_in_cause, fill_in_project
from restante_agent.types import (
    FailureOutcome,
    MemoryWrite,
    StopReason,
)
from restante_agent.types.outcomes import (
    Ack,
    Action,
    AnyRelease,
    AttemptFailed,
    Ending,
    Outage,
    Reject,
    Release,
    Turn,
    Waiting,
)
from restante_agent.types.publishing import to_publications

MAX_CODE_LENGTH, MAX_MESSAGE_LENGTH, MAX_REASON_LENGTH = 100, 2_000, 2_000
MAX_OUTAGE_LENGTH, MAX_REFERENCE_LENGTH = 500, 255
MAX_RELEASE_SECONDS = 300
MIN_WAIT_SECONDS, MAX_WAIT_SECONDS = 1.0, 3600.0
RELEASE_DELAY_SECONDS = 1e-6
"""The server's shortest delay. It must end before the next claim, which can end `until_empty`."""
_WAIT_ON_THE_SERVER = "In a handler, use delivery.ask, which waits without using attempts."


def instantiate_outcome(returned: Any) -> object:
    """Return a handler's return value, with ``Reject`` read as ``Reject()``, as `raise` reads it."""
    is_class = isinstance(returned, type) and issubclass(returned, Action)
    return returned() if is_class else returned


def find_raised_outcome(error: BaseException) -> Action | None:
    """Return a raised outcome that is no error, or the first in a group that has nothing else."""
    raised = _flatten(error)
    outcomes = [item for item in raised if isinstance(item, Release | Waiting | Reject)]
    return outcomes[0] if len(outcomes) == len(raised) else None


def comes_from_outside(error: BaseException) -> bool:
    """Return whether `error` comes from outside the handler, as a cancellation or Ctrl-C does."""
    own = Exception | SystemExit | errors.HandlerExit
    return not any(isinstance(item, own) for item in _flatten(error))


def _flatten(error: BaseException) -> list[BaseException]:
    if isinstance(error, BaseExceptionGroup):
        return [item for member in error.exceptions for item in _flatten(member)]
    return [error]


def action_for_result(delivery: RunningDelivery, result: object) -> Action | None:
    """Return the action for a handler's return value, or None if there is no lease to settle."""
    if result is None:
        return action_for_stop(delivery) if delivery.stop_seen else Ack()
    match result := instantiate_outcome(result):
        case Turn():
            return _normalize_turn(delivery, result)
        case Reject():
            return make_reject(_to_text(result.reason) or Reject.reason)
        case Outage():
            return find_outage(result) or action_for_error(delivery, result)
        case Waiting():
            return replace(result)  # Without its traceback.
        case Release(delay_seconds=None) if not delivery.stop_reason:
            return Release(min(2 ** min(delivery.earlier_releases, 10), MAX_RELEASE_SECONDS))
        case Release() | AttemptFailed():
            return normalize_release(result)
    return make_ack(delivery.event.event_id, result.result if isinstance(result, Ack) else result)


def action_for_error(
    delivery: RunningDelivery, error: BaseException, outage_errors: tuple[type[Exception], ...] = ()
) -> Action | None:
    """Return the action for an exception that a handler raised."""
    raised = _flatten(error)
    if all(isinstance(item, errors.Stopped) for item in raised):
        return action_for_stop(delivery)
    if reject := reject_for_loop(error) or reject_for_question(error):
        return reject
    if outage := find_outage(error, outage_errors):
        return outage
    trace = None
    with suppress(Exception):  # Formatting reads attributes that the handler's code may define.
        trace = "".join(traceback.format_exception(error))
    failures = [item for item in raised if isinstance(item, AttemptFailed)]
    if len(failures) == len(raised):
        return normalize_release(failures[0], trace)
    advice = f" {_WAIT_ON_THE_SERVER}" if isinstance(error, errors.AskTimedOut) else ""
    return normalize_release(AttemptFailed(type(error).__name__, _to_text(error) + advice), trace)


def handle_error(
    delivery: RunningDelivery, error: BaseException, outage_errors: tuple[type[Exception], ...]
) -> Action | None:
    """Log a handler's failure, and return what to send to the server."""
    action = action_for_error(delivery, error, outage_errors)
    if not (isinstance(action, Outage) or isinstance(error, errors.Stopped)):
        message = "Handler failed event_id=%s error=%r"
        trace = None if isinstance(error, AttemptFailed) else error
        log.warning(message, delivery.event.event_id, error, exc_info=trace)
    return action


def remove_trace(action: Action) -> Action:
    """Return `action` without the stack trace of its error."""
    ending = get_ending(action)
    if not isinstance(ending, AttemptFailed):
        return action
    return replace_release(action, replace(ending, trace=None))


def replace_release(action: Action, release: AnyRelease) -> Action:
    """Return `release` in place of a release, or of the release in a turn."""
    return replace(action, release=release) if isinstance(action, Turn) else release


def find_outage(
    error: BaseException, outage_errors: tuple[type[Exception], ...] = ()
) -> Outage | None:
    """Return a valid Outage if `error` is an outage or a group that contains one."""
    if is_copy(error):  # It says nothing about the present.
        return None
    if isinstance(error, Outage):
        return make_outage(error, error.seconds)
    if isinstance(error, BaseExceptionGroup):
        found = filter(None, (find_outage(item, outage_errors) for item in error.exceptions))
        return max(found, key=lambda outage: outage.seconds or 0, default=None)
    if isinstance(error, outage_errors):
        return make_outage(f"{type(error).__name__}: {_to_text(error)}".rstrip(": "), None)
    return None


def reject_for_loop(error: BaseException) -> Reject | None:
    """Return a Reject if `error` is, or was caused by, a question that the loop limit stopped.

    A retry would ask again, which multiplies the work at every level of the chain.
    """
    found = _find_failed_questions(error, "__cause__", "__context__")
    return next((make_reject(item.reason) for item in found if item.is_loop), None)


def reject_for_question(error: BaseException) -> Reject | None:
    """Return a Reject if `error` is or wraps a failure of `Delivery.ask`, which a retry would repeat."""
    for item in _find_failed_questions(error, "__cause__"):
        if item.name is not None:
            return make_reject(
                f"ask_failed: The question {item.name!r} ({item.event_id}) is {item.status} and has no"
                " result. A redrive asks it again, unless the event has saved a later step or question."
                " In that case, use Amend and redrive to start the job afresh."
            )
    return None


def _find_failed_questions(error: BaseException, *links: str) -> Iterator[errors.AskFailed]:
    return (item for item in list_causes(error, links) if isinstance(item, errors.AskFailed))


def action_for_stop(delivery: RunningDelivery) -> Action | None:
    """Return the action for a handler that stopped when told: release the event if it is held."""
    has_lapsed = delivery.stop_reason in (StopReason.LEASE_LOST, StopReason.LEASE_EXPIRED)
    if has_lapsed and delivery.has_blocked:
        message = "The handler blocked the event loop for a whole lease. Use asyncio.to_thread."
        return AttemptFailed("handler_blocked", message, outcome=FailureOutcome.UNKNOWN)
    if delivery.stop_reason in (StopReason.LEASE_EXPIRED, StopReason.ACCESS_DENIED):
        return Release(RELEASE_DELAY_SECONDS)  # Many sleeps in a row are not a release loop.
    is_held = delivery.stop_reason in (StopReason.CANCEL_REQUESTED, StopReason.SHUTDOWN)
    return Release() if is_held else None


def reject_result(event_id: str, code: str, cause: object) -> Reject:
    """Log why a result cannot be stored, and return a Reject whose reason starts with `code`."""
    reject = make_reject(f"{code}: {cause}")
    log.warning("The result cannot be stored event_id=%s reason=%s", event_id, reject.reason)
    return reject


def make_ack(event_id: str, result: Any) -> Ack | Reject:
    try:
        return Ack(to_json_value(result, "result"))
    except ValueError as error:
        return reject_result(event_id, "result_invalid", error)


def make_reject(reason: str) -> Reject:
    return Reject(shorten_error(_to_text(reason), MAX_REASON_LENGTH))


def normalize_release(given: Release | AttemptFailed, trace: str | None = None) -> AnyRelease:
    """Return a copy within the server's length limits. A stack trace keeps its exception."""
    delay = _convert_timedelta(given.delay_seconds)
    try:
        _json.dumps(delay)  # The server validates the range.
    except (TypeError, ValueError):
        return _fail_invalid_action("delay_seconds must be a number.")
    if isinstance(given, Release):
        return Release(delay)
    trace, reference = given.trace or trace, given.reference
    return AttemptFailed(
        _truncate(_to_text(given.code), MAX_CODE_LENGTH) or "error",
        shorten_error(_to_text(given.message), MAX_MESSAGE_LENGTH),
        outcome=given.outcome,
        trace=shorten_trace(_to_text(trace)) if trace else None,
        reference=_truncate(_to_text(reference), MAX_REFERENCE_LENGTH) if reference else None,
        delay_seconds=delay,
    )


def _convert_timedelta(seconds: Any) -> Any:
    """Accept a timedelta in an outcome, where an error would cost the event an attempt."""
    return seconds.total_seconds() if isinstance(seconds, timedelta) else seconds


def make_outage(reason: object, seconds: Any) -> Outage:
    """Correct invalid values, because an error here would use up the attempts of every event."""
    wait, seconds = None, _convert_timedelta(seconds)
    with suppress(TypeError, ValueError, OverflowError):
        if float(seconds) > 0:
            wait = min(max(float(seconds), MIN_WAIT_SECONDS), MAX_WAIT_SECONDS)
    line = _json.escape_controls(" ".join(remove_colors(_to_text(reason)).split()))
    return Outage(_truncate(line, MAX_OUTAGE_LENGTH) or "No reason was given.", wait)


def _fail_invalid_action(message: str) -> AnyRelease:
    return normalize_release(AttemptFailed("handler_result", message))


def _normalize_turn(delivery: RunningDelivery, turn: Turn) -> Action:
    """Return the turn with exactly one ending, JSON values, and its memory as `MemoryWrite`s."""
    endings = [ending for ending in (turn.release, turn.reject) if ending is not None]
    if len(endings) > 1 or (endings and turn.ack is not None):
        return _fail_invalid_action("A turn must have only one of ack, release and reject.")
    has_wrong_type = not all(isinstance(ending, AnyRelease | Reject) for ending in endings)
    if has_wrong_type or isinstance(instantiate_outcome(turn.ack), AnyRelease | Reject | Turn):
        return _fail_invalid_action("A turn must end with a result, an Ack, a Release or a Reject.")
    ending = endings[0] if endings else Ack() if turn.ack is None else turn.ack
    action = action_for_result(delivery, ending)
    if isinstance(action, Reject) and turn.reject is None:  # The result is invalid. Apply nothing.
        return action
    event, memory = delivery.event, turn.memory
    if isinstance(memory, Mapping):
        memory = [MemoryWrite(str(key), value) for key, value in memory.items()]
    try:
        writes = [
            replace(
                item,
                value=to_json_value(item.value, "value"),
                project=item.project or event.project,
            )
            for item in memory
        ]
        publish = fill_in_project(to_publications(turn.publish), event.project)
        publish = [
            replace(item, payload=to_json_value(item.payload, "payload"))
            for item in fill_in_cause(publish, event.event_id)
        ]
        _json.dumps([item.as_json() for item in writes] + [item.as_json() for item in publish])
    except (AttributeError, TypeError, ValueError) as error:
        return _fail_invalid_action(f"The turn cannot be serialized as JSON: {error}")
    return Turn(
        ack=action if isinstance(action, Ack) else None,
        release=action if isinstance(action, AnyRelease) else None,
        reject=action if isinstance(action, Reject) else None,
        publish=tuple(publish),
        memory=tuple(writes),
    )


def get_ending(action: Action) -> Ending:
    """Return the part of an action that ends the lease."""
    if not isinstance(action, Turn):
        return action
    return action.release or action.reject or (action.ack if isinstance(action.ack, Ack) else Ack())


def _truncate(text: str, limit: int) -> str:
    return text if len(text) <= limit else text[: limit - len(TRUNCATED)] + TRUNCATED


def _to_text(value: object) -> str:
    """Return `value` as a string without lone surrogates, which the server rejects."""
    with suppress(Exception):  # Its `__str__` is the handler's code.
        return str(value).encode(errors="replace").decode()
    return "a value that cannot be converted to text"
