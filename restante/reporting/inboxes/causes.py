"""The causes that a diagnosis can name, and their remedies.

These texts also go into notifications, so they are fixed. The agent's page adds the details.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum, auto
from typing import NamedTuple


class Cause(StrEnum):
    """Why an inbox needs attention."""

    REFUSED = auto()
    ACCESS = auto()
    NO_ANSWERER = auto()
    FULL = auto()
    CALLBACK = auto()
    PAUSED = auto()
    OUTAGE = auto()
    STUCK = auto()
    ERROR = auto()
    HANDLER = auto()
    ORDERING_KEY = auto()
    THROTTLED = auto()
    IN_FLIGHT = auto()
    OFFLINE = auto()
    BUSY = auto()
    IDLE = auto()
    DEADLINE = auto()


class CauseText(NamedTuple):
    """A cause and its remedy, each as a sentence."""

    cause: str
    remedy: str


CAUSE_TEXTS: Mapping[Cause, CauseText] = {
    Cause.REFUSED: CauseText(
        "The server refuses the agent's requests.", "The agent's page has the remedy."
    ),
    Cause.ACCESS: CauseText(
        "The agent is disabled, or lacks a credential or the claim scope.",
        "A tenant admin must give it access.",
    ),
    Cause.NO_ANSWERER: CauseText(
        "No enabled member answers the inbox.", "A tenant admin must add or enable one."
    ),
    Cause.FULL: CauseText(
        "A project that reaches its limit rejects new events.",
        "Let the agent catch up, cancel events, or raise the limit.",
    ),
    Cause.CALLBACK: CauseText(
        "The callback is not delivering.", "The agent's page has the remedy."
    ),
    Cause.PAUSED: CauseText("The inbox is paused.", "Resume it when the agent may work again."),
    Cause.OUTAGE: CauseText("The handler reports an outage.", "Restore the service that it needs."),
    Cause.STUCK: CauseText(
        "One event keeps reporting an outage, while others succeed.",
        "Fix the cause, or cancel that event.",
    ),
    Cause.ERROR: CauseText("The last attempt failed.", "Fix the error, and then retry the events."),
    Cause.HANDLER: CauseText(
        "The handler may be hung.", "Restart the worker, or let the handler report its progress."
    ),
    Cause.ORDERING_KEY: CauseText(
        "An earlier event with the same ordering key has not ended.", "Resolve that event first."
    ),
    Cause.THROTTLED: CauseText(
        "The agent has reached its limit of claims per hour.", "Wait, or raise the limit."
    ),
    Cause.IN_FLIGHT: CauseText(
        "The agent has reached its limit of events in progress.", "Wait, or raise the limit."
    ),
    Cause.OFFLINE: CauseText("No worker is connected.", "Start a worker, or wake its machine."),
    Cause.BUSY: CauseText(
        "The agent is busy with earlier events, or with those of a higher priority.",
        "Add workers, or raise their concurrency.",
    ),
    Cause.IDLE: CauseText(
        "The agent is online, but has not claimed the event.",
        "Check its log, and which projects it listens to.",
    ),
    Cause.DEADLINE: CauseText(
        "The work was still pending at its deadline.",
        "If it is still needed, ask its sender to publish it again.",
    ),
}
