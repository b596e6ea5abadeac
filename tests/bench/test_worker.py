"""The checks of a worker trial, and the tables and chart of its results."""

from __future__ import annotations

import mmap
import signal
from argparse import Namespace
from collections.abc import Callable, Sequence
from pathlib import Path
from xml.etree.ElementTree import fromstring

import pytest

from bench.harness.scenario import Context, Result
from bench.peers.base import Handler, Peer, WorkerQueue
from bench.report import (
    BARS_WIDTH,
    draw_chart,
    format_latency,
    format_missed_targets,
    format_worker,
)
from bench.scenarios.returning import time_return
from bench.scenarios.worker import WorkerTrial, build_rows, check, run_trial

SVG = "{http://www.w3.org/2000/svg}"


class ScriptedPeer(Peer):
    """A queue whose worker handles the given ids. `requeued` events return when it stops."""

    def __init__(self, ids: Sequence[int], *, requeued: int = 0) -> None:
        self._ids, self._requeued = ids, requeued
        self._unacked = mmap.mmap(-1, 1)

    def prepare_worker(self) -> WorkerQueue:
        return WorkerQueue(lambda: self, self._run_worker, lambda: self._unacked[0])

    def server_pids(self) -> dict[str, list[int]]:
        return {}

    def publish(self, bodies: Sequence[bytes]) -> None:
        self._unacked[0] += len(bodies)

    def close(self) -> None:
        pass

    def _run_worker(self, handle: Handler) -> None:
        signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})
        for number in self._ids:
            handle({"id": number})
        self._unacked[0] = 0
        signal.sigwait({signal.SIGTERM})
        self._unacked[0] = self._requeued


@pytest.fixture
def context(tmp_path: Path) -> Context:
    return Context([], tmp_path, Namespace(quiet_seconds=0))


@pytest.fixture
def rows() -> list[Result]:
    def trials(*rates: int) -> list[WorkerTrial]:
        return [WorkerTrial(rate, {"client": 10, "database": 20}, 2 * rate) for rate in rates]

    systems = {
        "Restante on MariaDB": trials(900),
        "Restante on MySQL": trials(900),
        "PGQueuer": trials(500, 1000, 4000),
    }
    bursts = {system: [[0.01, 0.005]] for system in systems}
    bursts["PGQueuer"] = [[0.004, 0.001, 0.002], [0.006, 0.002, 0.003]]
    bursts["Restante on MySQL, floor"] = [[0.003, 0.001]]
    return list(build_rows(systems, bursts))


def test_trial_measures_a_worker_that_handles_each_event_once(context: Context) -> None:
    trial = run_trial(context, ScriptedPeer([2, 0, 1]), 3)
    assert trial.rate > 0
    assert trial.cpu_us.keys() == {"client"}


def test_return_reports_the_first_and_the_last_event(context: Context) -> None:
    row = time_return(context, ScriptedPeer([2, 0, 1]), 3)
    assert row.keys() == {"system", "first_ms", "last_seconds"}


def test_return_fails_if_an_event_is_never_handled(context: Context) -> None:
    with pytest.raises(RuntimeError, match="1 events were not handled exactly once"):
        time_return(context, ScriptedPeer([0, 2]), 3)


@pytest.mark.parametrize("trial", [run_trial, time_return])
def test_trial_fails_if_an_event_is_handled_twice(
    context: Context, trial: Callable[..., object]
) -> None:
    with pytest.raises(RuntimeError, match="1 events were not handled exactly once"):
        trial(context, ScriptedPeer([0, 1, 1, 2]), 3)


@pytest.mark.parametrize("trial", [run_trial, time_return])
def test_trial_fails_if_events_return_to_the_queue(
    context: Context, trial: Callable[..., object]
) -> None:
    with pytest.raises(RuntimeError, match="2 events returned to the queue"):
        trial(context, ScriptedPeer([0, 1, 2], requeued=2), 3)


def test_table_shows_median_rates_and_the_range(rows: list[Result]) -> None:
    page = format_worker({"rows": rows, "notes": []})
    assert "| PGQueuer | 1,000 (500 to 4,000) | 10 + 0 + 20 | 2,000 |" in page


def test_table_separates_the_first_event_of_a_burst_from_the_others(rows: list[Result]) -> None:
    page = format_latency({"rows": rows})
    assert "| PGQueuer | 2.0 ms | 5.0 ms | - |" in page
    assert "| Restante on MySQL | 5.0 ms | 10.0 ms | 3.0 ms |" in page


def test_row_for_ordering_keys_has_a_rate_but_no_latency(rows: list[Result]) -> None:
    rows += build_rows({"With ordering keys": [WorkerTrial(700, {}, 800)]}, {})
    results = {"rows": rows, "notes": []}
    assert "| With ordering keys | 700 " in format_worker(results)
    assert "ordering keys" not in format_latency(results) + draw_chart(results)


def test_worker_on_mariadb_must_match_pgqueuer(rows: list[Result]) -> None:
    targets = [target.to_dict() for target in check(rows)]
    page = format_missed_targets({"worker": {"targets": targets}})
    assert "met 0 of their 1 targets" in page
    assert "| mariadb: one default worker vs PGQueuer | 0.900 | at least 1 |" in page


def test_chart_has_proportional_bars_and_a_text_alternative(rows: list[Result]) -> None:
    chart = fromstring(draw_chart({"rows": rows}))  # noqa: S314 - our own output
    widths = [int(bar.attrib["width"]) / BARS_WIDTH for bar in chart.iterfind(f"{SVG}g/{SVG}rect")]
    assert widths == pytest.approx([0.9, 0.9, 1, 1, 1, 0.5], abs=0.01)
    assert "Restante on MySQL 900; PGQueuer 1,000" in chart.findtext(f"{SVG}desc", "")
