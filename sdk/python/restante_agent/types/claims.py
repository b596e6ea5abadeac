"""Claims, the ways to settle a claimed event, and their results."""

from __future__ import annotations

import logging
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime
from enum import StrEnum
from typing import Any

from restante_agent.errors import ApiError
from restante_agent.types.inbox import AnsweredBy, Event
from restante_agent.types.publication_forms import to_question
from restante_agent.types.publishing import Publication

log = logging.getLogger("restante_agent")

_MAX_RUN_NUMBER = 10**12


@dataclass(frozen=True, slots=True, kw_only=True)
class Answer:
    """How the question of a handler's `Ask` has ended.

    Attributes:
        event_id: The ID of the question.
        type: Its event type.
        status: It is completed, quarantined, cancelled or expired.
        result: The recipient's result. That of a person has ``decision`` and ``value``.
        answered_by: The person who answered, or None. Check it before you act on an approval.
        question: The payload that was asked. After an erasure, it and `result` are None.
        redriven: Whether the event was redriven after this answer.

    """

    event_id: str
    type: str
    status: str
    result: Any = None
    answered_by: AnsweredBy | None = None
    question: Mapping[str, Any] | None = None
    redriven: bool = False
    raw: Mapping[str, Any] = field(default_factory=dict, repr=False, compare=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class ClaimedEvent(Event):
    """An event under a lease (visibility timeout).

    Attributes:
        claim_generation: Increases with every claim of the event. Pass it to every settle call.
        fence: Increases with every claim of the event's ordering key, and is None without a key.
            Send it with writes to an external resource, which should reject lower numbers.
        answer: The answer to the event's latest `Ask`, or None if it has not asked.
        ordering_gap: How many numbers just before `ordering_sequence` were skipped, because those
            events were quarantined, cancelled or expired.

    """

    claim_generation: int
    fence: int | None = None
    claim_expires_at: datetime | None = None
    lease_remaining_ms: int = 0
    answer: Answer | None = None
    ordering_gap: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Claim:
    """The response to a claim.

    Attributes:
        results: One result for each of the request's settlements.
        claimable: How many more events can be claimed. With settlements, it is a lower bound.
        next_poll_ms: The suggested wait before the next poll.
        reason: Why the server returned no events, such as ``paused`` or ``throttled``.
        throttled_until: When a throttled agent can claim again.
        spent: This `claim_id` was used before, and all its leases have ended.
        sent_at: A `clock.elapsed_seconds` value that is no later than the start of the leases.

    """

    events: tuple[ClaimedEvent, ...]
    claim_id: str
    results: tuple[SettleResult, ...] = ()
    claimable: int = 0
    next_poll_ms: int | None = None
    throttled_until: datetime | None = None
    reason: str | None = None
    spent: bool = False
    sent_at: float = 0.0
    raw: Mapping[str, Any] = field(default_factory=dict, repr=False, compare=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class ActiveClaims:
    """A consumer's active leases."""

    events: tuple[ClaimedEvent, ...]
    sent_at: float = 0.0
    raw: Mapping[str, Any] = field(default_factory=dict, repr=False, compare=False)


class FailureOutcome(StrEnum):
    """A failed attempt's side effects: there were none, they are unknown, or they failed."""

    NONE = "none"
    UNKNOWN = "unknown"
    FAILED = "failed"


class HandlerOutcome(Exception):
    """The base class of a handler's outcomes. All but Ack and Turn can also be raised.

    They are not frozen, because context managers assign an exception's traceback.
    """

    def __str__(self) -> str:
        return repr(self)


@dataclass(unsafe_hash=True)
class Failure(HandlerOutcome):
    """The cause of a failed attempt. It becomes the event's `last_error`.

    `trace` is a stack trace of up to 16 KiB. `reference` is another system's ID for what may have
    happened, in up to 255 characters. The console shows both, and the sender gets neither.
    """

    code: str = "error"
    message: str = ""
    outcome: FailureOutcome = FailureOutcome.FAILED
    trace: str | None = None
    reference: str | None = None


@dataclass(unsafe_hash=True)
class Ack(HandlerOutcome):
    """Complete the event. `result` is any JSON value up to the payload limit, or None."""

    result: Any = None


@dataclass(unsafe_hash=True)
class Release(HandlerOutcome):
    """Return the event to the inbox (nack). The attempt counts only if `error` is set.

    A handler's ``Release()`` waits a second, and twice as long on each repeat, up to five minutes.
    `outage` is the reason why the agent cannot handle any event. It excludes `error`.
    """

    delay_seconds: float | None = None
    error: Failure | None = None
    outage: str | None = None
    ask: Publication | None = field(default=None, hash=False)


class Ask(Release):
    """Publish a question, and let the event wait for the answer without a lease or an attempt.

    When the question ends, a handler gets the event again with `delivery.answer`.

    Args:
        to: The name or ID of an agent or a question inbox.
        payload: A JSON object.
        **fields: Other fields of a `Publication`. By default, the question is in the event's
            project and expires after seven days.

    """

    def __init__(self, to: str, payload: object, **fields: Any) -> None:
        super().__init__(ask=to_question({"to": to, "payload": payload, **fields}))


@dataclass(unsafe_hash=True)
class Reject(HandlerOutcome):
    """Move the event to quarantine (the dead-letter queue) without further attempts."""

    reason: str = "The handler rejected the event."


@dataclass(frozen=True, slots=True)
class Renew:
    """Extend the lease. `progress` is a JSON object of at most 4 KiB."""

    lease_seconds: int | None = None
    progress: Mapping[str, Any] | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class RunReport:
    """What happened while an event was handled. The console shows it, and the sender never gets it.

    The numbers are this attempt's totals so far, and the server adds those of earlier attempts.
    A field that is None keeps its last value, except for `step` and `skipped`.

    Attributes:
        step: What the handler is doing now. It is shortened to 200 characters.
        cost_usd: The cost in US dollars.
        session_id: The harness's session ID.
        skipped: Whether the event needed no work.
        denied_tools: The tools of which a call was denied: up to 20 names of 100 characters.
        since_generation: The generation at which the run began. The worker sets it.

    """

    step: str | None = None
    turns: int | None = None
    input_tokens: int | None = None
    output_tokens: int | None = None
    cost_usd: float | None = None
    session_id: str | None = None
    denied_tools: tuple[str, ...] | None = None
    skipped: bool = False
    since_generation: int | None = None

    def as_json(self) -> dict[str, Any]:
        """Return the fields within the server's limits, so that a report cannot fail an ack."""
        texts = {"step": self.step, "session_id": self.session_id}
        body: dict[str, Any] = {name: _shorten(text, 200) for name, text in texts.items() if text}
        for name in ("turns", "input_tokens", "output_tokens", "cost_usd", "since_generation"):
            value = getattr(self, name)
            if isinstance(value, int | float) and 0 <= value <= _MAX_RUN_NUMBER:
                body[name] = float(value) if name == "cost_usd" else int(value)
            elif value is not None:
                log.warning("run.%s is left out. It must be an int or float from 0 to 1e12.", name)
        if self.denied_tools is not None:
            body["denied_tools"] = [_shorten(tool, 100) for tool in self.denied_tools if tool][:20]
        return body | ({"skipped": True} if self.skipped else {})


def _shorten(value: object, limit: int) -> str:
    text = str(value).encode(errors="replace").decode()
    return text if len(text) <= limit else text[: limit - 1] + "…"


@dataclass(frozen=True, slots=True)
class Settlement:
    """One item of `Client.settle` or `Client.turn`: a claimed event and what to do with it."""

    event_id: str
    claim_generation: int
    action: Ack | Release | Reject | Renew
    run: RunReport | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class AckResult:
    """The response to an ack."""

    event_id: str
    status: str = "completed"
    completed_at: datetime | None = None
    cancel_requested: bool = False
    raw: Mapping[str, Any] = field(default_factory=dict, repr=False, compare=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class ReleaseResult:
    """The response to a release. `status` is pending, quarantined or cancelled."""

    status: str
    not_before: datetime | None = None
    question_id: str | None = None
    raw: Mapping[str, Any] = field(default_factory=dict, repr=False, compare=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class RejectResult:
    """The response to a reject."""

    status: str = "quarantined"
    raw: Mapping[str, Any] = field(default_factory=dict, repr=False, compare=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class RenewResult:
    """The response to a renewal. If `cancel_requested` is true, stop; an ack is still accepted."""

    lease_remaining_ms: int
    claim_expires_at: datetime | None = None
    cancel_requested: bool = False
    superseded: bool = False
    deadline_passed: bool = False
    sent_at: float = 0.0
    raw: Mapping[str, Any] = field(default_factory=dict, repr=False, compare=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class ReleaseAllResult:
    """The response to `Client.release_all`. `released` is None if the server did not count."""

    released: int | None = None
    raw: Mapping[str, Any] = field(default_factory=dict, repr=False, compare=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class SettleResult:
    """The result of one settlement. It has `status` on success and `error` on failure."""

    event_id: str
    status: str | None = None
    error: ApiError | None = None
    question_id: str | None = None
    raw: Mapping[str, Any] = field(default_factory=dict, repr=False, compare=False)
