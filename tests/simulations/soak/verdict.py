"""Decide from the samples of a soak test whether everything has leveled off.

The first third of a run is left out, because tables and caches are still filling. The rest is split
into three periods. Each measure gets one level for each period. That is a low percentile, because
a leak raises the lowest values too, and bursts or other programs on the machine do not.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from math import nan
from statistics import fmean

from tests.simulations.soak.tables import MAY_GROW, MAY_STAY_EMPTY

MIN_SECONDS = 2_700
"""In a shorter run, the workers' journals of 10,000 events are not full after the first third."""

TRAFFIC = "traffic"
"""The test's own process. It is the reference for CPU time, which also rises on a busy machine."""

REFERENCE = "do_reference_work"
TIMED = (
    "publish_one",
    "publish_batch",
    "read_inbox",
    "ask_python",
    "ask_javascript",
    "search_console",
)
"""The features whose latency is judged. The others are rare, or wait for timers."""

MAX_FAILED_SHARE = 0.05
TOLERANCES = {
    "memory_mib": (0.02, 1.0),
    "descriptors": (0.0, 6.0),
    "threads": (0.0, 2.0),
    "state_kib": (0.5, 64.0),
    "series": (0.05, 5.0),
    "rows": (0.2, 5.0),
    "latency_ms": (0.5, 2.0),
    "cpu_ms_per_operation": (0.3, 0.5),
}
"""The rise that counts as noise: a share of the first level, plus an amount."""


@dataclass
class Sample:
    """The state at one time, and what has happened since the previous sample.

    Attributes:
        seconds: The time since the traffic started.
        gauges: Current values. A name is a key of `TOLERANCES`, a space and a subject.
        pids: The ID of each running process.
        cpu_ms: The CPU time of each process.
        durations_ms: The durations of each feature's successful operations.
        failures: The errors of each feature's failed operations.
        logged_errors: The errors in the logs of all processes.
    """

    seconds: float
    gauges: dict[str, float] = field(default_factory=dict)
    pids: dict[str, int] = field(default_factory=dict)
    cpu_ms: dict[str, float] = field(default_factory=dict)
    durations_ms: dict[str, list[float]] = field(default_factory=dict)
    failures: dict[str, list[str]] = field(default_factory=dict)
    logged_errors: list[str] = field(default_factory=list)


@dataclass(frozen=True)
class Trend:
    """The three levels of a measure. A time also has its ratios to a reference."""

    name: str
    levels: Sequence[float]
    ratios: Sequence[float] = ()

    @property
    def is_growing(self) -> bool:
        """Whether the measure rises, also after allowing for a machine that has become slower."""
        if not (self.ratios and self.ratios[0]):
            return self._rises(self.levels)
        adjusted = [self.levels[0] * ratio / self.ratios[0] for ratio in self.ratios]
        return self._rises(self.levels) and self._rises(adjusted)

    def _rises(self, levels: Sequence[float]) -> bool:
        first, middle, last = levels
        share, amount = TOLERANCES[self.name.split()[0]]
        noise = share * first + amount
        # A single step gets more room, because pools and heaps keep their size after a burst.
        is_steady = min(middle - first, last - middle) > (last - first) / 5
        return last - first > (noise if is_steady else 3 * noise)

    def __str__(self) -> str:
        levels = "".join(f"{level:>11.1f}" for level in self.levels)
        return f"{self.name:<40}{levels}" + "".join(f"{ratio:>8.2f}x" for ratio in self.ratios)


def find_faults(samples: Sequence[Sample]) -> Iterator[str]:
    """Describe the restarts, logged errors and failing features of a run of any length."""
    for before, sample in pairwise(samples):
        for name, pid in before.pids.items():
            if sample.pids.get(name) != pid:
                yield f"The process {name} exited before second {sample.seconds:.0f}."
    if errors := [line for sample in samples for line in sample.logged_errors]:
        yield f"Errors in the logs: {len(errors)}. The first is: {errors[0]}"
    periods = _split(samples) if samples[-1].seconds >= MIN_SECONDS else []
    for name in samples[0].durations_ms:
        for period in (samples, *periods):
            succeeded = len(_list_durations(period, name))
            failed = sum(len(sample.failures.get(name, ())) for sample in period)
            if not succeeded or failed > max(2, MAX_FAILED_SHARE * succeeded):
                yield (
                    f"{name} succeeded {succeeded} times and failed {failed} times "
                    f"from second {period[0].seconds:.0f} to {period[-1].seconds:.0f}."
                )
                break


def find_growth(samples: Sequence[Sample]) -> Iterator[str]:
    """Describe the measures that do not level off, and the tables that the run says nothing about."""
    for trend in compute_trends(samples):
        kind, subject = trend.name.split()
        if trend.is_growing and subject not in MAY_GROW:
            yield f"{trend.name} grows: {', '.join(f'{level:.1f}' for level in trend.levels)}."
        is_unused = kind == "rows" and not any(s.gauges.get(trend.name) for s in samples)
        if is_unused and subject not in MAY_STAY_EMPTY:
            yield f"The table {subject} was always empty. Add traffic that uses it."


def compute_trends(samples: Sequence[Sample]) -> Iterator[Trend]:
    periods = _split(samples)
    for name in sorted({name for sample in samples for name in sample.gauges}):
        values = [[s.gauges[name] for s in period if name in s.gauges] for period in periods]
        yield Trend(name, [_find_percentile(part, 25) for part in values])
    for name in TIMED:
        levels = [_find_percentile(_list_durations(period, name), 5) for period in periods]
        yield Trend(f"latency_ms {name}", levels, [_compare_latency(p, name) for p in periods])
    for name in sorted(samples[0].cpu_ms.keys() - {TRAFFIC}):
        levels = [_measure_cpu(period, name) for period in periods]
        ratios = [_measure_cpu(p, name) / (_measure_cpu(p, TRAFFIC) or nan) for p in periods]
        yield Trend(f"cpu_ms_per_operation {name}", levels, ratios)


def _compare_latency(samples: Sequence[Sample], feature: str) -> float:
    """Return the median ratio of a feature's duration to that of the reference work at the time."""
    ratios = [
        duration / fmean(reference)
        for sample in samples
        if (reference := sample.durations_ms[REFERENCE])
        for duration in sample.durations_ms[feature]
    ]
    return _find_percentile(ratios, 50)


def _measure_cpu(samples: Sequence[Sample], process: str) -> float:
    operations = sum(len(times) for sample in samples for times in sample.durations_ms.values())
    return sum(sample.cpu_ms.get(process, 0) for sample in samples) / (operations or nan)


def _split(samples: Sequence[Sample]) -> list[Sequence[Sample]]:
    bounds = [len(samples) * ninths // 9 for ninths in (3, 5, 7, 9)]
    return [samples[start:end] for start, end in pairwise(bounds)]


def _list_durations(samples: Sequence[Sample], feature: str) -> list[float]:
    return [ms for sample in samples for ms in sample.durations_ms[feature]]


def _find_percentile(values: Sequence[float], percent: int) -> float:
    return sorted(values)[len(values) * percent // 100] if values else nan
