"""Check that operations are as fast in large inboxes and tenants as in a small inbox.

This also runs the test suite's query guards (rows touched, query plans) on the largest inbox.
"""

from __future__ import annotations

import random
import shutil
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from functools import partial
from itertools import islice
from statistics import median

from sqlalchemy import select

from bench.baselines import sql
from bench.baselines.sql import PROJECT
from bench.harness.clients import EngineClient, build_producer, generate_payloads
from bench.harness.scenario import Context, Outcome, Result, Target
from bench.harness.seed import clone_agent, without_fsync
from bench.harness.servers import AGENT_SCOPES
from bench.harness.tables import EVENTS
from restante.accounts.agents import create_agent
from restante.accounts.projects import create_project, load_projects
from restante.accounts.tenants import create_tenant
from restante.context import EngineContext, Limits
from restante.inbox.leasing.in_flight import InFlightEstimator
from restante.inbox.read import ReadRequest, read_page
from restante.session import Session
from restante.storage.engine import make_engine
from restante.storage.ids import new_id
from restante.storage.tables import inbox as inbox_tables
from restante.storage.transaction import Database
from testkit.factories import AgentInbox, Tenant
from testkit.large_inbox import Amounts, Large, fill
from testkit.plans import cost_of, faults
from testkit.row_budgets import GUARDS
from testkit.servers import Server

MAX_SLOWDOWN = 1.3
MAX_SNAPSHOT_SLOWDOWN = 3.0
OPERATIONS = ("publish", "claim", "settle", "read")
BATCH = 10
WARMUP_SAMPLES = 5
SMALL = Amounts(1_000, 0, 0, 0, 0, 0)
"""The reference inbox: 1,000 completed events and nothing else."""
AGENT_COUNTS = (100, 10_000)
SNAPSHOT_EVENTS = 20_000
PRIORITY = 2
"""New events are claimed before the backlog, whose ordering keys would make a claim cost more."""
ROW_BYTES = 1_200
BACKLOG_EVENTS = 600_000


def run(context: Context) -> Outcome:
    scale = context.size(1, short=0.05)
    counts = sorted(int(int(count) * scale) for count in context.args.rows.split(","))
    sizes = [replace(Amounts().scaled(scale), completed=count) for count in counts]
    timings, guards, targets = [], [], []
    for server in context.servers:
        server_timings, server_guards = measure(server, sizes, context.size(200, short=60))
        targets += _check_timings(server_timings, MAX_SLOWDOWN)
        for guard in server_guards:
            print(f"  {server.kind} {guard['case']}: {guard['rows']} rows, limit {guard['bound']}")
            for plan in guard["bad_plans"]:
                print(f"    {plan}")
        targets += _check_guards(server.kind, server_guards)
        timings += server_timings
        guards += server_guards
    return Outcome({"timings": timings, "guards": guards}, targets)


def run_snapshot(context: Context) -> Outcome:
    """Time one inbox without an open snapshot, and then with one.

    The two cannot alternate, because a snapshot stops InnoDB's purge in all databases of a server.
    """
    events, samples = context.size(SNAPSHOT_EVENTS, short=1_000), context.size(100, short=20)
    timings = []
    for server in context.servers:
        with ExitStack() as stack:
            inbox = _create_inbox(server, stack, "snapshot", SMALL)
            context.wait_for_idle_cpu()
            (baseline,) = _time_in_rotation([inbox], samples)
            with _open_snapshot(inbox.url):
                inbox.process(events)
                context.wait_for_idle_cpu()
                (held,) = _time_in_rotation([inbox], samples)
        timings += _compare(server.kind, f"a snapshot open for {events:,} events", held, baseline)
    return Outcome({"timings": timings}, list(_check_timings(timings, MAX_SNAPSHOT_SLOWDOWN)))


def _check_timings(timings: Sequence[Result], bound: float) -> Iterator[Target]:
    for timing in timings:
        name = f"{timing['kind']}: {timing['operation']}, {timing['case']}"
        detail = f"{timing['ms']:.2f} vs {timing['baseline_ms']:.2f} ms"
        print(f"  {name}: {timing['ratio']:.2f} ({detail})")
        yield Target(name, timing["ratio"], bound, detail=detail)


class Inbox:
    """An inbox in its own database, in a tenant that has `agents` agents."""

    def __init__(self, url: str, amounts: Amounts, agents: int) -> None:
        self.url, self.amounts = url, amounts
        engine = make_engine(sql.create_tables(url), slots=2, read_timeout_seconds=300)
        limits = Limits(max_pending=100_000_000)
        # The server also estimates the events in flight, instead of counting them in every claim.
        context = EngineContext(limits=limits, in_flight=InFlightEstimator())
        self.database = Database(engine, context=context)
        self.client = client = self.database.run(self._create_client)
        self._payloads = generate_payloads(9)
        client.publish(list(islice(self._payloads, BATCH)), priority=PRIORITY)
        claimed = client.claim(BATCH)
        with engine.connect() as connection:
            agent_id, project_id = client.agent.id, client.project.id
            fill(connection, agent_id, amounts, project_id=project_id, elsewhere_id=new_id())
            clone_agent(connection, agent_id, agents - 1)
        client.ack(claimed)

    def time_operations(self) -> dict[str, float]:
        """Publish, claim and settle one batch, then read a page. Return the seconds for each."""
        bodies = list(islice(self._payloads, BATCH))
        start = time.perf_counter()
        self.client.publish(bodies, priority=PRIORITY)
        published_at = time.perf_counter()
        claimed = self.client.claim(BATCH)
        claimed_at = time.perf_counter()
        self.client.ack(claimed)
        settled_at = time.perf_counter()
        if len(claimed) != BATCH:
            raise RuntimeError(f"A claim returned {len(claimed)} events instead of {BATCH}.")
        return {
            "publish": published_at - start,
            "claim": claimed_at - published_at,
            "settle": settled_at - claimed_at,
            "read": self._time_random_read(),
        }

    def process(self, count: int) -> None:
        """Publish, claim and settle `count` events."""
        for _ in range(0, count, 100):
            self.client.publish(list(islice(self._payloads, 100)), priority=PRIORITY)
            self.client.ack(self.client.claim(100))

    def _time_random_read(self) -> float:
        agent, table = self.client.agent, inbox_tables.inbox
        with self.database.engine.connect() as connection:
            head = connection.scalar(select(table.c.head).where(table.c.recipient_id == agent.id))
        cursor = int(random.random() * 0.8 * max(0, head - 2 * BATCH))
        request = ReadRequest(projects=(self.client.project,), limit=BATCH, after_cursor=cursor)
        start = time.perf_counter()
        self.database.run(lambda session: read_page(session, agent, request))
        return time.perf_counter() - start

    def _create_client(self, session: Session) -> EngineClient:
        tenant = create_tenant(session, "bench", require_signatures=False)
        create_project(session, tenant.id, PROJECT)
        agent = create_agent(session, tenant.id, name="bench", grants=AGENT_SCOPES)
        producer = build_producer(tenant.id, new_id(), load_projects(session, tenant.id))
        return EngineClient(self.database, producer, agent.id)


def measure(
    server: Server, sizes: Sequence[Amounts], samples: int
) -> tuple[list[Result], list[Result]]:
    """Return the timings for all cases, and the guard results for the last inbox in `sizes`."""
    _check_disk_space(server, sizes)
    with ExitStack() as stack:
        create = partial(_create_inbox, server, stack)
        small = create("small", SMALL)
        large = {f"{s.completed:,} events": create(f"large_{s.completed}", s) for s in sizes}
        crowded = {f"{n:,} agents": create(f"agents_{n}", SMALL, n) for n in AGENT_COUNTS}
        cases = large | crowded
        baseline, *medians = _time_in_rotation([small, *cases.values()], samples)
        timings = []
        for case, case_ms in zip(cases, medians, strict=True):
            timings += _compare(server.kind, case, case_ms, baseline)
        return timings, list(_run_guards(server.kind, list(large.values())[-1]))


def _create_inbox(
    server: Server, stack: ExitStack, name: str, amounts: Amounts, agents: int = 1
) -> Inbox:
    with without_fsync(server):
        inbox = Inbox(server.create_database(f"bench_{name}"), amounts, agents)
    stack.callback(inbox.client.close)
    return inbox


def _time_in_rotation(inboxes: Sequence[Inbox], samples: int) -> list[dict[str, float]]:
    """Return each inbox's median milliseconds per operation."""
    rounds = [
        [inbox.time_operations() for inbox in inboxes] for _ in range(WARMUP_SAMPLES + samples)
    ]
    return [
        {name: 1000 * median(timing[name] for timing in timings) for name in OPERATIONS}
        for timings in zip(*rounds[WARMUP_SAMPLES:], strict=True)
    ]


def _compare(
    kind: str, case: str, case_ms: dict[str, float], baseline_ms: dict[str, float]
) -> Iterator[Result]:
    for operation in OPERATIONS:
        ms, baseline = case_ms[operation], baseline_ms[operation]
        labels = {"kind": kind, "operation": operation, "case": case}
        yield {**labels, "baseline_ms": baseline, "ms": ms, "ratio": ms / baseline}


def _run_guards(kind: str, inbox: Inbox) -> Iterator[Result]:
    client, database = inbox.client, inbox.database
    tenant = Tenant(database, client.agent.tenant_id, {PROJECT: client.project}, client.producer)
    large = Large(AgentInbox(database, tenant, client.agent), inbox.amounts, PROJECT)
    for operation, build_guards in GUARDS.items():
        for guard in build_guards(large):
            cost = cost_of(database, guard.work)
            bad_steps = faults(database.engine, cost, sorts=guard.sorts)
            yield {
                "kind": kind,
                "operation": operation,
                "case": guard.case,
                "rows": cost.rows,
                "bound": guard.rows,
                "bad_plans": [f"{s.access} of {s.table}: {s.statement}" for s in bad_steps],
            }


def _check_guards(kind: str, results: Sequence[Result]) -> Iterator[Target]:
    """Yield two targets per operation: its worst row count, and its number of bad query plans."""
    for operation in dict.fromkeys(result["operation"] for result in results):
        guards = [result for result in results if result["operation"] == operation]
        worst = max(guards, key=lambda guard: guard["rows"] / guard["bound"])
        name = f"{kind}: rows touched by {operation} vs its bound"
        detail = f"{worst['case']}: {worst['rows']} of {worst['bound']}"
        yield Target(name, worst["rows"] / worst["bound"], 1, detail=detail)
        name = f"{kind}: plans of {operation} that scan, merge or sort"
        yield Target(name, sum(len(guard["bad_plans"]) for guard in guards), 0)


@contextmanager
def _open_snapshot(url: str) -> Iterator[None]:
    """Hold a consistent snapshot, as a backup does. InnoDB cannot purge old rows meanwhile."""
    with sql.connect(url) as connection, connection.cursor() as cursor:
        cursor.execute("SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ")
        cursor.execute("START TRANSACTION WITH CONSISTENT SNAPSHOT")
        cursor.execute(f"SELECT COUNT(*) FROM {EVENTS}")
        yield


def _check_disk_space(server: Server, sizes: Sequence[Amounts]) -> None:
    """Fail early unless the disk can hold the rows twice, which leaves space for logs."""
    needed = 2 * ROW_BYTES * sum(size.completed + BACKLOG_EVENTS for size in sizes)
    free = shutil.disk_usage(server.folder).free
    if free < needed:
        raise RuntimeError(
            f"The growth scenario needs {needed / 1e9:.0f} GB of disk space, but only "
            f"{free / 1e9:.0f} GB are free."
        )
