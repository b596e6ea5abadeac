"""A fake clock for code that takes its time source as an argument."""

from __future__ import annotations

from dataclasses import dataclass, field
from threading import Condition


@dataclass
class FakeClock:
    """A clock that moves only when the test changes `now`, or when the code under test sleeps.

    Pass it in place of a function such as `time.monotonic`, or in place of the `time` module.

    Attributes:
        slept: The length of each sleep, in seconds.
    """

    now: float = 1000.0
    slept: list[float] = field(default_factory=list)

    def __call__(self) -> float:
        return self.now

    def monotonic(self) -> float:
        return self.now

    def sleep(self, seconds: float) -> None:
        self.slept.append(seconds)
        self.now += seconds

    async def asleep(self, seconds: float) -> None:
        self.sleep(seconds)

    def wait(self, condition: Condition, seconds: float | None) -> None:
        """Wait in real time, but end a timed wait early, so that the thread sees `now` change."""
        condition.wait(None if seconds is None else min(seconds, 0.01))
