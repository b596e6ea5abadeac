"""Drive a real server with concurrent random mixes of every write, then check all invariants.

`python -m tests.chaos.stress mariadb --seconds 60 --seed 7` uses the clients and the checker of the
chaos run, with many more requests at once and no faults. It exits with 1 after a violation, and
with 3 if the run could not finish.
"""

from __future__ import annotations

import argparse
import sys
import time
from collections.abc import Sequence
from pathlib import Path

from tests.acceptance.seeds import drawn_seed, say
from tests.chaos.breaking_off import folder_of_run
from tests.chaos.house import Crew, house
from tests.chaos.run import check_run

CREW = Crew(connections=8, gap_seconds=0.05, agents=3, consumers=6, slow_share=0.005, readers=1)


def main(argv: Sequence[str] | None = None) -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.chaos.stress", description=__doc__)
    parser.add_argument("backend", choices=("mariadb", "mysql", "sqlite"))
    parser.add_argument("--seconds", type=float, default=60)
    parser.add_argument("--seed", type=int)
    parser.add_argument("--broken", help="a fault from broken/sitecustomize.py to build in")
    parser.add_argument(
        "--server-option",
        action="append",
        default=[],
        help="an option for the database server, as --server-option=--name=value",
    )
    parser.add_argument("--keep", type=Path, help="a folder in which to keep logs and history")
    args = parser.parse_args(argv)
    seed = drawn_seed() if args.seed is None else args.seed
    say(f"stress on {args.backend}, seed {seed}, {args.seconds:.0f} s")
    with (
        folder_of_run(args.keep) as folder,
        house(
            args.backend,
            folder,
            seed=seed,
            crew=CREW,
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
