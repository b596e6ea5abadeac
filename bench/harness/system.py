"""Read CPU and memory usage from Linux's /proc."""

from __future__ import annotations

import os
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

import psutil

IDLE_PERCENT = 15.0


class MachineLoad:
    """Measures how busy the whole machine is, starting when the object is created."""

    def __init__(self) -> None:
        self._start = _cpu_ticks()

    def to_dict(self) -> dict[str, float]:
        busy, stolen, total = (b - a for a, b in zip(self._start, _cpu_ticks(), strict=True))
        return {
            "busy_percent": round(100 * busy / max(1, total), 1),
            "stolen_percent": round(100 * stolen / max(1, total), 1),
            "load_average": round(os.getloadavg()[0], 1),
        }


def wait_for_idle_cpu(timeout_seconds: float) -> None:
    """Wait until the machine is nearly idle for 100 ms, or until the timeout."""
    deadline = time.monotonic() + timeout_seconds
    while time.monotonic() < deadline:
        load = MachineLoad()
        time.sleep(0.1)
        if load.to_dict()["busy_percent"] <= IDLE_PERCENT:
            return


def cpu_seconds(*pids: int) -> float:
    """Return the CPU time of processes and their children. A process that has exited counts 0."""
    total = 0.0
    for pid in pids:
        with suppress(OSError):
            # This is the clock of clock_getcpuclockid(3). It includes threads that have ended.
            total += time.clock_gettime(~pid << 3 | 2)
            for task in Path(f"/proc/{pid}/task").iterdir():
                with suppress(FileNotFoundError, ProcessLookupError):
                    total += cpu_seconds(*map(int, (task / "children").read_text().split()))
    return total


class CPUMeter:
    """Measures the CPU time of named groups of processes, starting when the object is created."""

    def __init__(self, groups: Mapping[str, Sequence[int]]) -> None:
        self._groups = groups
        self._start = {name: cpu_seconds(*pids) for name, pids in groups.items()}

    def read(self) -> dict[str, float]:
        """Return the seconds that each group has used."""
        return {name: cpu_seconds(*pids) - self._start[name] for name, pids in self._groups.items()}


def memory_mib(*pids: int) -> float:
    """Return the memory of processes and their children. Shared pages count once (PSS)."""
    parents = [psutil.Process(pid) for pid in pids]
    children = [child for parent in parents for child in parent.children(recursive=True)]
    return sum(process.memory_full_info().pss for process in parents + children) / 2**20


def peak_rss_kib(pid: int) -> int:
    """Return the most resident memory that a process has had."""
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("VmHWM:"))


def _cpu_ticks() -> tuple[int, int, int]:
    """Return the busy, stolen and total ticks of all CPUs since boot."""
    user, nice, system, idle, wait, irq, soft, stolen = map(
        int, Path("/proc/stat").read_text().split()[1:9]
    )
    busy = user + nice + system + irq + soft
    return busy, stolen, busy + stolen + idle + wait
