"""Estimate the machines that a workload needs, and find its first limit.

This is arithmetic on assumed costs, plus a small simulation with a fixed seed. It starts no
servers. docs/explanation/scaling.md explains the model.
"""

from __future__ import annotations

import argparse
import math
import random
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, fields
from operator import itemgetter

DAY_SECONDS = 86_400
SEED = 20
DEFAULT_RANGE = (0.001, 1e15)
OPTION_RANGES = {
    "peak": (1, 1e6),
    "full": (0.01, 1),
    **dict.fromkeys(
        ("streams", "events_a_day", "payload_bytes", "unsettled_hours", "log_days"), (0, 1e15)
    ),
}
MAX_INBOX_UTILIZATION = 0.8
"""Above this, publishers to one inbox wait noticeably for each other."""
MAX_NOTIFICATION_SHARE = 0.5
"""The share of its planned CPU time that a web process may spend on reading notifications."""


@dataclass(frozen=True)
class Load:
    """The workload to plan for. Each field is also a command-line option.

    Attributes:
        peak: The peak event rate as a multiple of the daily mean.
        unsettled_hours: How long an event keeps its payload before it is settled.
        log_days: The retention of binary logs.

    """

    agents: int = 1_000_000
    streams: int = 100_000
    events_a_day: float = 1e9
    peak: float = 3.0
    payload_bytes: int = 1_000
    retention_days: float = 30.0
    unsettled_hours: float = 1.0
    log_days: float = 2.0

    @property
    def peak_rate(self) -> float:
        return self.events_a_day / DAY_SECONDS * self.peak


@dataclass(frozen=True)
class Machines:
    """The size of a database primary or web node. `full` is the utilization to plan for."""

    cores: int = 16
    disk_tb: float = 4.0
    full: float = 0.5


@dataclass(frozen=True)
class Costs:
    """Round figures for slow cores: CPU microseconds, bytes and events per second.

    They come from `bench.one_inbox` on MySQL and a 2 GHz Xeon. Each event has its own publish
    request, idempotency key, ordering key and result. Claims and acks come in batches of ten.

    Attributes:
        notifications_per_event: A request writes one for each inbox, so batches lower this.
        notification_web_us: What every web process spends on each notification of its installation.
        notification_database_us: What the database spends on sending it to one process.
    """

    database_us: float = 2_600.0
    web_us: float = 5_100.0
    notifications_per_event: float = 1.0
    notification_web_us: float = 19.0
    notification_database_us: float = 2.0
    empty_database_us: float = 2_600.0
    empty_web_us: float = 5_600.0
    inbox_rate: float = 310.0
    batched_inbox_rate: float = 2_600.0
    # The sizes exclude the payload, which a project without kept payloads deletes on completion.
    live_bytes: float = 1_900.0
    archived_bytes: float = 940.0
    logged_bytes: float = 2_900.0
    stream_kib: float = 22.0
    streams_per_process: int = 10_000
    idle_poll_seconds: float = 300.0


@dataclass(frozen=True)
class Plan:
    """The resources that a workload needs."""

    peak_rate: float
    installations: int
    web_cores: float
    notification_cores: float
    web_nodes: int
    stream_memory_gib: float
    groups_by_writer: float
    groups_by_disk: float
    live_tb: float
    archived_tb_a_day: float
    logged_tb_a_day: float

    @property
    def groups(self) -> int:
        """The number of database servers that accept writes. Each also needs two replicas."""
        return math.ceil(max(self.groups_by_writer, self.groups_by_disk, self.installations))


def plan(load: Load, costs: Costs, machines: Machines) -> Plan:
    """Compute the resources for a workload."""
    polls = max(0, load.agents - load.streams) / costs.idle_poll_seconds
    web = load.peak_rate * costs.web_us + polls * costs.empty_web_us
    database = load.peak_rate * costs.database_us + polls * costs.empty_database_us
    usable = machines.cores * machines.full
    installations = max(1, math.ceil(load.peak_rate / _max_installation_rate(costs, machines)))
    notification_rate = load.peak_rate * costs.notifications_per_event / installations
    reading = notification_rate * costs.notification_web_us / 1e6  # In cores, for each process.
    processes = max(web / 1e6 / (machines.full - reading), load.streams / costs.streams_per_process)
    database += processes * notification_rate * costs.notification_database_us
    payload_byte_days = load.unsettled_hours / 24 * load.payload_bytes
    byte_days = load.retention_days * costs.live_bytes + payload_byte_days
    live_tb = load.events_a_day * byte_days / 1e12
    # The payload is logged twice: when it is inserted and when it is deleted.
    logged_tb = load.events_a_day * (costs.logged_bytes + 2 * load.payload_bytes) / 1e12
    disk_tb = live_tb + load.log_days * logged_tb
    return Plan(
        peak_rate=load.peak_rate,
        installations=installations,
        web_cores=web / 1e6 + processes * reading,
        notification_cores=processes * reading,
        web_nodes=math.ceil(processes / machines.cores),
        stream_memory_gib=load.streams * costs.stream_kib / 2**20,
        groups_by_writer=database / 1e6 / usable,
        groups_by_disk=disk_tb / (machines.disk_tb * machines.full),
        live_tb=live_tb,
        archived_tb_a_day=load.events_a_day * costs.archived_bytes / 1e12,
        logged_tb_a_day=logged_tb,
    )


def _max_installation_rate(costs: Costs, machines: Machines) -> float:
    """Return the events per second at which notifications use up their share of each process."""
    per_event_us = costs.notifications_per_event * costs.notification_web_us
    budget_us = MAX_NOTIFICATION_SHARE * machines.full * 1e6
    return budget_us / per_event_us if per_event_us else math.inf


def limits(load: Load, costs: Costs, machines: Machines) -> list[tuple[str, float]]:
    """Return the limits that more machines cannot raise, as (name, events per day), lowest first."""
    group = machines.cores * machines.full * 1e6 / costs.database_us
    rates = [
        ("One inbox, batches of 1", costs.inbox_rate * MAX_INBOX_UTILIZATION),
        ("One inbox, batches of 100", costs.batched_inbox_rate * MAX_INBOX_UTILIZATION),
        ("One MySQL primary", group),
        ("One installation, any database", _max_installation_rate(costs, machines)),
    ]
    return [
        (name, rate * DAY_SECONDS / load.peak) for name, rate in sorted(rates, key=itemgetter(1))
    ]


def p99_wait_ms(rate: float, utilization: float, *, calls: int = 50_000) -> float:
    """Simulate publishers queueing for one inbox that handles `rate` requests per second (M/D/1)."""
    rng = random.Random(SEED)
    service = 1.0 / rate
    waits, wait = [], 0.0
    for _ in range(calls):
        waits.append(wait)
        wait = max(0.0, wait + service - rng.expovariate(rate * utilization))
    return 1000 * sorted(waits)[int(0.99 * calls)]


def format_report(load: Load, costs: Costs, machines: Machines) -> Iterator[str]:
    needed = plan(load, costs, machines)
    yield f"{load.agents:,} agents, {load.streams:,} streams, {load.events_a_day:,.0f} events/day"
    yield _row("Peak rate", f"{needed.peak_rate:,.0f}", "events/s")
    yield _row("Installations, at least", f"{needed.installations}")
    yield _row("Web servers", f"{needed.web_nodes}", f"({needed.web_cores:,.0f} busy cores)")
    yield _row("  reading notifications", f"{needed.notification_cores:,.0f}", "of these cores")
    yield _row("Memory for streams", f"{needed.stream_memory_gib:.1f}", "GiB")
    yield _row("Database writers", f"{needed.groups}", "(plus 2 replicas each)")
    yield _row("  needed for CPU", f"{needed.groups_by_writer:.1f}", f"({machines.cores} cores)")
    yield _row("  needed for disk", f"{needed.groups_by_disk:.1f}", f"({machines.disk_tb:g} TB)")
    yield _row("Inbox storage", f"{needed.live_tb:.1f}", f"TB for {load.retention_days:g} days")
    yield _row(
        "Binary log", f"{needed.logged_tb_a_day:.1f}", f"TB/day, kept {load.log_days:g} days"
    )
    yield _row("Archive", f"{needed.archived_tb_a_day:.2f}", "TB/day, until pruned")
    yield "\nMaximum events per day"
    for name, events in limits(load, costs, machines):
        yield _row(name, f"{events:,.0f}")
    yield f"\nPublish delay (p99) for an inbox that can handle {costs.inbox_rate:g} requests/s"
    for busy in (0.5, 0.8, 0.9, 0.95):
        yield _row(f"At {busy:.0%} load", f"{p99_wait_ms(costs.inbox_rate, busy):,.0f}", "ms")


def _row(name: str, value: str, unit: str = "") -> str:
    return f"  {name:<32}{value:>12} {unit}".rstrip()


def main(argv: Sequence[str] | None = None) -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.scale", description=__doc__)
    for field in (*fields(Load), *fields(Costs), *fields(Machines)):
        option = "--" + field.name.replace("_", "-")
        parser.add_argument(
            option, type=type(field.default), default=field.default, help="default: %(default)g"
        )
    args = parser.parse_args(argv)
    for name, value in vars(args).items():
        lowest, highest = OPTION_RANGES.get(name, DEFAULT_RANGE)
        if not lowest <= value <= highest:
            option = "--" + name.replace("_", "-")
            parser.error(f"{option} is {value:g}. Use a number from {lowest:g} to {highest:g}.")
    load, costs, machines = (
        cls(**{field.name: getattr(args, field.name) for field in fields(cls)})
        for cls in (Load, Costs, Machines)
    )
    print(*format_report(load, costs, machines), sep="\n")


if __name__ == "__main__":
    main()
