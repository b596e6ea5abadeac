"""Send a handler's ack, release, reject or turn, with a fallback if the server refuses it."""

from __future__ import annotations

from typing import Any

from restante_agent import _json, errors
from restante_agent._internal.logs import log
from restante_agent._internal.process_state import Jitter
from restante_agent.client import AsyncApi
from restante_agent.job.delivery import RunningDelivery
from restante_agent.job.outcomes import (
    get_ending,
    make_ack,
    make_outage,
    normalize_release,
    reject_result,
)
from restante_agent.resources.leases import build_settle_call
from restante_agent.types import (
    AckResult,
    Event,
    FailureOutcome,
    MemoryWrite,
    Settlement,
    TurnResult,
)
from restante_agent.types.outcomes import (
    Ack,
    Action,
    AnyRelease,
    AttemptFailed,
    Reject,
    Release,
    Turn,
    Waiting,
)
from restante_agent.worker.state import Outcome

NO_ROOM_SECONDS = 300
"""The pause after a limit has prevented a question. Each new try can call a model."""
MAX_FREE_CONFLICTS = 8
"""After this many releases, a version conflict uses an attempt, because the version may be wrong."""
RETRIED_ERRORS = (*errors.TRANSIENT_ERRORS, *errors.ACCESS_ERRORS, errors.IdempotencyInFlight)


async def settle_once(client: AsyncApi, delivery: RunningDelivery, action: Action) -> Outcome:
    """Send `action`, with a fallback if the server refuses its content. Other errors are raised.

    A refused result or a question that is too large rejects the event. A version conflict or a
    question to a full inbox postpones it. Any other refused content counts as a failed attempt.
    If a turn lacks the claim scope itself, the fallback raises too, and the turn can be retried.
    """
    event_id, ending = delivery.event.event_id, get_ending(action)
    try:
        await send_action(client, delivery, action)
    except (errors.ApiError, errors.InvalidScope) as error:
        if not _is_caused_by_content(action, error):
            raise
        if isinstance(error, errors.ApiError) and _is_caused_by_result(action, error):
            result = ending.result if isinstance(ending, Ack) else None
            await send_action(client, delivery, _reject_refused_result(event_id, result, error))
            return Outcome.REJECTED
        fallback = _find_conflict_retry(delivery, error) or _replace_refused_action(action, error)
        await send_action(client, delivery, fallback)
        log.warning(
            "The server rejected the handler's outcome event_id=%s error=%s", event_id, error
        )
        return get_outcome(fallback)
    return get_outcome(action)


def needs_more_scopes(action: Action) -> bool:
    """Return whether an action does more than settle its event."""
    return isinstance(action, Turn | Waiting)


def get_outcome(action: Action) -> Outcome:
    """Return the outcome of an action that the server accepted."""
    ending = get_ending(action)
    if isinstance(ending, AnyRelease):
        return Outcome.FAILED if isinstance(ending, AttemptFailed) else Outcome.RELEASED
    return Outcome.ACKED if isinstance(ending, Ack) else Outcome.REJECTED


def find_failure(action: Action) -> AttemptFailed | None:
    """Return the error of an action that uses an attempt without completing its event."""
    ending = get_ending(action)
    if isinstance(ending, Reject):
        return AttemptFailed("rejected", ending.reason)
    return ending if isinstance(ending, AttemptFailed) else None


async def send_action(client: AsyncApi, delivery: RunningDelivery, action: Action) -> None:
    """Send the request for `action`."""
    event, generation, run = delivery.event, delivery.generation, delivery.run
    settlement = Settlement(event.event_id, generation, ending := get_ending(action), run)
    response: object
    if isinstance(action, Turn):
        response = await client.leases.turn(
            [settlement],
            memory=[write for write in action.memory if isinstance(write, MemoryWrite)],
            publish=action.publish,
            projects=[event.project],
            idempotency_key=f"turn-{event.event_id}-{generation}",  # One turn for each claim.
        )
    else:
        response = await client.perform(build_settle_call(client.session, settlement))
    parts = (
        [*response.release, *response.reject] if isinstance(response, TurnResult) else [response]
    )
    if any(getattr(part, "status", None) == "quarantined" for part in parts):
        log_quarantine(event)
    if isinstance(ending, Waiting) and (question_id := getattr(parts[0], "question_id", None)):
        awaited = (
            "confirmation" if str(ending.question.type).endswith(".confirmation") else "an answer"
        )
        log.info("Waiting for %s event_id=%s question_id=%s", awaited, event.event_id, question_id)


def log_quarantine(event: Event) -> None:
    """Warn that a settlement moved `event` to quarantine."""
    message = "Quarantined event_id=%s attempts=%d. It runs again only if it is redriven."
    log.warning(message, event.event_id, event.attempts)


async def ack_or_reject(
    client: AsyncApi, event_id: str, generation: int, result: Any
) -> AckResult | Reject:
    """Acknowledge an event with `result`, or reject the event if the result cannot be stored.

    Returns:
        The response to the ack, or the Reject that was sent instead.

    """
    action = make_ack(event_id, result)
    if isinstance(action, Ack):
        try:
            return await client.ack(event_id, generation, result=action.result)
        except errors.CONTENT_ERRORS as error:
            if not _is_caused_by_content(action, error):
                raise
            action = _reject_refused_result(event_id, action.result, error)
    await client.reject(event_id, generation, reason=action.reason)
    return action


def _is_caused_by_content(action: Action, error: errors.ApiError | errors.InvalidScope) -> bool:
    """Return whether the server refused `action` because of what the handler put into it."""
    if isinstance(action, Ack):
        if isinstance(error, errors.ValidationFailed):
            return any(str(item.get("pointer")).startswith("/result") for item in error.errors)
        return action.result is not None and isinstance(error, errors.CONTENT_ERRORS)
    if not needs_more_scopes(action):
        return isinstance(error, errors.CONTENT_ERRORS) and action != Release()
    if isinstance(error, errors.TurnConflict):
        return not error.is_stale
    if isinstance(action, Waiting) and isinstance(error, errors.StaleClaim | errors.NotFound):
        return False
    lacks_scope = isinstance(error, errors.InsufficientScope | errors.InvalidScope)
    return lacks_scope or not isinstance(error, RETRIED_ERRORS)


def _is_caused_by_result(action: Action, error: errors.ApiError) -> bool:
    """Return whether the refused content is the result, not another part of the action."""
    if isinstance(action, Waiting):
        return False
    if error.slug == errors.PROXY_LIMIT or isinstance(action, Ack):
        return True
    ending = get_ending(action)
    if not isinstance(ending, Ack) or ending.result is None:
        return False
    details = error.errors if isinstance(error, errors.ValidationFailed) else [error.problem.fields]
    if any(str(item.get("pointer")).startswith("/ack/0/result") for item in details):
        return True
    limit = error.member("limit_bytes")  # The server refuses an oversized body without parsing it.
    return isinstance(limit, int) and len(_json.dumps(ending.result)) > limit


def _reject_refused_result(event_id: str, result: Any, error: errors.ApiError) -> Reject:
    code = "result_too_large" if isinstance(error, errors.PayloadTooLarge) else "result_invalid"
    if error.member("limit_bytes") is None or error.member("pointer") is not None:
        return reject_result(event_id, code, error)
    # The server's message names the limit for the whole body, not the limit for a result.
    cause = (
        f"The result has {len(_json.dumps(result))} bytes, which exceeds the server's payload "
        "limit (256 KiB by default). Send a smaller result, or store it elsewhere and send its URL."
    )
    return reject_result(event_id, code, cause)


def _find_conflict_retry(delivery: RunningDelivery, error: Exception) -> Release | None:
    """Return a release if the turn only lost a race for a key. Its random delay spreads the rivals."""
    failures = error.failures if isinstance(error, errors.TurnConflict) else ()
    problems = {failure.get("problem", {}).get("type") for failure in failures}
    if (
        problems != {"/problems/version-conflict"}
        or delivery.earlier_releases >= MAX_FREE_CONFLICTS
    ):
        return None
    return Release(Jitter().uniform(1, 2) * 2**delivery.earlier_releases)


def _replace_refused_action(
    action: Action, error: errors.ApiError | errors.InvalidScope
) -> AnyRelease | Reject:
    if isinstance(action, Waiting) and isinstance(error, errors.PayloadTooLarge):
        return Reject(
            f"question_too_large: The question {action.name!r} has"
            f" {len(_json.dumps(action.question.payload))} bytes. It must fit into the payload limit,"
            " and into 8 MiB together with the event's steps, questions and answers. Send a URL instead."
        )
    if isinstance(action, Waiting) and isinstance(error, errors.InboxFull):
        return make_outage(f"There is no room for a question: {error}", NO_ROOM_SECONDS)
    code = error.slug.replace("-", "_") if isinstance(error, errors.ApiError) else error.error
    name = {Waiting: "question", Turn: "turn"}.get(type(action), "outcome")
    message = f"The server did not accept the {name}: {error}"
    outcome = FailureOutcome.NONE if isinstance(action, Turn) else FailureOutcome.FAILED
    return normalize_release(AttemptFailed(code, message, outcome=outcome))
