"""Time the operations of a soak test, and sample its processes, tables and logs."""

from __future__ import annotations

import hashlib
import os
import re
import sqlite3
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import closing, suppress
from pathlib import Path

import psutil

from tests.simulations.soak.installation import WORKERS, Installation
from tests.simulations.soak.tables import UNUSED_ON_SQLITE, count_rows
from tests.simulations.soak.verdict import TRAFFIC, Sample

_ERROR = re.compile(r"\b(ERROR|CRITICAL)\b|^Exception (in|ignored)|Greenlet.* failed with")


class Recorder:
    """Collects what happens in all threads, until `take_sample` returns it."""

    def __init__(self, site: Installation, features: Iterable[str]) -> None:
        self._site, self._features = site, (*features, "measure")
        self._started_at = time.monotonic()
        self._lock = threading.Lock()
        self._sample = self._start_sample()
        self._cpu_seconds: dict[str, float] = {}
        self._log_offsets: Counter[Path] = Counter()
        served, database = site.servers.served, site.servers.server
        pids = {TRAFFIC: os.getpid()} | {
            name: program.pid for name, program in site.programs.items()
        }
        pids |= {f"web-{n}": pid for n, pid in enumerate(served.worker_pids(), 1)}
        pids |= {"master": served.process.pid} | ({"database": database.pid} if database else {})
        self._processes = {name: psutil.Process(pid) for name, pid in pids.items()}

    def record(self, feature: str, operation: Callable[[], object]) -> None:
        """Run an operation, and record its duration or its error."""
        started_at = time.monotonic()
        try:
            operation()
        except Exception as error:  # noqa: BLE001 - one failure must not end the run
            with self._lock:
                self._sample.failures.setdefault(feature, []).append(repr(error)[:600])
            return
        with self._lock:
            self._sample.durations_ms[feature].append(
                round(1e3 * (time.monotonic() - started_at), 2)
            )

    def take_sample(self) -> Sample:
        sample = self._sample
        sample.seconds = round(time.monotonic() - self._started_at, 1)
        for name, process in self._processes.items():
            with suppress(psutil.Error):  # The verdict reports a process that has no ID.
                self._measure_process(sample, name, process)
        self.record("measure", lambda: self._measure_data(sample.gauges))
        for log in self._site.folder.glob("*.log"):
            lines = self._read_new_lines(log)
            sample.logged_errors += [f"{log.name}: {line}" for line in lines if _ERROR.search(line)]
        with self._lock:
            self._sample = self._start_sample()
        return sample

    def _start_sample(self) -> Sample:
        return Sample(0, durations_ms={name: [] for name in self._features})

    def _measure_process(self, sample: Sample, name: str, process: psutil.Process) -> None:
        if process.status() == psutil.STATUS_ZOMBIE:
            return
        sample.pids[name] = process.pid
        # Connections move between the web workers, so only the sum of their CPU times is steady.
        group, times = name.partition("-")[0], process.cpu_times()
        total = times.user + times.system
        used_ms = round(1e3 * (total - self._cpu_seconds.get(name, total)))
        sample.cpu_ms[group] = sample.cpu_ms.get(group, 0) + used_ms
        self._cpu_seconds[name] = total
        if name not in (TRAFFIC, "database"):  # The database fills its caches by design.
            sample.gauges[f"memory_mib {name}"] = round(process.memory_info().rss / 2**20, 2)
            sample.gauges[f"descriptors {name}"] = process.num_fds()
            sample.gauges[f"threads {name}"] = process.num_threads()

    def _measure_data(self, gauges: dict[str, float]) -> None:
        site = self._site
        for table, rows in count_rows(site.database).items():
            if rows or site.servers.backend != "sqlite" or table not in UNUSED_ON_SQLITE:
                gauges[f"rows {table}"] = rows
        with closing(sqlite3.connect(site.outbox, timeout=30)) as outbox:
            (gauges["rows outbox"],) = outbox.execute(
                "SELECT count(*) FROM restante_outbox"
            ).fetchone()
        lines = site.web.send("GET", "/metrics").text.splitlines()
        gauges["series metrics"] = sum(not re.match(r"#|\w+_bucket", line) for line in lines)
        for name in WORKERS:
            with suppress(FileNotFoundError):  # The worker has just replaced a file.
                sizes = [path.stat().st_size for path in (site.folder / name).rglob("*")]
                gauges[f"state_kib {name}"] = sum(sizes) // 1024

    def _read_new_lines(self, log: Path) -> list[str]:
        with log.open("rb") as file:
            file.seek(self._log_offsets[log])
            complete, newline, _ = file.read().rpartition(b"\n")
        self._log_offsets[log] += len(complete + newline)
        return complete.decode(errors="replace").splitlines()


def do_reference_work(site: Installation, name: str) -> None:
    """Do a fixed amount of work without Restante, to show how slow the machine is."""
    with (site.folder / "reference").open("wb", buffering=0) as file:
        for _ in range(3):
            file.write(hashlib.pbkdf2_hmac("sha256", name.encode(), b"", 10_000))
            os.fsync(file.fileno())
