"""Run interleaved trials on several queue systems, and summarize them."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from statistics import median
from typing import Any, Protocol

from bench.harness.scenario import Result, Target
from bench.peers.base import Peer


class Sample(Protocol):
    """One measurement of events per second, and of CPU microseconds per event by process."""

    @property
    def rate(self) -> float: ...

    @property
    def cpu_us(self) -> Mapping[str, float]: ...


class Comparison:
    """Runs trials, and records those that fail so that one peer cannot end the run.

    Args:
        peers: The systems that started.
        skipped: The reason for each system that did not start.

    """

    def __init__(self, peers: Sequence[Peer], skipped: Mapping[str, str]) -> None:
        self.peers = peers
        self.failures = [f"{name} did not start: {reason}" for name, reason in skipped.items()]

    def run_round(self, number: int, trial: Callable[[Peer], Any]) -> Iterator[tuple[Peer, Any]]:
        """Run a trial on each peer. Odd rounds run in reverse order."""
        for peer in reversed(self.peers) if number % 2 else self.peers:
            try:
                result = trial(peer)
            except Exception as error:  # noqa: BLE001 - reported as a missed target
                message = str(error).strip() or type(error).__name__
                print(f"\n{peer.title}: {message}")
                self.failures.append(f"{peer.title} failed a trial: {message.splitlines()[-1]}")
            else:
                print(".", end="", flush=True)
                yield peer, result

    def check(self, scenario: str) -> Target:
        return Target(f"{scenario}: failed trials and missing peers", len(self.failures), 0)

    def describe(self) -> Result:
        """Return the settings of all systems, and notes on them and on any failures."""
        notes = [f"{peer.title} is not durable" for peer in self.peers if not peer.durable]
        notes += [peer.note for peer in self.peers if peer.note]
        settings = {peer.title: peer.settings for peer in self.peers}
        return {"settings": settings, "notes": notes + self.failures}


def summarize(samples: Sequence[Sample]) -> Result:
    """Return the medians of all rounds."""
    rate = median(sample.rate for sample in samples)
    cpu_us = defaultdict(list)
    for sample in samples:
        for name, value in sample.cpu_us.items():
            cpu_us[name].append(value)
    return {
        "rate": round(rate),
        "rates": [round(sample.rate) for sample in samples],
        "cpu_us": {name: round(median(values), 1) for name, values in cpu_us.items()},
    }
