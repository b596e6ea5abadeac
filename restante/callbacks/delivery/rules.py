"""Decide what a request's ending means for its event and for its callback.

The decision depends only on that request and its event, and never on other events. The same table
is in docs/how-to/deliver-events-to-a-webhook.md.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from enum import Enum, auto
from typing import NamedTuple

from restante.callbacks.delivery.reply import Reply
from restante.inbox.leasing.settle import Reject, Release
from restante.models.callbacks import DeliveryOutcome, NetworkCause

EVENT_ERROR_STATUSES = frozenset({409, 413, 422})
USES_ATTEMPT, USES_NO_ATTEMPT = DeliveryOutcome.USES_ATTEMPT, DeliveryOutcome.USES_NO_ATTEMPT


class Effect(Enum):
    """What happens to the callback."""

    GO_ON = auto()
    SLOW_DOWN = auto()
    PAUSE = auto()
    SUSPEND = auto()


class Decision(NamedTuple):
    """What happens to the event and to the callback. `effect` is None if the server gave up first."""

    outcome: DeliveryOutcome
    effect: Effect | None


def decide(
    reply: Reply,
    send_challenge: Callable[[], bool],
    *,
    has_free_failure: bool = True,
    expects_outcome_header: bool = False,
) -> Decision:
    """Decide on a request that carried an event.

    Args:
        send_challenge: Sends a challenge, and returns True if the endpoint passes.
        has_free_failure: False if a failed challenge has already excused a failure of this event.
            The endpoint has passed another one since, so the event itself may be stopping it.
        expects_outcome_header: Whether the endpoint has sent `Restante-Outcome` before.
    """
    if reply.status == 410:
        return Decision(DeliveryOutcome.GONE, Effect.SUSPEND)
    answer = _read_answer(reply)
    if answer is USES_ATTEMPT and reply.is_timeout:  # The receiver has reported its own timeout.
        return Decision(answer, Effect.GO_ON if send_challenge() else Effect.PAUSE)
    may_be_from_proxy = reply.is_web_page or (expects_outcome_header and _lacks_outcome(reply))
    if answer and answer.is_success and may_be_from_proxy and not send_challenge():
        return Decision(USES_NO_ATTEMPT, Effect.PAUSE)
    if answer:
        return Decision(answer, Effect.GO_ON)
    if reply.status in (429, 503) or reply.reports_outage:
        return Decision(USES_NO_ATTEMPT, Effect.SLOW_DOWN)
    if not reply.was_sent:
        is_blocked = reply.cause is NetworkCause.BLOCKED
        return Decision(DeliveryOutcome.BLOCKED if is_blocked else USES_NO_ATTEMPT, Effect.PAUSE)
    if reply.status is None:  # The request timed out, or its connection was lost.
        return Decision(USES_ATTEMPT, Effect.GO_ON if send_challenge() else Effect.PAUSE)
    if send_challenge():
        return Decision(USES_ATTEMPT, Effect.GO_ON)
    return Decision(USES_NO_ATTEMPT if has_free_failure else USES_ATTEMPT, Effect.PAUSE)


def decide_without_event(reply: Reply) -> Decision:
    """Decide on a notification or a test delivery, for which every failure is the endpoint's."""
    decision = decide(replace(reply, body=b""), send_challenge=lambda: False)
    return Decision(USES_NO_ATTEMPT, Effect.PAUSE) if decision.outcome is USES_ATTEMPT else decision


def _lacks_outcome(reply: Reply) -> bool:
    """Return whether a response has neither the header nor a status that only a handler sends."""
    return not reply.has_outcome_header and reply.status not in (202, 204)


def _read_answer(reply: Reply) -> DeliveryOutcome | None:
    """Return the outcome of a response that is about the event, and None for any other."""
    if reply.status == 202:
        return DeliveryOutcome.ACCEPTED
    if reply.status is None or reply.reports_outage:
        return None
    reported = reply.reported and reply.reported.settlement
    if isinstance(reported, Release | Reject):
        return USES_ATTEMPT if reported.error else DeliveryOutcome.RELEASED
    if 200 <= reply.status < 300:
        return DeliveryOutcome.DELIVERED
    return USES_ATTEMPT if reply.status in EVENT_ERROR_STATUSES else None
