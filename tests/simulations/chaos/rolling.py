"""Upgrade the schema under load, then restart every process, and check that no guarantee broke.

Run `python -m tests.simulations.chaos.rolling mariadb`. It exits with 1 if the checker finds a violation. An
extra additive migration stands in for the next release.
"""

from __future__ import annotations

import argparse
import sys
import time
from collections.abc import Sequence

from restante.storage.engine import make_engine
from restante_server import migrate
from tests.end_to_end.acceptance.seeds import drawn_seed, say
from tests.simulations.chaos.run import Report, run_faults
from tests.simulations.chaos.system import ChaosWorkload, SystemUnderTest, system
from tests.simulations.run_folder import run_folder
from tests.support.databases.schemas import write_next_release
from tests.support.programs.unavailable import Unavailable


def roll(deployment: SystemUnderTest, seconds: float) -> Report:
    """Upgrade the schema, then restart the web nodes one by one, and maintenance last."""

    def run_load(stage: str) -> None:
        say(stage)
        time.sleep(seconds)

    run_load("Running on the current schema.")
    engine = make_engine(deployment.storage.url)
    revision = migrate.upgrade(engine, write_next_release(deployment.folder))
    engine.dispose()
    run_load(f"Upgraded the schema to revision {revision}.")
    for number, node in enumerate(deployment.nodes):
        code = node.stop()
        node.restart()
        run_load(f"Restarted web node {number} (exit code {code}).")
    deployment.maintainer.stop()
    deployment.start_maintainer()
    run_load("Restarted the maintenance process.")
    return run_faults(deployment, ())


def main(argv: Sequence[str] | None = None) -> None:
    parser = argparse.ArgumentParser(
        prog="python -m tests.simulations.chaos.rolling", description=__doc__
    )
    parser.add_argument("backend", choices=["mariadb", "mysql"], help="database to test on")
    parser.add_argument(
        "--seconds", type=float, default=8, help="seconds of load in each stage (default: 8)"
    )
    parser.add_argument("--seed", type=int, help="random seed, to repeat an earlier run")
    args = parser.parse_args(argv)
    seed = drawn_seed() if args.seed is None else args.seed
    say(f"Testing a schema upgrade and a rolling restart on {args.backend} (seed {seed}).")
    try:
        with (
            run_folder("rolling") as folder,
            system(
                args.backend, folder, seed=seed, workload=ChaosWorkload(), web_nodes=2
            ) as deployment,
        ):
            report = roll(deployment, args.seconds)
            for line in report.lines():
                say(line)
            sys.exit(1 if report.found else 0)
    except Unavailable as error:
        sys.exit(f"Cannot run the upgrade drill. {error}")


if __name__ == "__main__":
    main()
