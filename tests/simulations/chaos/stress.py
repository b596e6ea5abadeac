"""Send many concurrent random writes to a real server, then check the guarantees.

Run `python -m tests.simulations.chaos.stress mariadb --seconds 60 --seed 7`. The test uses the same
clients and checks as `make chaos`, with more load and no faults. It exits with 1 after a violation,
and with 3 if the run could not finish.
"""

from __future__ import annotations

import argparse
import sys
import time
from collections.abc import Sequence
from pathlib import Path

from tests.end_to_end.acceptance.seeds import drawn_seed, say
from tests.simulations.chaos.aborted_runs import exit_if_aborted
from tests.simulations.chaos.run import check_run
from tests.simulations.chaos.system import ChaosWorkload, system
from tests.simulations.run_folder import run_folder

WORKLOAD = ChaosWorkload(
    connections=8, gap_seconds=0.05, agents=3, consumers=6, slow_share=0.005, readers=1, webhooks=0
)


def main(argv: Sequence[str] | None = None) -> None:
    parser = argparse.ArgumentParser(
        prog="python -m tests.simulations.chaos.stress", description=__doc__
    )
    parser.add_argument(
        "backend", choices=("mariadb", "mysql", "sqlite"), help="database to test on"
    )
    parser.add_argument("--seconds", type=float, default=60, help="length of the run (default: 60)")
    parser.add_argument("--seed", type=int, help="random seed, to repeat an earlier run")
    parser.add_argument(
        "--broken",
        help="add a deliberate bug from tests/simulations/chaos/broken/sitecustomize.py, such as no_fence",
    )
    parser.add_argument(
        "--server-option",
        action="append",
        default=[],
        help="an option for the database server, as in --server-option=--name=value (repeatable)",
    )
    parser.add_argument(
        "--keep",
        type=Path,
        help="keep the database and the logs in this folder, even if the run passes",
    )
    args = parser.parse_args(argv)
    seed = drawn_seed() if args.seed is None else args.seed
    say(f"Running the stress test on {args.backend} for {args.seconds:.0f} s (seed {seed}).")
    with (
        exit_if_aborted(),
        run_folder("stress", args.keep) as folder,
        system(
            args.backend,
            folder,
            seed=seed,
            workload=WORKLOAD,
            broken=args.broken,
            options=args.server_option,
        ) as installation,
    ):
        end = time.monotonic() + args.seconds
        while time.monotonic() < end:
            installation.assert_clients_running()
            time.sleep(1)
        report = check_run(installation, faults=[])
        for line in report.lines():
            say(line)
        sys.exit(1 if report.found else 0)


if __name__ == "__main__":
    main()
