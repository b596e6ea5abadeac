"""Estimate the machines that a workload needs, and find its first limit.

This is arithmetic on assumed costs, plus two small simulations with a fixed seed. It starts no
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
MAX_INBOX_UTILIZATION = 0.8
"""Above this, publishers to one inbox wait noticeably for each other."""


@dataclass(frozen=True)
class Load:
    """The workload to plan for. Each field is also a command-line option.

    Attributes:
        peak: The peak event rate as a multiple of the daily mean.
        unsettled_hours: How long an event keeps its payload before it is settled.
        log_days: The retention of binary logs.
        skew: The Zipf exponent of the tenant sizes.

    """

    agents: int = 1_000_000
    streams: int = 100_000
    events_a_day: float = 1e9
    peak: float = 3.0
    payload_bytes: int = 1_000
    retention_days: float = 30.0
    unsettled_hours: float = 1.0
    log_days: float = 2.0
    tenants: int = 10_000
    skew: float = 0.8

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

    They assume one publish request per event, and claims and acks in batches of ten.
    """

    database_us: float = 2_000.0
    web_us: float = 4_000.0
    empty_database_us: float = 2_500.0
    empty_web_us: float = 4_000.0
    inbox_rate: float = 350.0
    batched_inbox_rate: float = 5_000.0
    # The sizes exclude the payload, which is deleted when the event completes.
    live_bytes: float = 1_200.0
    archived_bytes: float = 800.0
    logged_bytes: float = 2_000.0
    stream_kib: float = 22.0
    streams_per_process: int = 10_000
    idle_poll_seconds: float = 300.0


@dataclass(frozen=True)
class Plan:
    """The resources that a workload needs."""

    peak_rate: float
    web_cores: float
    web_nodes: int
    stream_memory_gib: float
    groups_by_writer: float
    groups_by_disk: float
    live_tb: float
    archived_tb_a_day: float
    logged_tb_a_day: float

    @property
    def groups(self) -> int:
        """The number of replication groups. Each has three members and one writer."""
        return math.ceil(max(self.groups_by_writer, self.groups_by_disk))


def plan(load: Load, costs: Costs, machines: Machines) -> Plan:
    """Compute the resources for a workload."""
    polls = (load.agents - load.streams) / costs.idle_poll_seconds
    web = load.peak_rate * costs.web_us + polls * costs.empty_web_us
    database = load.peak_rate * costs.database_us + polls * costs.empty_database_us
    usable = machines.cores * machines.full
    processes = max(web / 1e6 / machines.full, load.streams / costs.streams_per_process)
    payload_byte_days = load.unsettled_hours / 24 * load.payload_bytes
    byte_days = load.retention_days * costs.live_bytes + payload_byte_days
    live_tb = load.events_a_day * byte_days / 1e12
    # The payload is logged twice: when it is inserted and when it is deleted.
    logged_tb = load.events_a_day * (costs.logged_bytes + 2 * load.payload_bytes) / 1e12
    disk_tb = live_tb + load.log_days * logged_tb
    return Plan(
        peak_rate=load.peak_rate,
        web_cores=web / 1e6,
        web_nodes=math.ceil(processes / machines.cores),
        stream_memory_gib=load.streams * costs.stream_kib / 2**20,
        groups_by_writer=database / 1e6 / usable,
        groups_by_disk=disk_tb / (machines.disk_tb * machines.full),
        live_tb=live_tb,
        archived_tb_a_day=load.events_a_day * costs.archived_bytes / 1e12,
        logged_tb_a_day=logged_tb,
    )


def limits(load: Load, costs: Costs, machines: Machines) -> list[tuple[str, float]]:
    """Return the limits that more machines cannot raise, as (name, events per day), lowest first."""
    group = machines.cores * machines.full * 1e6 / costs.database_us
    rates = [
        ("One inbox, batches of 1", costs.inbox_rate * MAX_INBOX_UTILIZATION),
        ("One inbox, batches of 100", costs.batched_inbox_rate * MAX_INBOX_UTILIZATION),
        ("One tenant (one primary)", group),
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


def tenant_shares(load: Load) -> list[float]:
    """Return each tenant's fraction of the load, largest first."""
    sizes = [1 / rank**load.skew for rank in range(1, load.tenants + 1)]
    total = sum(sizes)
    return [size / total for size in sizes]


def imbalance(sizes: Sequence[float], groups: int, *, by_size: bool, months: int = 0) -> float:
    """Place tenants on groups, and return the busiest group's load relative to the mean.

    Args:
        sizes: The load of each tenant, largest first.
        groups: The number of replication groups.
        by_size: Put each tenant on the least loaded group. Otherwise pick at random, like a hash.
        months: After placement, change each tenant's load by up to 20% this many times.

    """
    rng = random.Random(SEED)
    loads, placement = [0.0] * groups, []
    for size in sizes:
        placement.append(loads.index(min(loads)) if by_size else rng.randrange(groups))
        loads[placement[-1]] += size
    for _ in range(months):
        sizes = [size * rng.uniform(0.8, 1.2) for size in sizes]
    loads = [0.0] * groups
    for size, group in zip(sizes, placement, strict=True):
        loads[group] += size
    return max(loads) * groups / sum(sizes)


def format_report(load: Load, costs: Costs, machines: Machines) -> Iterator[str]:
    needed = plan(load, costs, machines)
    yield f"{load.agents:,} agents, {load.streams:,} streams, {load.events_a_day:,.0f} events/day"
    yield _row("Peak rate", f"{needed.peak_rate:,.0f}", "events/s")
    yield _row("Web servers", f"{needed.web_nodes}", f"({needed.web_cores:,.0f} busy cores)")
    yield _row("Memory for streams", f"{needed.stream_memory_gib:.1f}", "GiB")
    yield _row("Database clusters", f"{needed.groups}", "(3 servers each)")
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
    sizes = tenant_shares(load)
    yield f"\nLoad relative to the average cluster, with {load.tenants:,} tenants"
    yield _row("Largest tenant alone", f"{sizes[0] * needed.groups:.2f}")
    for name, by_size, months in (
        ("Busiest cluster, placed by hash", False, 0),
        ("Busiest cluster, placed by load", True, 0),
        ("The same, one year later", True, 12),
    ):
        yield _row(name, f"{imbalance(sizes, needed.groups, by_size=by_size, months=months):.2f}")


def _row(name: str, value: str, unit: str = "") -> str:
    return f"  {name:<32}{value:>12} {unit}".rstrip()


def main(argv: Sequence[str] | None = None) -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.scale", description=__doc__)
    for field in (*fields(Load), *fields(Costs), *fields(Machines)):
        option = "--" + field.name.replace("_", "-")
        parser.add_argument(option, type=type(field.default), default=field.default)
    args = parser.parse_args(argv)
    load, costs, machines = (
        cls(**{field.name: getattr(args, field.name) for field in fields(cls)})
        for cls in (Load, Costs, Machines)
    )
    print(*format_report(load, costs, machines), sep="\n")


if __name__ == "__main__":
    main()
