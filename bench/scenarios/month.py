"""Compare the CPU time of each operation on a small and on a large month of history.

Each history is written to SQLite. `restante db copy` then takes it to the other databases.
"""

from __future__ import annotations

import sqlite3
import tempfile
from contextlib import closing
from pathlib import Path

from bench import report
from bench.harness import month_costs
from bench.harness.databases import Backend, SQLiteFolder
from bench.harness.month import write_month
from bench.harness.month_costs import PLAIN_POLL, SETTINGS, Costs, Installation
from bench.harness.month_search import search_in_browser
from bench.harness.scenario import Context, Outcome, Result, Target
from tests.support.serving import RestanteCommand
from tests.support.world import open_world

PAYLOAD_BYTES, LARGE_PAYLOAD_BYTES = 1_000, 20_000
BUFFER_POOL_BYTES = 128 * 2**20
"""MariaDB's default, which the deployment guide does not change."""
MAX_GROWTH = 2.0
"""How much more a request, page or job may cost with ten times the history."""
NOISE_SECONDS = 0.005
"""Growth is calculated as if every operation cost at least this much."""
MAX_GROWTH_PER_EVENT = 1.5
MAX_POLL_RATIO = 1.5
MAX_FILE_RATIO = 1.3


def run(context: Context) -> Outcome:
    sizes = context.size((50_000, 500_000), short=(2_000, 20_000))
    for backend in context.backends:
        if backend.kind != "sqlite":
            backend.execute(f"SET GLOBAL innodb_buffer_pool_size = {BUFFER_POOL_BYTES}")
    small, large = (_measure_size(context, events) for events in sizes)
    with tempfile.TemporaryDirectory(dir=context.folder) as folder:
        _write_history(Path(folder), sizes[0], LARGE_PAYLOAD_BYTES)
        large_payloads = _measure_file(Path(folder), sizes[0], LARGE_PAYLOAD_BYTES)
    results = {"sizes": [small, large], "files": [large.pop("file"), large_payloads]}
    del small["file"]
    print(report.format_month(results))
    return Outcome(results, _list_targets(results))


def _measure_size(context: Context, events: int) -> Result:
    with tempfile.TemporaryDirectory(dir=context.folder) as name:
        folder = Path(name)
        source = _write_history(folder, events, PAYLOAD_BYTES)
        result: Result = {"events": events, "file": _measure_file(folder, events, PAYLOAD_BYTES)}
        copies = [_copy(source, each) for each in context.backends if each.kind != "sqlite"]
        for site, long_costs in [(source, {}), *copies]:
            print(f"Measuring {events:,} events on {site.backend.kind}")
            with site.open() as world:
                quick = month_costs.measure_jobs(site, world)
                quick |= month_costs.measure_requests(site, world)
                quick |= month_costs.measure_pages(site, world)
                quick |= month_costs.measure_polls(site, world)
            quick |= month_costs.measure_quick_commands(site)
            search = search_in_browser(site)
            long_costs.update(month_costs.measure_long_operations(site))
            result[site.backend.kind] = {
                "quick": _round(quick),
                "long": _round(long_costs),
                "search": search,
            }
    return result


def _write_history(folder: Path, events: int, payload_bytes: int) -> Installation:
    print(f"Writing {events:,} events of {payload_bytes:,} bytes")
    backend = SQLiteFolder(folder)
    url = backend.create_database("month")
    RestanteCommand(url).upgrade()
    with open_world(url, dict(SETTINGS), populate=False) as world:
        return Installation(backend, url, folder, write_month(world, events, payload_bytes))


def _measure_file(folder: Path, events: int, payload_bytes: int) -> Result:
    """Return the size of the SQLite file, and its size after VACUUM."""
    file, compact = folder / "month.db", folder / "compact.db"
    with closing(sqlite3.connect(file)) as connection:
        connection.execute("PRAGMA wal_checkpoint(TRUNCATE)")
        connection.execute("VACUUM INTO ?", (str(compact),))
    sizes = {"bytes": file.stat().st_size, "compact_bytes": compact.stat().st_size}
    compact.unlink()
    return {"events": events, "payload_bytes": payload_bytes, **sizes}


def _copy(source: Installation, backend: Backend) -> tuple[Installation, Costs]:
    """Copy the history to a database server. Return the copy, and the CPU time of copying."""
    url = backend.create_database(f"month_{source.month.events}")
    target = Installation(backend, url, source.folder, source.month)
    target.run("db", "upgrade")
    return target, {"`db copy`": target.measure_once(lambda: source.run("db", "copy", "--to", url))}


def _round(costs: Costs) -> Costs:
    return {name: round(seconds, 5) for name, seconds in costs.items()}


def _list_targets(results: Result) -> list[Target]:
    small, large = results["sizes"]
    scale = large["events"] / small["events"]
    targets = []
    for kind in report.list_month_kinds(results):
        for group, bound, divisor, meaning in (
            ("quick", MAX_GROWTH, 1, "growth of a request, page or job"),
            ("long", MAX_GROWTH_PER_EVENT, scale, "growth of a long operation, per event"),
        ):
            growths = {
                name: seconds / divisor / max(small[kind][group][name], NOISE_SECONDS)
                for name, seconds in large[kind][group].items()
            }
            worst = max(growths, key=growths.__getitem__)
            targets.append(
                Target(f"{kind}: largest {meaning}", growths[worst], bound, detail=worst)
            )
        costs = large[kind]["quick"]
        poll = max(seconds for name, seconds in costs.items() if name.startswith(f"{PLAIN_POLL} "))
        name = f"{kind}: poll of a filtered list vs the plain list"
        targets.append(Target(name, poll / costs[PLAIN_POLL], MAX_POLL_RATIO))
        failed = large[kind]["search"]["failed"]
        targets.append(Target(f"{kind}: failed publishes during a search", failed, 0))
    for file in results["files"]:
        name = f"sqlite: file size vs after VACUUM, payloads of {file['payload_bytes']:,} bytes"
        targets.append(Target(name, file["bytes"] / file["compact_bytes"], MAX_FILE_RATIO))
    return targets
