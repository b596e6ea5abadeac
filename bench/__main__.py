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
import traceback
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any, NamedTuple

from bench import results
from bench.harness.databases import NAMES, read_settings, start_backend
from bench.harness.scenario import Context, Outcome, Target
from bench.harness.system import MachineLoad
from bench.peers import PEERS
from bench.scenarios import (
    alternatives,
    callback_timeouts,
    callbacks,
    connected,
    idle,
    jobs,
    month,
    noisy_neighbor,
    outbox_and_callback,
    replicas,
    returning,
    snapshot,
    steps,
    utilization,
    worker,
)


class Scenario(NamedTuple):
    """A scenario, the databases that it uses by default, and the peers that it supports.

    Attributes:
        tuned: Whether the databases get extra memory. Scenarios that measure memory use none.

    """

    run: Callable[[Context], Outcome]
    kinds: Sequence[str]
    peers: Sequence[str] = ()
    tuned: bool = True


SCENARIOS = {
    "worker": Scenario(worker.run, list(NAMES), ["nats", "rabbitmq", "pgqueuer"]),
    "alternatives": Scenario(alternatives.run, ["sqlite"], ["restate", "temporal"]),
    "jobs": Scenario(jobs.run, list(NAMES), ["restate", "dbos"]),
    "outbox_and_callback": Scenario(outbox_and_callback.run, ["sqlite", "mariadb"]),
    "utilization": Scenario(utilization.run, ["sqlite", "mariadb"], ["nats", "rabbitmq"]),
    "replicas": Scenario(replicas.run, ["sqlite", "mariadb"]),
    "callback_wake": Scenario(callbacks.run_wake, ["sqlite", "mariadb"]),
    "callback_idle": Scenario(callbacks.run_idle, ["sqlite", "mariadb"]),
    "callback_hanging": Scenario(callbacks.run_hanging, ["sqlite", "mariadb"]),
    "callback_timeouts": Scenario(callback_timeouts.run, ["sqlite"]),
    "steps": Scenario(steps.run, ["sqlite", "mariadb"]),
    "returning": Scenario(returning.run, ["sqlite"], ["nats"]),
    "connected": Scenario(connected.run, ["sqlite"], ["nats"], tuned=False),
    "idle": Scenario(idle.run, list(NAMES), tuned=False),
    "month": Scenario(month.run, ["sqlite", "mariadb"], tuned=False),
    "noisy_neighbor": Scenario(noisy_neighbor.run, ["mariadb"]),
    "snapshot": Scenario(snapshot.run, ["mariadb"]),
}
RESULTS_FOLDER = Path(__file__).with_name("results")


def main() -> None:
    """Run the selected scenarios, and print and save their results."""
    args = _make_parser().parse_args()
    sys.stdout.reconfigure(line_buffering=True)  # Show progress when the output is redirected.
    args.rounds = args.rounds or (1 if args.short else 5)
    start = time.monotonic()
    targets, failed = [], []
    for name in args.scenarios:
        try:
            targets += _run_scenario(name, args)
        except Exception:  # noqa: BLE001 - the other scenarios can still be measured
            traceback.print_exc()
            failed.append(name)
    print(f"\nTargets (the run took {time.monotonic() - start:.0f} s):")
    for target in targets:
        print(target)
    print(f"\nSaved the results in {args.out}")
    if failed:
        sys.exit(f"These scenarios failed, and saved no results: {', '.join(failed)}.")
    if args.strict and not all(target.met for target in targets):
        sys.exit(1)


def _run_scenario(name: str, args: argparse.Namespace) -> list[Target]:
    """Run a scenario on new databases, and save its results."""
    print(f"\n{name}")
    scenario = SCENARIOS[name]
    peers = [peer for peer in args.peers if peer in scenario.peers]
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=args.folder))).absolute()
        folder.chmod(0o711)  # PostgreSQL may run as another user.
        backends = [
            start_backend(kind, folder / kind, stack, tuned=scenario.tuned)
            for kind in args.kinds or scenario.kinds
        ]
        conditions = {
            "commit": _describe_commit(),
            "machine": _machine(),
            "servers": {backend.kind: read_settings(backend) for backend in backends},
            "rounds": args.rounds,
            "short": args.short,
        }
        load = MachineLoad()
        outcome = scenario.run(Context(backends, folder, args, peers))
        results.save(args.out, name, outcome, conditions | {"load": load.to_dict()})
    return outcome.targets


def _make_parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="make bench", description=__doc__)
    add = parser.add_argument
    for option, default, meaning in (
        ("--scenarios", SCENARIOS, "scenarios to run"),
        ("--kinds", (), f"databases to run Restante on, out of {','.join(NAMES)}"),
        ("--peers", PEERS, "other queues to compare with"),
        ("--consumers", utilization.CONSUMERS, "Restante's consumers in utilization"),
        ("--shapes", (), f"slots x seconds in utilization, out of {','.join(utilization.SHAPES)}"),
    ):
        add(
            option,
            type=lambda text: text.replace(",", " ").split(),
            default=",".join(default),
            help=f"{meaning} (default: {','.join(default) or 'depends on the scenario'})",
        )
    add("--short", action="store_true", help="use one round and shorter measurements")
    add(
        "--rounds",
        type=int,
        help="rounds for rates, steps and latencies (default: 5)",
    )
    add(
        "--seconds",
        type=float,
        default=1.6,
        help="length of a worker trial (default: %(default)s)",
    )
    add("--agents", type=int, default=10, help="agents in idle (default: %(default)s)")
    add("--events", type=int, default=10_000, help="stored events in idle (default: %(default)s)")
    add(
        "--noise",
        help="comma-separated floods for noisy_neighbor (default: ordinary,anonymous,costly)",
    )
    add(
        "--quiet-seconds",
        type=float,
        default=0.5,
        help="maximum time to wait for an idle CPU before each measurement (default: %(default)s)",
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
    main()
