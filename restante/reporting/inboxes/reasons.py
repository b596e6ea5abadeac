"""Every reason why work waits or needs attention, with its words and its remedy.

The overview, the list of agents, the agent's page and notifications all read this table. Its texts
leave the server in notifications, so they are fixed. The console adds the details.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum, auto
from typing import NamedTuple


class Reason(StrEnum):
    """Why work waits, or why an inbox needs attention."""

    # These can be findings. If an inbox has several, the first one chooses its row.
    REFUSED = auto()
    ACCESS = auto()
    UNANSWERABLE = auto()
    FULL = auto()
    CALLBACK = auto()
    PAUSED = auto()
    OUTAGE = auto()
    OFFLINE = auto()
    FAILING = auto()
    STUCK = auto()
    OVERDUE = auto()
    DROPPED = auto()
    # These only say what events wait for.
    SCHEDULE = auto()
    ANSWER = auto()
    PERSON = auto()
    RETRY = auto()
    POSTPONED = auto()
    ORDERING_KEY = auto()
    THROTTLED = auto()
    IN_FLIGHT = auto()
    DISABLED = auto()
    NO_SCOPE = auto()
    NO_CREDENTIAL = auto()
    AGENT = auto()
    HANDLER = auto()
    BEHIND = auto()
    BUSY = auto()
    # This only says why events were dropped.
    UNANSWERED = auto()


class ReasonText(NamedTuple):
    """The words for a reason.

    Attributes:
        label: The words that follow "waiting for".
        sentence: What is happening.
        remedy: What a person can do, or an empty string if nothing is wrong.
    """

    label: str
    sentence: str
    remedy: str = ""


_FAILED = ReasonText(
    "a retry", "The last attempt failed.", "Fix the error, and then retry the events."
)
_ADD_WORKERS = "Add workers, or raise their concurrency."
_SEE_AGENT = "The agent's page has the remedy."

REASON_TEXTS: Mapping[Reason, ReasonText] = {
    Reason.REFUSED: ReasonText("access", "The server refuses the agent's requests.", _SEE_AGENT),
    Reason.ACCESS: ReasonText(
        "access", "The agent may not claim its events.", "A tenant admin must give it access."
    ),
    Reason.UNANSWERABLE: ReasonText(
        "access", "No enabled member answers the inbox.", "A tenant admin must add or enable one."
    ),
    Reason.FULL: ReasonText(
        "the agent",
        "A project that reaches its limit rejects new events.",
        "Let the agent catch up, cancel events, or raise the limit.",
    ),
    Reason.CALLBACK: ReasonText("its callback", "The callback is not delivering.", _SEE_AGENT),
    Reason.PAUSED: ReasonText(
        "the end of a pause", "The inbox is paused.", "Resume it when the agent may work again."
    ),
    Reason.OUTAGE: ReasonText(
        "the end of an outage",
        "The handler reports an outage.",
        "Restore the service that it needs.",
    ),
    Reason.OFFLINE: ReasonText(
        "a worker", "No worker is connected.", "Start a worker, or wake its machine."
    ),
    Reason.FAILING: _FAILED,
    Reason.STUCK: ReasonText(
        "the end of an outage",
        "One event keeps reporting an outage, while others succeed.",
        "Fix the cause, or cancel that event.",
    ),
    Reason.OVERDUE: ReasonText("the agent", "Work has waited for too long.", _SEE_AGENT),
    Reason.DROPPED: ReasonText(
        "the agent",
        "The work was still pending at its deadline.",
        "If it is still needed, ask its sender to publish it again.",
    ),
    Reason.UNANSWERED: ReasonText(
        "an answer",
        "A job's question got no answer in time.",
        "Check what the job did without it, and redrive the job or send it again if necessary.",
    ),
    Reason.SCHEDULE: ReasonText("the scheduled time", "The events are scheduled for later."),
    Reason.ANSWER: ReasonText("an answer", "The agent is waiting for an answer to its question."),
    Reason.PERSON: ReasonText(
        "a person", "No member has answered yet.", "Ask a member who answers this inbox."
    ),
    Reason.RETRY: _FAILED,
    Reason.POSTPONED: ReasonText(
        "the handler's chosen time", "The handler has postponed the work."
    ),
    Reason.ORDERING_KEY: ReasonText(
        "an earlier event",
        "An earlier event with the same ordering key has not ended.",
        "Resolve that event first.",
    ),
    Reason.THROTTLED: ReasonText(
        "the hourly limit",
        "The agent has reached its limit of claims per hour.",
        "Wait, or raise the limit.",
    ),
    Reason.IN_FLIGHT: ReasonText(
        "events in progress",
        "The agent has reached its limit of events in progress.",
        "Wait, or raise the limit.",
    ),
    Reason.DISABLED: ReasonText(
        "access", "The agent is disabled.", "A tenant admin must enable it."
    ),
    Reason.NO_SCOPE: ReasonText(
        "access",
        "The agent lacks the claim scope in the project of its events.",
        "A tenant admin must grant it.",
    ),
    Reason.NO_CREDENTIAL: ReasonText(
        "access",
        "The agent has no valid credential for claiming.",
        "Connect the agent on its page.",
    ),
    Reason.AGENT: ReasonText(
        "the agent",
        "The agent is online, but has not claimed the work.",
        "Check its log, and which projects it listens to.",
    ),
    Reason.HANDLER: ReasonText(
        "a long run",
        "The handler may be hung.",
        "Restart the worker, or let the handler report its progress.",
    ),
    Reason.BEHIND: ReasonText(
        "the agent", "Events arrive faster than the agent completes them.", _ADD_WORKERS
    ),
    Reason.BUSY: ReasonText("the agent", "The agent is busy.", _ADD_WORKERS),
}
