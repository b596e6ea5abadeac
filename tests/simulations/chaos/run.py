"""Inject faults under load, let the clients finish, and check the guarantees.

Run `python -m tests.simulations.chaos.run mariadb --seconds 60 --seed 7`. It exits with 1 after a violation
or if too few events completed, and with 3 if the run or one of its faults could not finish.
"""

from __future__ import annotations

import argparse
import random
import sys
import time
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from itertools import chain, islice
from pathlib import Path
from typing import Any

from sqlalchemy.exc import DBAPIError

from tests.end_to_end.acceptance.seeds import drawn_seed, say
from tests.simulations.chaos import clocks
from tests.simulations.chaos.aborted_runs import ABORTED, exit_if_aborted
from tests.simulations.chaos.checker import Violation, violations
from tests.simulations.chaos.claims import count_resumptions
from tests.simulations.chaos.disk import begin_again_with_mounts
from tests.simulations.chaos.downtime import format_downtime, seconds_without, served_at
from tests.simulations.chaos.failover import run_failovers
from tests.simulations.chaos.faults import (
    CRASHES,
    FAULTS_BY_BACKEND,
    ON_SMALL_DISKS,
    inject,
    repair,
)
from tests.simulations.chaos.history import Call
from tests.simulations.chaos.producer import BAD_WEBHOOK_ATTEMPTS
from tests.simulations.chaos.system import ChaosWorkload, SystemUnderTest, system
from tests.simulations.run_folder import run_folder
from tests.support.programs.unavailable import Unavailable
from tests.support.waiting import WaitTimeout, wait_until

QUIET_SECONDS = 40.0
LONGEST_PAUSE_SECONDS = 1.5
MIN_COMPLETED = 25
"""How many events the consumers must complete after a fault for the system to count as recovered."""
RECOVERY_SECONDS = 180.0
RECOVERY_SHARE = 0.7
"""The share of faults after which the system may recover. The others run into the next fault."""
SHOWN = 10
REPLICATED_BACKENDS = ("mariadb", "mysql")
SECONDS_PER_FAILOVER_ROUND = 600
COMMITS_LOST = "SELECT COUNT(commits_lost_at) FROM restante_database_epoch"
# The events of webhooks have 100 attempts. They must not hide consumers that make no progress.
COMPLETED = "SELECT " + " + ".join(
    f"(SELECT COUNT(*) FROM {table} WHERE state = 6 AND attempts > 0 AND max_attempts < 100)"
    for table in ("restante_agent_inbox", "restante_archived_event")
)
# A callback's bad event looks like an outage if no healthy one follows it, so it may stay pending.
UNSETTLED = (
    "SELECT (SELECT COUNT(*) FROM restante_agent_inbox"
    f" WHERE state < 5 AND max_attempts <> {BAD_WEBHOOK_ATTEMPTS})"
    " + (SELECT COUNT(*) FROM restante_scheduled_event WHERE state = 0)"
)
UNRELEASED_KEYS = "SELECT COUNT(*) FROM restante_timer_entry WHERE due_at < '2000-01-02'"
"""Counts the completed events whose ack left their ordering key to a timer (`indexes.AT_ONCE`)."""
UNSETTLED_KINDS = {
    "for a callback": "max_attempts = 100",
    "behind an ordering key": "state = 2",
    "with a question": "question_id IS NOT NULL",
    "whose question may be resumed": (
        "question_id IN (SELECT event_id FROM restante_lease_lapse WHERE report_at IS NOT NULL)"
    ),
}


@dataclass(frozen=True, slots=True)
class InjectedFault:
    """A fault, from when to when (nanoseconds, as in the history)."""

    name: str
    began_at: int
    ended_at: int
    completed: int = 0
    """The events that completed from its start until the recovery, or 0 if the next fault came first."""


@dataclass
class Report:
    """What was done and what was found."""

    calls: list[Call]
    faults: list[InjectedFault]
    events: int
    found: list[Violation] = field(default_factory=list)
    unfinished: list[str] = field(default_factory=list)
    """The faults that failed to start or to end by themselves, each with its error."""

    @property
    def answers(self) -> Counter[str]:
        """The claimed events that had an answer, by its status."""
        claimed = (e for c in self.calls if c.verb == "claim" for e in c.told.get("events", ()))
        return Counter(event["answer"]["status"] for event in claimed if event.get("answer"))

    def count_claims(self, saved: str) -> int:
        """Return how many claimed events had saved `steps` or named `answers`."""
        claimed = (e for c in self.calls if c.verb == "claim" for e in c.told.get("events", ()))
        return sum(bool(event.get(saved)) for event in claimed)

    @property
    def exhausted_bad_events(self) -> set[str]:
        """The IDs of the bad events that a callback sent on their last attempt."""
        bad = (call.asked for call in self.calls if call.asked.get("is_bad"))
        return {sent["event_id"] for sent in bad if sent["attempts"] == BAD_WEBHOOK_ATTEMPTS}

    def lines(self) -> list[str]:
        """Return the report as lines of text."""
        outcomes = Counter(call.outcome.value for call in self.calls)
        verbs = Counter(call.verb for call in self.calls)
        return [
            (
                f"Requests: {len(self.calls)}\n"
                f"  By outcome: {_format_counts(outcomes)}\n"
                f"  By operation: {_format_counts(verbs)}"
            ),
            f"Faults injected: {_format_counts(Counter(f.name for f in self.faults))}",
            *self._outages(),
            *(f"Unfinished fault: {fault}" for fault in self.unfinished),
            f"Lapsed leases: {_format_counts(count_resumptions(self.calls))}",
            f"Claims with an answer: {_format_counts(self.answers)}",
            f"Claims with saved steps: {self.count_claims('steps')}",
            f"Claims with named answers: {self.count_claims('answers')}",
            f"Bad callback events that used their attempts: {len(self.exhausted_bad_events)}",
            f"Events: {self.events}",
            f"Violations: {_format_counts(Counter(v.rule for v in self.found))}",
            *(f"  {v.rule}: {v.detail}" for v in self.found[:SHOWN]),
        ]

    def _outages(self) -> Iterator[str]:
        """Yield the completed events and the downtime for each kind of fault."""
        served = served_at(self.calls)
        seconds: dict[str, list[float]] = defaultdict(list)
        for fault in self.faults:
            seconds[fault.name].append(seconds_without(served, fault.began_at, fault.ended_at))
        for name, found in sorted(seconds.items()):
            completed = sum(fault.completed for fault in self.faults if fault.name == name)
            yield f"  {name}: {completed} completed, seconds of downtime: {format_downtime(found)}"


def _format_counts(numbers: Counter[str]) -> str:
    return ", ".join(f"{name} {number}" for name, number in sorted(numbers.items())) or "none"


def run_faults(
    deployment: SystemUnderTest,
    names: Iterable[str],
    *,
    pace: float = 1.0,
    keep_going: bool = False,
) -> Report:
    """Inject the faults in turn and check the run. `pace` scales durations and pauses.

    The system must recover from each kind of fault at least once. A kind that only ever ran into
    the next fault is injected again at the end.

    With `keep_going`, a fault that fails, such as by a timeout on a busy machine, is repaired and
    reported instead of aborting the run.
    """
    draw = random.Random(deployment.seed)
    done: list[InjectedFault] = []
    unfinished, stalls = [], []

    def repeat_unproven() -> Iterator[tuple[str, float]]:
        proven = {fault.name for fault in done if fault.completed}
        yield from ((name, 1.0) for name in sorted({fault.name for fault in done} - proven))

    _wait_for_progress(deployment)  # A fault proves nothing before the clients are working.
    for name, share in chain(((name, RECOVERY_SHARE) for name in names), repeat_unproven()):
        time.sleep(draw.uniform(0, LONGEST_PAUSE_SECONDS) * pace)
        before, began_at = _count_completed(deployment), time.monotonic_ns()
        try:
            inject(deployment, name, draw, pace=pace)
        except Exception as error:
            if not keep_going:
                raise
            unfinished.append(f"{name} ({type(error).__name__}: {error})")
            say(f"Repairing after an unfinished fault: {unfinished[-1]}")
            repair(deployment)
        done.append(InjectedFault(name, began_at, time.monotonic_ns()))
        deployment.assert_clients_running()
        if draw.random() < share:
            try:
                done[-1] = replace(done[-1], completed=_wait_for_progress(deployment) - before)
            except WaitTimeout as error:
                stalls.append(Violation("enough_work", f"After the fault {name!r}: {error}"))
                break
    report = check_run(deployment, faults=done)
    return replace(report, found=stalls + report.found, unfinished=unfinished)


def _count_completed(deployment: SystemUnderTest) -> int:
    """Return how many events the consumers have completed, as soon as the database responds."""

    def count() -> list[int]:
        with suppress(DBAPIError):
            return [deployment.number(COMPLETED)]
        return []

    return wait_until(count, "the database to respond", timeout_seconds=RECOVERY_SECONDS)[0]


def _wait_for_progress(deployment: SystemUnderTest) -> int:
    """Wait for `MIN_COMPLETED` more events to complete, and return the total. Raises WaitTimeout."""
    goal = _count_completed(deployment) + MIN_COMPLETED
    wait_until(
        lambda: _count_completed(deployment) >= goal,
        f"{MIN_COMPLETED} more events to complete",
        timeout_seconds=RECOVERY_SECONDS,
    )
    return _count_completed(deployment)


def check_run(deployment: SystemUnderTest, *, faults: list[InjectedFault]) -> Report:
    """Stop the producers, let the agents finish, and compare the history with the database."""
    unsettled = _drain(deployment)
    calls, (state, *others) = deployment.calls(), deployment.read_states()
    found = [*violations(calls, state), *unsettled]
    if (completed := _count_completed(deployment)) < MIN_COMPLETED:
        found.append(Violation("enough_work", f"Only {completed} events completed."))
    if deployment.number(COMMITS_LOST):
        found.append(Violation("no_false_alarm", "The servers reported lost commits."))
    if any(set(other.rows) != set(state.rows) or other.heads != state.heads for other in others):
        found.append(
            Violation("members_agree", "The members of the cluster have different events.")
        )
    return Report(calls, faults, len(state.rows), found)


def for_seconds(names: Sequence[str], seconds: float, seed: int) -> Iterator[str]:
    """Yield each fault name once, and then more until `seconds` have passed since the start."""
    start = time.monotonic()
    for number, name in enumerate(_shuffle_forever(names, seed)):
        if (elapsed := time.monotonic() - start) >= seconds and number >= len(names):
            return
        say(f"{elapsed:5.0f} s: {name}")
        yield name


def for_times(names: Sequence[str], times: int, seed: int) -> Iterator[str]:
    """Yield `times` fault names, using each once before any repeats."""
    for number, name in enumerate(islice(_shuffle_forever(names, seed), times), start=1):
        say(f"{number} of {times}: {name}")
        yield name


def _shuffle_forever(names: Sequence[str], seed: int) -> Iterator[str]:
    draw = random.Random(f"{seed} bags")
    while True:
        yield from draw.sample(names, len(names))


def _drain(deployment: SystemUnderTest) -> list[Violation]:
    """Let the clients finish, then stop them. Stalled progress is a violation."""
    deployment.stop_file.touch()

    def left() -> int:
        producers = len(deployment.running("producer"))
        return producers + deployment.number(UNSETTLED) + deployment.number(UNRELEASED_KEYS)

    found = []
    open_ones = left()
    while open_ones and not found:
        before = open_ones
        with suppress(AssertionError):
            wait_until(
                lambda: left() == 0, "all events to be settled", timeout_seconds=QUIET_SECONDS
            )
        open_ones = left()
        if open_ones >= before:
            detail = (
                f"No progress in {QUIET_SECONDS:.0f} s. Running producers plus unsettled events: "
                f"{open_ones} ({_describe_unsettled(deployment)})"
            )
            found.append(Violation("all_settled", detail))
    deployment.end()
    return found


def _describe_unsettled(deployment: SystemUnderTest) -> str:
    counts = {
        kind: deployment.number(
            f"SELECT COUNT(*) FROM restante_agent_inbox WHERE state < 5 AND {sql}"
        )
        for kind, sql in UNSETTLED_KINDS.items()
    }
    counts["completed but holding a key"] = deployment.number(UNRELEASED_KEYS)
    return _format_counts(Counter(counts))


def arguments(argv: Sequence[str] | None = None) -> argparse.Namespace:
    """Parse the command line."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.simulations.chaos.run", description=__doc__
    )
    parser.add_argument("backend", choices=sorted(FAULTS_BY_BACKEND), help="database to test on")
    parser.add_argument(
        "--seconds", type=float, default=60, help="shortest length of the run (default: 60)"
    )
    parser.add_argument("--seed", type=int, help="random seed, to repeat an earlier run")
    parser.add_argument(
        "--broken",
        help="add a deliberate bug from tests/simulations/chaos/broken/sitecustomize.py, such as no_fence",
    )
    parser.add_argument(
        "--fault",
        action="append",
        default=[],
        help="inject only this fault, such as 'database killed' (repeatable)",
    )
    parser.add_argument(
        "--only-crashes",
        dest="fault",
        action="store_const",
        const=list(CRASHES),
        help="only kill processes and end webhooks (mariadb or mysql)",
    )
    parser.add_argument(
        "--only-failover",
        action="store_true",
        help="run only the last phase, the failovers to an asynchronous replica",
    )
    parser.add_argument("--times", type=int, help="inject this many faults, and ignore --seconds")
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
    if args.only_failover and args.backend not in REPLICATED_BACKENDS:
        parser.error("--only-failover needs the backend mariadb or mysql")
    if unknown := set(args.fault) - {*FAULTS_BY_BACKEND[args.backend], *ON_SMALL_DISKS}:
        parser.error(f"{args.backend} has no fault named {min(unknown)!r}")
    return args


def choose_machine_options(backend: str, seed: int) -> dict[str, Any]:
    """Return options for clock skew and a small disk, if this machine supports them.

    The small disk requires re-executing this program in a mount namespace.
    """
    found: dict[str, Any] = {}
    try:
        if backend in ("mariadb", "mysql"):
            begin_again_with_mounts()
            found["small_disk"] = True
    except Unavailable as error:
        say(f"Skipping the 'disk full' fault. {error}")
    try:
        clocks.off_by(0)
        found["hours_off"] = clocks.drawn(seed)
        say(f"Clock skew of the hosts, in hours: {found['hours_off']}")
    except Unavailable as error:
        say(f"Running without clock skew. {error}")
    return found


def main(argv: Sequence[str] | None = None) -> None:
    args = arguments(argv)
    seed = drawn_seed() if args.seed is None else args.seed
    # This may execute the program again, so it comes before the folder is created.
    machine = {} if args.only_failover else choose_machine_options(args.backend, seed)
    with exit_if_aborted(), run_folder("chaos", args.keep) as folder:
        report = (
            Report([], [], 0)
            if args.only_failover
            else _run_fault_phase(args, seed, folder, machine)
        )
        if args.backend in REPLICATED_BACKENDS and not args.fault:
            report.found += _run_failover_phase(args, seed, folder / "failover")
        sys.exit(1 if report.found else ABORTED if report.unfinished else 0)


def _run_fault_phase(
    args: argparse.Namespace, seed: int, folder: Path, machine: dict[str, Any]
) -> Report:
    length = f"{args.times} faults" if args.times else f"at least {args.seconds:.0f} s"
    say(f"Running the chaos test on {args.backend} for {length} (seed {seed}).")
    with system(
        args.backend,
        folder,
        seed=seed,
        workload=ChaosWorkload(),
        broken=args.broken,
        options=args.server_option,
        **machine,
    ) as deployment:
        on_disk = ON_SMALL_DISKS if "small_disk" in machine else {}
        names = args.fault or [*FAULTS_BY_BACKEND[args.backend], *on_disk]
        report = run_faults(
            deployment,
            for_times(names, args.times, seed)
            if args.times
            else for_seconds(names, args.seconds, seed),
            keep_going=True,
        )
    if not report.answers:
        report.found.append(Violation("enough_work", "No event got the answer to a question."))
    for saved in ("steps", "answers"):
        if not report.count_claims(saved):
            report.found.append(Violation("enough_work", f"No claim returned saved {saved}."))
    if not report.exhausted_bad_events:
        report.found.append(Violation("enough_work", "No bad callback event used its attempts."))
    for line in report.lines():
        say(line)
    return report


def _run_failover_phase(args: argparse.Namespace, seed: int, folder: Path) -> list[Violation]:
    say(f"Testing failovers to an asynchronous replica on {args.backend} (seed {seed}).")
    rounds = 1 + int(args.seconds // SECONDS_PER_FAILOVER_ROUND)
    folder.mkdir()
    found = run_failovers(args.backend, folder, seed=seed, rounds=rounds, broken=args.broken)
    say(f"Violations in failovers: {_format_counts(Counter(v.rule for v in found))}")
    for violation in found[:SHOWN]:
        say(f"  {violation.rule}: {violation.detail}")
    return found


if __name__ == "__main__":
    main()
