"""Compare the server with the reference model for a given time, and fail at the first difference.

Example: `python -m tests.simulations.model.run mysql --seconds 600 --seed 7`. Each round uses the
next seed, so the seed in a failure's message repeats that failure in the first round.
"""

from __future__ import annotations

import argparse
import sys
import time
from collections import Counter
from contextlib import ExitStack

from tests.end_to_end.acceptance.seeds import drawn_seed, say
from tests.simulations.model.search import search
from tests.simulations.run_folder import run_folder
from tests.support.databases.per_worker import TestDatabase, create_with_tables
from tests.support.databases.session import KINDS, ServersOfRun

SEQUENCES_PER_ROUND = 20


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("backend", choices=KINDS)
    parser.add_argument("--seconds", type=float, default=60, help="time to search (default: 60)")
    parser.add_argument("--seed", type=int, help="seed of the first round (default: random)")
    args = parser.parse_args()
    with run_folder("model") as folder, ExitStack() as stack:
        servers = ServersOfRun(folder)
        servers.start([args.backend])
        for server in servers.running:
            stack.callback(server.stop)  # Killing it would lose its last commits.
        if servers.left_out:
            sys.exit(f"Cannot run the model test. {servers.left_out[args.backend]}")
        url, engine = create_with_tables(args.backend, "restante_model", folder)
        seed = drawn_seed() if args.seed is None else args.seed
        _run(TestDatabase(args.backend, url, engine), args.seconds, seed)


def _run(database: TestDatabase, seconds: float, seed: int) -> None:
    end, counts = time.monotonic() + seconds, Counter[str]()
    while (left := end - time.monotonic()) > 0:
        say(f"{left:5.0f} s left: seed {seed}")
        calls = search(database, seed=seed, sequences=SEQUENCES_PER_ROUND)
        counts.update(name for name, *_ in calls)
        seed += 1
    say("Operations: " + ", ".join(f"{name} {count}" for name, count in counts.most_common()))
    say(f"No difference in {counts.total():,} steps on {database.kind}.")


if __name__ == "__main__":
    main()
