"""Compare the CPU time of each operation on a small and on a large month of history.

Each history is written to SQLite. `restante db copy` then takes it to the other databases.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path

from bench import report
from bench.harness import month_costs
from bench.harness.databases import Backend, SQLiteFolder
from bench.harness.month import write_month
from bench.harness.month_costs import PLAIN_POLL, SETTINGS, Costs, Installation
from bench.harness.month_search import search_in_browser
from bench.harness.scenario import Context, Outcome, Result, Target
from restante.operations import epochs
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
    sources = [_write_history(context, events, PAYLOAD_BYTES) for events in sizes]
    with_large_payloads = _write_history(context, sizes[0], LARGE_PAYLOAD_BYTES)
    files = [
        _measure_file(sources[1], PAYLOAD_BYTES),
        _measure_file(with_large_payloads, LARGE_PAYLOAD_BYTES),
    ]
    results = {"sizes": [{"events": events} for events in sizes], "files": files}
    # SQLite comes last, because its measurements delete the history that the others copy.
    for backend in context.backends:
        if backend.kind != "sqlite":
            backend.execute(f"SET GLOBAL innodb_buffer_pool_size = {BUFFER_POOL_BYTES}")
            sites, copy_costs = zip(*(_copy(source, backend) for source in sources), strict=True)
            _measure(sites, copy_costs, results["sizes"])
    _measure(sources, [{}, {}], results["sizes"])
    print(report.format_month(results))
    return Outcome(results, list_targets(results))


def _measure(
    sites: Sequence[Installation], copy_costs: Sequence[Costs], results: Sequence[Result]
) -> None:
    """Measure both histories on one kind of database, and add that to the result of each size."""
    kind = sites[0].backend.kind
    print(f"Measuring on {kind}")
    quick_costs = month_costs.measure_in_turn(sites)
    for site, quick, copying, result in zip(sites, quick_costs, copy_costs, results, strict=True):
        search = search_in_browser(site)
        long = copying | month_costs.measure_long_operations(site)
        result[kind] = {"quick": _round(quick), "long": _round(long), "search": search}


def _write_history(context: Context, events: int, payload_bytes: int) -> Installation:
    print(f"Writing {events:,} events of {payload_bytes:,} bytes")
    folder = context.folder / f"month-{events}-{payload_bytes}"
    folder.mkdir(mode=0o700)
    backend = SQLiteFolder(folder)
    url = backend.create_database("month")
    RestanteCommand(url).upgrade()
    with open_world(url, dict(SETTINGS), populate=False) as world:
        return Installation(backend, url, folder, write_month(world, events, payload_bytes))


def _measure_file(site: Installation, payload_bytes: int) -> Result:
    """Return the size of the SQLite file, and its size after VACUUM."""
    file, compact = site.folder / "month.db", site.folder / "compact.db"
    with closing(sqlite3.connect(file)) as connection:
        connection.execute("PRAGMA wal_checkpoint(TRUNCATE)")
        connection.execute("VACUUM INTO ?", (str(compact),))
    sizes = {"bytes": file.stat().st_size, "compact_bytes": compact.stat().st_size}
    compact.unlink()
    return {"events": site.month.events, "payload_bytes": payload_bytes, **sizes}


def _copy(source: Installation, backend: Backend) -> tuple[Installation, Costs]:
    """Copy the history to a database server. Return the copy, and the CPU time of copying."""
    url = backend.create_database(f"month_{source.month.events}")
    target = Installation(backend, url, source.folder, source.month)
    target.run("db", "upgrade")
    seconds = target.measure_once(lambda: source.run("db", "copy", "--to", url))
    # The source is measured too, so its server must still start.
    epochs.forget_move(Path(source.settings["RESTANTE_INSTANCE"]), source.url)
    return target, {"`db copy`": seconds}


def _round(costs: Costs) -> Costs:
    return {name: round(seconds, 5) for name, seconds in costs.items()}


def list_targets(results: Result) -> list[Target]:
    """Compare the two sizes. Of each group of operations, the one that grew most is the target."""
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
