"""The progress scenarios that every transport must pass.

A scenario has a list of events and a service that their handler calls. Faults are counted in calls
and not in seconds, so a scenario works on a real clock and on a simulated one.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import StrEnum
from random import Random
from threading import Event, Lock
from typing import NamedTuple


class ServiceResponse(StrEnum):
    """What the service does with one call."""

    OK = "ok"
    ERROR = "error"
    SLOW = "slow"  # The call takes until its caller times out or the healthy events are done.
    LIMITED = "limited"
    DOWN = "down"


@dataclass(frozen=True)
class Scenario:
    """Events, and the faults of the service.

    Attributes:
        events: The response that each event gets while the service is healthy.
        faults: The responses that replace these, by the number of the call, from 0.
        ordered: The numbers of the events that share an ordering key.
    """

    events: list[ServiceResponse]
    faults: dict[int, ServiceResponse] = field(default_factory=dict)
    max_attempts: int = 5
    ordered: tuple[int, ...] = ()

    def list_numbers(self, response: ServiceResponse) -> list[int]:
        """Return the numbers of the events that get this response."""
        return [number for number, own in enumerate(self.events) if own is response]

    def get_ordering_key(self, number: int) -> str | None:
        """Return an event's ordering key, if it has one."""
        return "order-7" if number in self.ordered else None


GOOD, BAD, SLOW = [ServiceResponse.OK], [ServiceResponse.ERROR], [ServiceResponse.SLOW]
SCENARIOS = {
    "one bad event": Scenario(BAD + GOOD * 5, ordered=(0, 1, 2)),
    "a run of 20 bad events": Scenario(BAD * 20 + GOOD * 3, max_attempts=2),
    "one slow event": Scenario(SLOW + GOOD * 5, max_attempts=2),
    "a rate limit": Scenario(
        GOOD * 12,
        dict.fromkeys((0, 5, 10), ServiceResponse.LIMITED),
        max_attempts=1,
        ordered=(0, 4, 8),
    ),
    "random failures": Scenario(
        GOOD * 40,
        dict.fromkeys(Random(1).sample(range(40), 4), ServiceResponse.ERROR),
        ordered=(7, 8, 9),
    ),
    "an outage": Scenario(
        GOOD * 8, dict.fromkeys(range(4), ServiceResponse.DOWN), max_attempts=1, ordered=(0, 1, 2)
    ),
    "a bad event during an outage": Scenario(
        BAD + GOOD * 5, dict.fromkeys(range(4), ServiceResponse.DOWN), max_attempts=1
    ),
}


class Service:
    """The service of one run of a scenario. It is thread-safe.

    Attributes:
        calls: The event's number and the response of each call.
        has_finished: Set when every healthy event has been handled.
    """

    def __init__(self, scenario: Scenario) -> None:
        self.scenario = scenario
        self.calls: list[tuple[int, ServiceResponse]] = []
        self.has_finished = Event()
        self._lock = Lock()

    @property
    def is_down(self) -> bool:
        """Whether the last call found an outage. A request without an event then fails too."""
        return bool(self.calls) and self.calls[-1][1] is ServiceResponse.DOWN

    def call(self, number: int) -> ServiceResponse:
        """Record a call for an event, and return the response."""
        with self._lock:
            response = self.scenario.faults.get(len(self.calls), self.scenario.events[number])
            self.calls.append((number, response))
            if set(self.list_handled()) == set(self.scenario.list_numbers(ServiceResponse.OK)):
                self.has_finished.set()
            return response

    def list_handled(self) -> list[int]:
        """Return the numbers of the events that succeeded, in that order."""
        return [number for number, response in self.calls if response is ServiceResponse.OK]


class Ending(NamedTuple):
    """An event's status after a run, its attempts and its last error."""

    status: str
    attempts: int
    error: object
