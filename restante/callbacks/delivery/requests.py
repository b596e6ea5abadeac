"""The requests of a delivery loop, from the claim to the decision."""

from __future__ import annotations

from dataclasses import dataclass

from restante.callbacks.challenge import ChallengeResult
from restante.callbacks.delivery.reply import Reply
from restante.callbacks.delivery.rules import Decision
from restante.callbacks.delivery.signing import Message
from restante.permissions.principal import Principal

TRANSIT_SECONDS = 1.0
"""How much later than the server a receiver may start to count the timeout."""


@dataclass(frozen=True, slots=True)
class HeldEvent:
    """An event that a callback has claimed.

    Attributes:
        generation: The claim's fencing number.
        has_free_failure: See `rules.decide`.
    """

    event_id: bytes
    project_id: bytes
    generation: int
    attempt: int
    has_ordering_key: bool
    traceparent: str | None
    has_free_failure: bool


@dataclass(frozen=True, slots=True)
class Ending:
    """A delivery's reply and its consequences.

    Attributes:
        busy_seconds: How much longer the handler may work, if it has not answered.
    """

    reply: Reply
    decision: Decision
    busy_seconds: float = 0


@dataclass(slots=True, eq=False)
class Request:
    """An event, a notification of the events up to `cursor`, or else a paused callback's challenge.

    The loop and the request's own thread fill in the last four fields.

    Attributes:
        agent: The agent with the scopes that it had at the claim, so that it can always settle.
        sent_at: The monotonic time from which the handler's timeout counts.
        ending: None for a challenge, and for a delivery that was withdrawn before it was sent.
        challenge: The result of the challenge, if one was sent.
    """

    message: Message
    agent: Principal
    event: HeldEvent | None = None
    cursor: int | None = None
    sent_at: float = 0
    ending: Ending | None = None
    challenge: ChallengeResult | None = None
    is_finished: bool = False

    @property
    def is_challenge(self) -> bool:
        """Whether the request is only a challenge."""
        return self.event is None and self.cursor is None
