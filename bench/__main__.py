"""Benchmark Restante on private database servers and check its performance targets.

See bench/README.md for what each scenario measures.
"""

from __future__ import annotations

import argparse
import os
import platform
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Collection, Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from bench import results
from bench.harness.scenario import Context, Outcome, Target
from bench.harness.servers import database_settings
from bench.harness.system import MachineLoad
from bench.peers import PEERS
from bench.scenarios import (
    ask,
    doorbell,
    fanout,
    growth,
    herd,
    idle,
    large_pushes,
    noisy_neighbor,
    outbox,
    polls,
    streams,
    throughput,
    worker,
)
from testkit import servers

SCENARIOS = {
    "worker": worker.run,
    "throughput": throughput.run,
    "doorbell": doorbell.run,
    "ask": ask.run,
    "snapshot": growth.run_snapshot,
    "growth": growth.run,
    "idle": idle.run,
    "streams": streams.run,
    "fanout": fanout.run,
    "outbox": outbox.run,
    "large_pushes": large_pushes.run,
    "polls": polls.run,
    "herd": herd.run,
    "noisy_neighbor": noisy_neighbor.run,
}
RESULTS_FOLDER = Path(__file__).with_name("results")


def main(scenarios: Mapping[str, Callable[[Context], Outcome]], args: argparse.Namespace) -> None:
    """Run the scenarios that `args` selects, and print and save their results."""
    sys.stdout.reconfigure(line_buffering=True)  # Show progress when the output is redirected.
    args.rounds = args.rounds or (1 if args.short else 5)
    start = time.monotonic()
    targets: list[Target] = []
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=args.folder)))
        folder.chmod(0o711)  # PostgreSQL may run as another user.
        databases = [_start(kind, folder, args.pool_gib, stack) for kind in args.kinds.split(",")]
        conditions = {
            "commit": _describe_commit(),
            "machine": _machine(),
            "servers": {server.kind: database_settings(server) for server in databases},
            "rounds": args.rounds,
            "short": args.short,
        }
        for name in args.scenarios.split(","):
            print(f"\n{name}")
            (folder / name).mkdir()
            load = MachineLoad()
            outcome = scenarios[name](Context(databases, folder / name, args))
            results.save(args.out, name, outcome, conditions | {"load": load.to_dict()})
            targets += outcome.targets
    print(f"\nTargets (the run took {time.monotonic() - start:.0f} s):")
    for target in targets:
        print(target)
    print(f"\nSaved the results in {args.out}")
    if args.strict and not all(target.met for target in targets):
        sys.exit(1)


def make_parser(scenarios: Collection[str]) -> argparse.ArgumentParser:
    """Return the command line's parser for the scenarios with these names."""
    parser = argparse.ArgumentParser(prog="make bench", description=__doc__)
    add = parser.add_argument
    add("--short", action="store_true", help="use smaller sizes (about 20 minutes)")
    add(
        "--scenarios",
        default=",".join(scenarios),
        help=f"comma-separated scenarios to run, from: {', '.join(scenarios)}",
    )
    add(
        "--kinds", default="mariadb,mysql", help="database servers to run on (default: %(default)s)"
    )
    add(
        "--batches",
        default="1,10,100",
        help="batch sizes for the throughput scenario (default: %(default)s)",
    )
    add(
        "--rounds",
        type=int,
        help="rounds for the worker, throughput and outbox scenarios (default: 5, or 1 with --short)",
    )
    add(
        "--seconds",
        type=float,
        default=1.2,
        help="length of each phase in the throughput scenario, and half the length of a worker "
        "trial (default: %(default)s)",
    )
    add(
        "--peers",
        help=f"other queues to compare with, from: {', '.join(PEERS)} (default: "
        f"{worker.DEFAULT_PEERS} for worker, {throughput.DEFAULT_PEERS} for throughput)",
    )
    add(
        "--rows",
        default="100000,1000000",
        help="completed events in each large inbox of the growth scenario (default: %(default)s)",
    )
    add(
        "--idle-events",
        help=f"finished events in the idle scenario (default: {idle.SIZES}, or "
        f"{idle.SHORT_SIZES} with --short)",
    )
    add(
        "--noise",
        help="comma-separated floods for noisy_neighbor (default: ordinary,anonymous,costly)",
    )
    add(
        "--quiet-seconds",
        type=float,
        default=2.0,
        help="maximum time to wait for an idle CPU before each measurement (default: %(default)s)",
    )
    add(
        "--pool-gib",
        type=int,
        default=2,
        help="buffer pool size of each database server, in GiB (default: %(default)s)",
    )
    add("--folder", help="parent folder for the servers' data (use a real disk)")
    add(
        "--out",
        type=Path,
        default=RESULTS_FOLDER / time.strftime("%Y-%m-%dT%H%M%SZ.json", time.gmtime()),
        help="result file, which keeps the scenarios that this run does not repeat (default: "
        "bench/results/DATE.json)",
    )
    add("--strict", action="store_true", help="exit with status 1 if a target is missed")
    return parser


def _start(kind: str, folder: Path, pool_gib: int, stack: ExitStack) -> servers.Server:
    """Start a database server with default durability and enough memory for a large inbox."""
    redo_log = "--innodb-log-file-size" if kind == "mariadb" else "--innodb-redo-log-capacity"
    options = [f"--innodb-buffer-pool-size={pool_gib}G", f"{redo_log}=1G"]
    server = servers.start(kind, folder / kind, options=options)
    stack.callback(server.stop)
    return server


def _describe_commit() -> str:
    """Return the commit's hash, with "-dirty" if a tracked file other than a result differs."""

    def run_git(*args: str) -> str:
        command = ["git", "-C", str(Path(__file__).parents[1]), *args]
        return subprocess.check_output(command, text=True).strip()  # noqa: S603 - fixed arguments

    try:
        changes = run_git("status", "--porcelain", "--untracked-files=no", ":!bench/history")
        return run_git("rev-parse", "--short=8", "HEAD") + ("-dirty" if changes else "")
    except (OSError, subprocess.CalledProcessError):
        return "unknown"


def _machine() -> dict[str, Any]:
    model = re.search(r"model name\s*: (.+)", Path("/proc/cpuinfo").read_text())
    memory = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")
    return {
        "processor": model[1] if model else platform.machine(),
        "processors": os.cpu_count(),
        "memory_gib": round(memory / 2**30, 1),
        "python": platform.python_version(),
        "kernel": platform.release(),
    }


if __name__ == "__main__":
    main(SCENARIOS, make_parser(SCENARIOS).parse_args())
