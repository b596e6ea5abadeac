"""The interface between the command line and a scenario."""

from __future__ import annotations

import argparse
from collections.abc import Callable, Iterable
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any, NamedTuple

from bench.harness.system import wait_for_idle_cpu
from testkit.servers import Server

Result = dict[str, Any]
"""One set of measurements, as it appears in the JSON result file."""


@dataclass(frozen=True)
class Target:
    """A measured value and the bound that it must meet.

    Attributes:
        name: Identifies the target in result files, so it must be the same in every run.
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
    """A scenario's input: running database servers, a temporary folder and the CLI options."""

    servers: list[Server]
    folder: Path
    args: argparse.Namespace

    @property
    def batches(self) -> list[int]:
        return [int(batch) for batch in self.args.batches.split(",")]

    def peer_names(self, default: str) -> list[str]:
        """Return the peers of the --peers option, or else the scenario's default peers."""
        names = default if self.args.peers is None else self.args.peers
        return [name for name in names.split(",") if name]

    def size(self, full: Any, *, short: Any) -> Any:
        """Return `short` if the run has the --short option, and `full` otherwise."""
        return short if self.args.short else full

    def subfolder(self, server: Server, name: str) -> Path:
        """Create a folder for a scenario's logs and other files."""
        folder = self.folder / f"{server.kind}-{name}"
        folder.mkdir(exist_ok=True)
        return folder

    def wait_for_idle_cpu(self) -> None:
        wait_for_idle_cpu(self.args.quiet_seconds)

    def run_on_each_server(
        self, measure: Callable[[Server], Result], check: Callable[[Result], Iterable[Target]]
    ) -> Outcome:
        """Run a scenario that produces one result per database server, and print the results."""
        results = []
        for server in self.servers:
            self.wait_for_idle_cpu()
            result = measure(server)
            for name, value in result.items():
                print(f"  {server.kind} {name}: {value}")
            results.append({"kind": server.kind, **result})
        return Outcome(results, [target for result in results for target in check(result)])


def percentile(values: Iterable[float], fraction: float) -> float:
    """Return a percentile without interpolation. Pass 0.99 for p99."""
    ordered = sorted(values)
    return ordered[min(len(ordered) - 1, int(fraction * len(ordered)))]
