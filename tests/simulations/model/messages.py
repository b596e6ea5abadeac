"""The requests and responses that the model and the driver share.

Both sides identify an event by a name such as `e1@ann`: the label in its payload, and its recipient.
"""

from __future__ import annotations

from collections.abc import Container
from dataclasses import dataclass, fields
from typing import NamedTuple

AGENTS = ("ann", "bob", "cy")
PROJECTS = ("p", "q")
MAX_ATTEMPTS = 2
MAX_RELEASES = 2
MAX_ASKS = 2
FAILURE_RECORD = "restante:caught-errors-"
MAX_RETURNED_ATTEMPTS = 2
MAX_FAILED_ATTEMPTS = 100
DAY = 86_400
TICK = 1000
"""Time passes in multiples of this many seconds. Timers fall halfway, so real time has no effect."""


class Refused(Exception):
    """The request failed and changed nothing. The argument is the name of the server's error."""


@dataclass(frozen=True)
class Argument:
    """An argument that is printed without its default values."""

    def __repr__(self) -> str:
        names = [field.name for field in fields(self) if getattr(self, field.name) != field.default]
        values = ", ".join(f"{name}={getattr(self, name)!r}" for name in names)
        return f"{type(self).__name__}({values})"


@dataclass(frozen=True, repr=False)
class Message(Argument):
    """A publication. `delay` and `expires_in` are in seconds."""

    label: str
    to: tuple[str, ...] = ("ann",)
    project: str = "p"
    priority: int = 0
    key: str | None = None
    supersedes: str | None = None
    delay: int | None = None
    expires_in: int | None = None
    max_attempts: int = MAX_ATTEMPTS
    report: tuple[str, ...] = ()


@dataclass(frozen=True, repr=False)
class Settle(Argument):
    """A settlement.

    Attributes:
        action: `ack`, `ask` (an ack that asks an A2A caller for input), `release`, `fail` (a release
            with an error), `reject` or `renew`.
        seconds: The delay of a release, or the lease of a renewal.
        step: The name of the step or the failure record that a renewal saves. Its `seconds` can then
            be 0.
    """

    action: str
    event: str
    generation: int = 1
    seconds: int = 0
    step: str | None = None

    @property
    def step_result(self) -> str:
        """A result that tells most saves of the same name apart."""
        return f"{self.generation}/{self.seconds}"

    @property
    def is_ack(self) -> bool:
        return self.action in ("ack", "ask")


@dataclass(frozen=True, repr=False)
class Claim(Argument):
    """A claim request. Without an `id`, it can be neither repeated nor resumed."""

    limit: int = 1
    prefetch: int = 0
    lease: int = 500
    projects: tuple[str, ...] = PROJECTS
    id: str | None = None
    resumable: bool = False


@dataclass(frozen=True, repr=False)
class Resume(Argument):
    """A request to resume a claim. `held` has the generation of each event that the worker lists."""

    id: str
    held: dict[str, int]
    lease: int = 500
    projects: tuple[str, ...] = PROJECTS
    running: tuple[str, ...] = ()
    failed: tuple[str, ...] = ()


@dataclass(frozen=True, repr=False)
class Work(Argument):
    """A request to create an assignment in the project `p`."""

    label: str
    candidates: tuple[str, ...] | None = None
    policy: str = "in_order"
    sticky_key: str | None = None
    deadline: int | None = None
    unread_timeout: int | None = None
    max_candidates: int = 2
    report: tuple[str, ...] = ()


class Claimed(NamedTuple):
    """An event in the response to a claim."""

    event: str
    generation: int
    attempts: int
    ordering_sequence: int | None
    ordering_gap: int
    answer: (
        tuple[str, str, bool] | None
    )  # The question, its status, and whether a redrive followed.
    steps: tuple[tuple[str, str], ...]
    answers: dict[str, tuple[str, str, bool]]  # The same for each question with a name.
    max_attempts: int


def name_event(label: str, agent: str, taken: Container[str]) -> str:
    """Return the name of a new event. Repeated labels get a suffix."""
    name = f"{label}@{agent}"
    while name in taken:
        name += "+"
    return name


def label_report(event: str, status: str, reason: str | None) -> str:
    """Return the label of a delivery report. It has only those reasons that clients can rely on."""
    is_defined = reason in ("superseded", "recipient_removed") and status == "cancelled"
    return f"{reason if is_defined or status == 'quarantined' else status}({event})"
