"""The interface between the command line and a scenario."""

from __future__ import annotations

import argparse
from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any, NamedTuple

from bench.harness.databases import Backend
from bench.harness.system import wait_for_idle_cpu

Result = dict[str, Any]
"""One set of measurements, as it appears in the JSON result file."""
MIN_TAIL_SAMPLES = 10
"""A percentile needs this many samples at or above it: 200 in all for p95, and 1,000 for p99."""


@dataclass(frozen=True)
class Target:
    """A measured value and the bound that it must meet.

    Attributes:
        at_least: Whether `bound` is a minimum. By default it is a maximum.
        detail: Extra information about this run.

    """

    name: str
    value: float
    bound: float
    at_least: bool = False
    detail: str = ""

    @property
    def met(self) -> bool:
        return self.value >= self.bound if self.at_least else self.value <= self.bound

    def to_dict(self) -> Result:
        return {**asdict(self), "value": round(self.value, 4), "met": self.met}

    def __str__(self) -> str:
        status = "met" if self.met else "MISSED"
        sign = ">=" if self.at_least else "<="
        detail = f"  ({self.detail})" if self.detail else ""
        return f"  {status:<6}  {self.name:<72} {self.value:8.2f}  {sign} {self.bound:g}{detail}"


class Outcome(NamedTuple):
    """A scenario's return value: its part of the result file, and the targets it checked."""

    results: Any
    targets: list[Target]


@dataclass(frozen=True)
class Context:
    """A scenario's input: running databases, a temporary folder, the CLI options and peer names."""

    backends: list[Backend]
    folder: Path
    args: argparse.Namespace
    peers: Sequence[str] = ()

    def size(self, full: Any, *, short: Any) -> Any:
        """Return `short` if the run has the --short option, and `full` otherwise."""
        return short if self.args.short else full

    def wait_for_idle_cpu(self) -> None:
        wait_for_idle_cpu(self.args.quiet_seconds)


def percentile(values: Iterable[float], percent: int) -> float | None:
    """Return a percentile without interpolation, or None if there are too few samples for it."""
    ordered = sorted(values)
    tail = len(ordered) * (100 - percent) // 100
    return ordered[-tail] if tail >= MIN_TAIL_SAMPLES else None
