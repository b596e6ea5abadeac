"""Claims, settlements and their results."""

from __future__ import annotations

from collections.abc import Generator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from enum import StrEnum
from typing import TYPE_CHECKING, Any, NoReturn, TypedDict

from restante_agent._internal.logs import log
from restante_agent.errors import ApiError
from restante_agent.types.decoding import ApiObject, ListResult
from restante_agent.types.inbox import AnsweredBy, Event
from restante_agent.types.memory import MemoryEntry
from restante_agent.types.outcomes import Ending
from restante_agent.types.publishing import PublishedEvent

_MAX_RUN_NUMBER = 10**12


@dataclass(frozen=True, slots=True, kw_only=True)
class SavedAnswer(ApiObject):
    """How a question of a claimed event has ended, as the server stores it. Handlers get an `Answer`.

    Attributes:
        event_id: The ID of the question.
        type: Its event type.
        status: It is completed, quarantined, cancelled or expired.
        result: The recipient's result. That of a person has ``decision`` and ``value``.
        answered_by: The person who answered, or None. Check it before you act on an approval.
        question: The payload that was asked. After an erasure, it and `result` are None.
        redriven: Whether the event was redriven after this answer.
        quarantine_reason: Why the question is quarantined.
        to: The recipient of a question with a name, as it was given.
        step: The step whose function has asked it.
        enclosing_steps: All steps around it, if the asker has named them.

    """

    event_id: str
    type: str
    status: str
    result: Any = None
    answered_by: AnsweredBy | None = None
    question: Mapping[str, Any] | None = None
    redriven: bool = False
    quarantine_reason: str | None = None
    to: str | None = None
    step: str | None = None
    enclosing_steps: tuple[str, ...] | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Answer:
    """The answer that `Delivery.ask` returns. A refusal is an answer too, so it has no truth value.

    Attributes:
        decision: A person's decision: accept, edit, respond or decline. None if an agent answered.
        value: The accepted or edited proposal, the person's text or choice, or the agent's result.
        answered_by: The person who answered, or None.

    """

    decision: str | None = None
    value: Any = field(default=None, repr=False)
    answered_by: AnsweredBy | None = None

    def __bool__(self) -> NoReturn:
        raise TypeError(
            "An answer is neither true nor false, because a refusal is an answer too. Test its"
            ' decision, as in: if answer.decision in ("accept", "edit").'
        )

    if TYPE_CHECKING:  # `Delivery.ask` is awaited in async code, which a type checker cannot see.

        def __await__(self) -> Generator[Any, Any, Answer]: ...


@dataclass(frozen=True, slots=True, kw_only=True)
class ClaimedEvent(Event):
    """An event under a lease (visibility timeout).

    Attributes:
        claim_generation: Increases with every claim of the event. Settling needs the latest one.
        fence: Increases with every claim of the event's ordering key, and is None without a key.
            Send it with writes to an external resource, which should reject lower numbers.
        answer: The answer to the event's latest question, for a caller of `Client.release`. It can
            belong to any question, so a handler must use `Delivery.ask` instead.
        answers: The answers to the questions that have a name, or None.
        saved_generation: The claim that last saved a step or asked a question, or 0.
        ordering_gap: How many numbers just before `ordering_sequence` were skipped, because those
            events were quarantined, cancelled or expired.
        description: With `describe`, the event as text for a model. What others wrote is marked.
        steps: The results of the steps that earlier runs have saved, by name, or None.

    """

    claim_generation: int
    fence: int | None = None
    claim_expires_at: datetime | None = None
    lease_remaining_ms: int = 0
    answer: SavedAnswer | None = None
    answers: Mapping[str, SavedAnswer] | None = field(default=None, repr=False)
    saved_generation: int = 0
    ordering_gap: int = 0
    description: str | None = None
    steps: Mapping[str, Any] | None = field(default=None, repr=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class Claim(ListResult[ClaimedEvent]):
    """The response to a claim.

    Attributes:
        results: One result for each of the request's settlements.
        claimable: How many more events can be claimed. With settlements, it is a lower bound.
        next_poll_ms: The suggested wait before the next poll.
        reason: Why the server returned no events, such as ``paused`` or ``throttled``.
        throttled_until: When a throttled agent can claim again.
        spent: This `claim_id` was used before, and all its leases have ended.
        warning: With `describe`, a sentence about the untrusted text in the descriptions.
        advice: With `describe`, what a model should do with these events.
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
    warning: str | None = None
    advice: str | None = None
    sent_at: float = 0.0


@dataclass(frozen=True, slots=True, kw_only=True)
class ActiveClaims(ListResult[ClaimedEvent]):
    """A consumer's active leases. `warning` and `advice` are as in `Claim`."""

    events: tuple[ClaimedEvent, ...]
    warning: str | None = None
    advice: str | None = None
    sent_at: float = 0.0


class Step(TypedDict):
    """A finished step: a `name` of 1 to 100 characters, and any JSON value as its `result`."""

    name: str
    result: Any


@dataclass(frozen=True, slots=True)
class Renew:
    """Extend the lease, and optionally save `progress`, a `step` or `steps`, as `Client.renew` does."""

    lease_seconds: int | None = None
    progress: Mapping[str, Any] | str | None = None
    step: Step | None = field(default=None, repr=False)
    steps: Sequence[Step] | None = field(default=None, repr=False)


def wrap_progress(progress: object) -> object:
    """Return progress as the server stores it, where a text is the field ``message``."""
    return {"message": progress} if isinstance(progress, str) else progress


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


def _identify_lease(event: ClaimedEvent | str, generation: object) -> tuple[str, int]:
    """Return the ID and the generation of a claimed event, which may be given as those two."""
    if isinstance(event, str):
        if isinstance(generation, int):
            return event, generation
    elif hasattr(event, "claim_generation") and generation is None:
        return event.event_id, event.claim_generation
    raise TypeError(
        "Pass the claimed event, or else its event_id and its claim_generation. Name the other"
        " arguments, as in client.ack(event, result=42)."
    )


@dataclass(frozen=True, slots=True, init=False)
class Settlement:
    """One item of `Client.leases.settle` or `Client.leases.turn`: a claimed event and what to do with it.

    >>> Settlement(event, Ack())
    >>> Settlement(event.event_id, event.claim_generation, Ack())
    """

    event_id: str
    claim_generation: int
    action: Ending | Renew
    run: RunReport | None = None

    def __init__(
        self,
        event_id: ClaimedEvent | str,
        claim_generation: int | Ending | Renew | None = None,
        action: Ending | Renew | None = None,
        run: RunReport | None = None,
    ) -> None:
        if action is None and not isinstance(claim_generation, int):
            claim_generation, action = None, claim_generation
        event_id, claim_generation = _identify_lease(event_id, claim_generation)
        object.__setattr__(self, "event_id", event_id)
        object.__setattr__(self, "claim_generation", claim_generation)
        object.__setattr__(self, "action", action)
        object.__setattr__(self, "run", run)


@dataclass(frozen=True, slots=True, kw_only=True)
class AckResult(ApiObject):
    """The response to an ack."""

    event_id: str
    status: str = "completed"
    completed_at: datetime | None = None
    cancel_requested: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class ReleaseResult(ApiObject):
    """The response to a release. `status` is pending, quarantined or cancelled."""

    status: str
    not_before: datetime | None = None
    question_id: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class RejectResult(ApiObject):
    """The response to a reject."""

    status: str = "quarantined"


@dataclass(frozen=True, slots=True, kw_only=True)
class RenewResult(ApiObject):
    """The response to a renewal. If `cancel_requested` is true, stop; an ack is still accepted.

    After a step, `attempts` and `max_attempts` replace those of the claimed event.
    """

    lease_remaining_ms: int
    claim_expires_at: datetime | None = None
    cancel_requested: bool = False
    superseded: bool = False
    deadline_passed: bool = False
    attempts: int | None = None
    max_attempts: int | None = None
    sent_at: float = 0.0


@dataclass(frozen=True, slots=True, kw_only=True)
class ReleaseAllResult(ApiObject):
    """The response to `Client.leases.release_all`. `released` is None if the server did not count."""

    released: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class SettleResult(ApiObject):
    """The result of one settlement. It has `status` on success and `error` on failure."""

    event_id: str
    status: str | None = None
    error: ApiError | None = None
    question_id: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class TurnResult(ApiObject):
    """The response to a turn, by part. `replayed` is true if the call was a repeat."""

    ack: tuple[AckResult, ...] = ()
    release: tuple[ReleaseResult, ...] = ()
    reject: tuple[ReleaseResult, ...] = ()
    memory: tuple[MemoryEntry, ...] = ()
    publish: tuple[PublishedEvent, ...] = ()
    replayed: bool = False


class StopReason(StrEnum):
    """Why a handler should stop."""

    LEASE_LOST = "lease_lost"  # The event has ended, or another worker has claimed it.
    LEASE_EXPIRED = "lease_expired"  # The lease has run out, and the server is unreachable.
    ACCESS_DENIED = "access_denied"  # The agent was disabled, or its credentials were revoked.
    CANCEL_REQUESTED = "cancel_requested"  # The producer cancelled. An ack still succeeds.
    SHUTDOWN = "shutdown"  # The worker is stopping.
    TIMEOUT = "timeout"  # The server no longer waits for the callback's response.


@dataclass(frozen=True, slots=True)
class Summary:
    """The number of deliveries in a run, by outcome.

    Attributes:
        claimed: All deliveries.
        acked: Handled and acknowledged.
        known: Acknowledged without running the handler, because it had already succeeded.
        released: Released without an error, by the handler, in an outage or before it started.
        failed: Released as a failed attempt.
        rejected: Moved to quarantine.
        stale: The lease was lost before the event was settled.
        stopped: The handler stopped because the lease was lost.
        unsettled: No settle request succeeded, so the lease will expire.

    """

    claimed: int = 0
    acked: int = 0
    known: int = 0
    released: int = 0
    failed: int = 0
    rejected: int = 0
    stale: int = 0
    stopped: int = 0
    unsettled: int = 0
