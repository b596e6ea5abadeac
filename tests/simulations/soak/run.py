"""Run every feature at a steady pace, and check that memory, tables and latency level off."""

from __future__ import annotations

import argparse
import json
import random
import sys
import tempfile
import threading
import time
import uuid
from collections.abc import Callable, Iterator, Sequence
from dataclasses import asdict
from functools import partial
from pathlib import Path

from tests.end_to_end.acceptance.seeds import say
from tests.simulations.soak import account_traffic, event_traffic
from tests.simulations.soak.installation import Installation, install
from tests.simulations.soak.recorder import Recorder, do_reference_work
from tests.simulations.soak.tables import MAY_GROW, MAY_STAY_EMPTY, RowAger
from tests.simulations.soak.verdict import (
    MIN_SECONDS,
    Sample,
    compute_trends,
    find_faults,
    find_growth,
)
from tests.support.programs.unavailable import Unavailable

Feature = Callable[[Installation, str], None]

SAMPLE_SECONDS = 10
SAMPLES_FILE = "samples.jsonl"


def run_traffic(site: Installation, seconds: float) -> Iterator[Sample]:
    """Run each feature once, then repeat each in its own thread for `seconds`. Yield the samples."""
    ager = RowAger(site.database)

    def age_rows(site: Installation, name: str) -> None:
        ager.age_rows()

    intervals: dict[Feature, int] = {do_reference_work: 4, age_rows: 20}
    intervals.update(event_traffic.INTERVAL_SECONDS.items())
    intervals.update(account_traffic.INTERVAL_SECONDS.items())
    recorder = Recorder(site, [feature.__name__ for feature in intervals])
    stopped = threading.Event()

    def run_once(feature: Feature) -> None:
        recorder.record(feature.__name__, partial(feature, site, f"n{uuid.uuid4().hex}"))

    def repeat(feature: Feature, interval: int) -> None:
        next_at = time.monotonic() + interval * random.random()
        while not stopped.wait(next_at - time.monotonic()):
            # The jitter keeps the features from falling into step with each other or with a job.
            next_at = time.monotonic() + interval * random.uniform(0.7, 1.3)
            run_once(feature)

    for feature in intervals:
        run_once(feature)
    yield recorder.take_sample()
    ends_at = time.monotonic() + seconds
    threads = [
        threading.Thread(target=repeat, args=pair, daemon=True) for pair in intervals.items()
    ]
    for thread in threads:
        thread.start()
    try:
        while (remaining := ends_at - time.monotonic()) > 0:
            stopped.wait(min(SAMPLE_SECONDS, remaining))
            yield recorder.take_sample()
    finally:
        stopped.set()
    for thread in threads:
        thread.join(max(0, ends_at + SAMPLE_SECONDS - time.monotonic()))


def soak(backend: str, seconds: float, folder: Path) -> None:
    """Run the test, and write each sample to the folder at once."""
    say(f"Running for {seconds:g} seconds on {backend}. The samples and logs are in {folder}.")
    with install(backend, folder) as site, (folder / SAMPLES_FILE).open("w") as file:
        for number, sample in enumerate(run_traffic(site, seconds)):
            print(json.dumps(asdict(sample)), file=file, flush=True)
            lines = [f"{name} failed: {errors[0]}" for name, errors in sample.failures.items()]
            if number % 30 == 0:
                memory = (
                    f"{n.split()[1]} {v:.0f}" for n, v in sample.gauges.items() if "_mib" in n
                )
                lines.append(f"Memory in MiB: {', '.join(memory)}")
            for line in lines + sample.logged_errors:
                say(f"{sample.seconds:5.0f} s  {line}")


def report(samples: Sequence[Sample]) -> bool:
    """Print the levels and the verdict. Return whether the run passed."""
    say(
        "Levels in the three periods after the first third of the run, and ratios to the reference:"
    )
    for trend in compute_trends(samples):
        subject = trend.name.split()[1]
        say(f"{trend}  {(MAY_GROW | MAY_STAY_EMPTY).get(subject, '')}".rstrip())
    seconds = samples[-1].seconds
    succeeded = sum(len(times) for sample in samples for times in sample.durations_ms.values())
    failed = sum(len(errors) for sample in samples for errors in sample.failures.values())
    say(f"In {seconds:.0f} seconds, {succeeded:,} operations succeeded and {failed:,} failed.")
    problems = list(find_faults(samples))
    if seconds >= MIN_SECONDS:
        problems += find_growth(samples)
    else:
        say(f"Growth was not judged, because that needs a run of at least {MIN_SECONDS} seconds.")
    say("\n".join([*problems, "The soak test failed." if problems else "No problem was found."]))
    return not problems


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="python -m tests.simulations.soak.run", description=__doc__
    )
    parser.add_argument(
        "backend", nargs="?", default="mariadb", choices=["mariadb", "mysql", "sqlite"]
    )
    parser.add_argument("--seconds", type=float, default=3600, help="default: %(default)s")
    parser.add_argument(
        "--report", type=Path, metavar="FOLDER", help="only judge a running or finished test"
    )
    args = parser.parse_args()
    folder = args.report or Path(tempfile.mkdtemp(prefix="restante-soak-"))
    if not args.report:
        try:
            soak(args.backend, args.seconds, folder)
        except Unavailable as error:
            sys.exit(f"Cannot run the soak test. {error}")
    lines = (folder / SAMPLES_FILE).read_text().splitlines()
    sys.exit(0 if report([Sample(**json.loads(line)) for line in lines]) else 1)


if __name__ == "__main__":
    main()
