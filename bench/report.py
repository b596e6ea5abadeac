"""Write the performance tables and the chart of the documentation from the release's result file.

A page gets the block NAME between the lines `[//]: # (bench.report NAME)` and `[//]: # (end)`.
These are Markdown comments, because the documentation site would display HTML comments.
"""

from __future__ import annotations

import argparse
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from html import escape
from itertools import chain
from pathlib import Path

from bench.harness.databases import NAMES
from bench.harness.scenario import Result
from bench.peers.restante_http import TITLES
from bench.results import Results, load

ROOT = Path(__file__).parents[1]
RELEASE_RESULTS = ROOT / "bench/history/0.1.0.json"
PAGES = (ROOT / "README.md", ROOT / "docs/explanation/performance.md", ROOT / "bench/RESULTS.md")
CHART = ROOT / "docs/images/performance.svg"
CALLBACK_SCENARIOS = ("callback_wake", "callback_idle", "callback_hanging", "callback_timeouts")
SCENARIOS = (
    "alternatives",
    "jobs",
    "worker",
    "steps",
    "outbox_and_callback",
    "utilization",
    *CALLBACK_SCENARIOS,
    "returning",
    "connected",
    "noisy_neighbor",
    "snapshot",
    "idle",
    "month",
)
"""The scenarios that the pages show."""
BLOCK = re.compile(r"(\[//\]: # \(bench\.report (\w+)\)).*?(\[//\]: # \(end\))", re.DOTALL)
CPU_PARTS = ("client", "web", "database")
CHART_WIDTH, BARS_LEFT, BARS_WIDTH, ROW_HEIGHT = 720, 196, 420, 28


def build_files(results: Results) -> dict[Path, str]:
    """Return the text that each page and the chart must have.

    Raises:
        ValueError: A scenario is missing, or a table would mix results from different machines.

    """
    if missing := [name for name in SCENARIOS if name not in results]:
        raise ValueError(f"Results are missing. Add them with --scenarios {','.join(missing)}.")

    def format_block(format_results: Callable[..., str], *names: str) -> str:
        tables = format_results(*(results[name]["results"] for name in names))
        return _join_blocks(tables, format_origin({name: results[name] for name in names}))

    blocks = {
        "summary": format_block(format_summary, "alternatives"),
        "alternatives": format_block(format_alternatives, "alternatives"),
        "worker": format_block(format_worker, "worker"),
        "latency": format_block(format_latency, "worker"),
        "steps": format_block(format_steps, "steps"),
        "outbox_and_callback": format_block(format_outbox_and_callback, "outbox_and_callback"),
        "utilization": format_block(format_utilization, "utilization"),
        "callbacks": format_block(
            lambda *each: format_callbacks(list(chain(*each))), *CALLBACK_SCENARIOS
        ),
        "returning": format_block(format_returning, "returning"),
        "connected": format_block(format_connected, "connected"),
        "noisy_neighbor": format_block(format_noisy_neighbor, "noisy_neighbor"),
        "snapshot": format_block(format_snapshot, "snapshot"),
        "idle": format_block(format_idle, "idle"),
        "month": format_block(format_month, "month"),
        "conditions": _join_blocks(*map(format_conditions, _group_by_machine(results))),
        "jobs": format_block(format_jobs, "jobs"),
        "parallel_job": format_block(format_parallel_job, "jobs"),
    }

    def fill(match: re.Match[str]) -> str:
        start, name, end = match.groups()
        return _join_blocks(start, blocks[name], end)

    pages = {page: BLOCK.sub(fill, page.read_text(encoding="utf-8")) for page in PAGES}
    return pages | {CHART: draw_chart(results["worker"]["results"])}


def format_origin(results: Results) -> str:
    """Format a sentence that says where, when and at which commits scenarios were measured.

    Raises:
        ValueError: The scenarios come from different machines.

    """
    if len(_group_by_machine(results)) > 1:
        raise ValueError(
            "One table would mix results from different machines. "
            f"Measure them on one machine, with --scenarios {','.join(results)}."
        )
    runs = list(results.values())
    machine = "{processors} cores (`{processor}`)".format_map(runs[0]["machine"])
    dates = sorted({(run["measured_at"][:10], run["commit"]) for run in runs})
    commits = " and ".join(f"on {date} at commit `{commit}`" for date, commit in dates)
    return f"Measured with {machine} {commits}."


def format_conditions(results: Results) -> str:
    """Format the software, the load and the targets of the scenarios that one machine ran."""
    runs = list(results.values())
    machine = runs[0]["machine"]
    databases = dict.fromkeys(
        f"{NAMES[kind]} {settings['version'].partition('-')[0]}"
        for run in runs
        for kind, settings in run["servers"].items()
    )
    rounds = " or ".join(map(str, sorted({run["rounds"] for run in runs})))
    stolen = max(run["load"]["stolen_percent"] for run in runs)
    notes = [
        f"Scenarios: {', '.join(f'`{name}`' for name in results)}",
        f"Memory: {machine['memory_gib']} GiB",
        f"Software: Python {machine['python']}, {', '.join(databases)}",
        *_list_peer_versions(runs),
        f"Rounds: {rounds}. Each rate is the median of these interleaved rounds",
        f"CPU time taken by the virtual machine's host (steal time): at most {stolen}%",
    ]
    if shortened := [f"`{name}`" for name, run in results.items() if run["short"]]:
        notes.append(f"Shortened with `--short`: {', '.join(shortened)}")
    return _join_blocks(
        format_origin(results), _format_notes(notes), format_missed_targets(results)
    )


def format_summary(alternatives: Result) -> str:
    """Format the rates and the latency of Restante, Restate and Temporal."""
    return _format_systems(
        alternatives,
        {
            "System": "{system}",
            "Published per second": "{publish[rate]:,}",
            "Handled per second": "{backlog[rate]:,}",
            "Publish to handler": "{wake_ms:.1f} ms",
        },
    )


def format_alternatives(results: Result) -> str:
    """Format the rates, the latency and the server's CPU time, with a column per system."""

    def format_cpu(phase: Result) -> str:
        return f"{sum(phase['cpu_us'].values()) / 1000:.2f} ms"

    cells: dict[str, Callable[[Result], str]] = {
        "Published per second": lambda row: _format_rate(row["publish"]),
        "Handled per second": lambda row: _format_rate(row["backlog"]),
        "Publish to handler": lambda row: format_ms(row["wake_ms"]),
        "Server CPU to accept an event": lambda row: format_cpu(row["publish"]),
        "Server CPU to deliver and complete it": lambda row: format_cpu(row["backlog"]),
    }
    table = _format_table(
        ["Measurement", *(row["system"] for row in results["rows"])],
        [[label, *map(format_cell, results["rows"])] for label, format_cell in cells.items()],
    )
    return _join_blocks(table, _format_notes(results["notes"]))


def format_jobs(results: Result) -> str:
    """Format the rate and the CPU time of steps in a backlog, and the time of one job alone."""
    header = [
        "System",
        "Steps per second",
        "One job alone",
        "Worker CPU per step",
        "Server and database CPU per step",
    ]
    rows = [
        [
            row["system"],
            _format_rate(row),
            format_ms(row["job_ms"]),
            f"{row['cpu_us']['client']:,.0f} µs",
            f"{row['cpu_us'].get('web', 0) + row['cpu_us']['database']:,.0f} µs",
        ]
        for row in results["rows"]
    ]
    return _join_blocks(_format_table(header, rows), _format_notes(results["notes"]))


def format_parallel_job(jobs: Result) -> str:
    """Format the rate of steps in one job that starts them all at once."""
    rows = [[row["system"], _format_rate(row)] for row in jobs["parallel_rows"]]
    table = _format_table(["System", "Parallel steps per second"], rows)
    return _join_blocks(table, _format_notes(jobs["notes"]))


def format_steps(results: Sequence[Result]) -> str:
    """Format the CPU time of saving a step, with a column per database."""
    labels = {
        "progress_ms": "Renew a lease and report progress",
        "first_step_ms": "Save an event's first step",
        "last_step_ms": "Save its thousandth step",
    }
    return _format_table(
        ["CPU time", *(NAMES[result["kind"]] for result in results)],
        [[label, *(f"{each[key]:.2f} ms" for each in results)] for key, label in labels.items()],
    )


def format_worker(results: Result) -> str:
    """Format the rates of the workers and their publishers."""
    table = _format_table(
        ["System", "Handled per second", "CPU µs per handled event", "Published per second"],
        [
            [row["system"], _format_rate(row), _format_cpu(row), f"{row['publish_rate']:,}"]
            for row in results["rows"]
        ],
    )
    return _join_blocks(table, _format_notes(results["notes"]))


def format_latency(worker: Result) -> str:
    """Format the latencies of the workers, beside that of bare Flask on the same database."""
    keys = ("steady_ms", "idle_ms", "floor_ms")
    return _format_table(
        ["System", "Steady flow", "Idle worker", "Idle worker, bare Flask"],
        [
            [row["system"], *(format_ms(row[key]) for key in keys)]
            for row in _list_rows_with_latency(worker)
        ],
    )


def format_outbox_and_callback(results: Sequence[Result]) -> str:
    """Format the rates of the outbox relay and of one callback, by database."""
    rows = [
        [f"{label}, {NAMES[result['kind']]}", _format_rate(result[key]), _format_cpu(result[key])]
        for key, label in (("outbox", "Outbox relay"), ("callback", "Callback"))
        for result in results
    ]
    return _format_table(["Transport", "Events per second", "CPU µs per event"], rows)


def format_utilization(results: Result) -> str:
    """Format each system's utilization, with a column per shape. A failed trial has no figure."""
    rows = [[row["system"], *map(_format_share, row["utilization"])] for row in results["rows"]]
    table = _format_table(["System", *map(_format_shape, results["shapes"])], rows)
    return _join_blocks(table, _format_notes(results["notes"]))


def format_callbacks(results: Sequence[Result]) -> str:
    """Format the results of one or more callback scenarios, with a column per database."""
    labels = {
        "worker_wake_ms": "Time to wake a worker",
        "callback_wake_ms": "Time to wake a callback",
        "hanging_median_ms": "Time to wake a callback while {hanging} endpoints hang",
        "hanging_max_ms": "Slowest event while {hanging} endpoints hang",
        "timeouts_utilization": "Utilization when one slow handler in twenty times out",
        "empty_cpu_cores": "CPU, no callbacks",
        "idle_cpu_cores": "CPU, {callbacks:,} idle callbacks",
    }
    kinds = dict.fromkeys((NAMES[result["kind"]] for result in results), "-")
    rows: dict[str, dict[str, str]] = {}
    for key, label in labels.items():
        for result in results:
            if key in result:
                cell = format_ms(result[key]) if key.endswith("_ms") else f"{result[key]:.1%}"
                rows.setdefault(label.format_map(result), dict(kinds))[NAMES[result["kind"]]] = cell
    return _format_table(
        ["Measurement", *kinds], [[label, *row.values()] for label, row in rows.items()]
    )


def format_returning(results: Result) -> str:
    """Format the times until a returning agent has its first and its last event."""
    return _format_systems(
        results,
        {
            f"{results['events']:,} waiting events": "{system}",
            "First event": "{first_ms:,.0f} ms",
            "Last event": "{last_seconds:,.1f} s",
        },
    )


def format_connected(results: Result) -> str:
    """Format what idle agents cost the server and its database together."""
    return _format_systems(
        results,
        {
            f"{results['agents']:,} idle agents": "{system}",
            "Memory without them": "{empty_memory_mib:,} MiB",
            "Memory": "{memory_mib:,} MiB",
            "CPU": "{cpu_cores:.1%}",
            "Time to wake one": "{wake_ms:.1f} ms",
        },
    )


def format_noisy_neighbor(results: Sequence[Result]) -> str:
    """Format the quiet tenant's latencies and errors, by database, flood and kind of connection."""
    rows = [
        [
            f"{NAMES[result['kind']]}, {name}",
            connection,
            f"{flood[connection]['requests']:,}",
            *(format_ms(flood[connection][key]) for key in ("p50_ms", "p95_ms", "max_ms")),
            f"{flood[connection]['errors']:,}",
        ]
        for result in results
        for name, flood in {"none": result["quiet"], **result["floods"]}.items()
        for connection in ("open", "new")
    ]
    header = ["Flood", "Connection", "Requests", "Median", "95th percentile", "Slowest", "Errors"]
    table = _format_table(header, rows)
    peak_mib = max(result["peak_rss_mib"] for result in results)
    return f"{table}\n\nThe peak memory of a server process was {peak_mib} MiB."


def format_snapshot(results: Sequence[Result]) -> str:
    """Format how many times as long each request takes while a snapshot is open."""
    rows = [
        [
            f"{NAMES[result['kind']]}, a snapshot open for {result['events']:,} events",
            *(f"{result[request]:.1f}" for request in ("publish", "claim", "ack")),
        ]
        for result in results
    ]
    return _format_table(["Time relative to no snapshot", "Publish", "Claim", "Ack"], rows)


def format_idle(results: Sequence[Result]) -> str:
    """Format what a small server and its database need together, with a column per database."""
    states = {
        "one_worker": "CPU, one connected worker",
        "six_events": "CPU, six events a minute",
    }
    rows = [
        [label, *(f"{sum(result['cpu_cores'][state].values()):.1%}" for result in results)]
        for state, label in states.items()
    ]
    rows += [
        ["Memory", *(f"{sum(result['memory_mib'].values()):,} MiB" for result in results)],
        ["Disk space per event", *(f"{result['event_bytes']:,} bytes" for result in results)],
    ]
    size = "{agents:,} agents, {events:,} completed events".format_map(results[0])
    return _format_table([size, *(NAMES[result["kind"]] for result in results)], rows)


def format_month(results: Result) -> str:
    """Format the CPU time of each operation at both sizes, and the size of the SQLite file."""
    columns = [(kind, size) for kind in list_month_kinds(results) for size in results["sizes"]]
    header = [f"{NAMES[kind]}, {size['events']:,}" for kind, size in columns]

    def format_group(group: str, title: str, format_cost: Callable[[float], str]) -> str:
        costs = [size[kind][group] for kind, size in columns]
        names = dict.fromkeys(name for each in costs for name in each)
        rows = [
            [name, *(format_cost(each[name]) if name in each else "-" for each in costs)]
            for name in names
        ]
        return _format_table([title, *header], rows)

    searches = [size[kind]["search"] for kind, size in columns]
    search_rows = [
        [f"By {name}", *(f"{each['seconds'][name]:.1f} s" for each in searches)]
        for name in searches[0]["seconds"]
    ]
    slowest = (format_ms(each["slowest_publish_ms"]) for each in searches)
    search_rows.append(["The slowest publish meanwhile", *slowest])
    files = [
        [
            f"{file['events']:,} events with payloads of {file['payload_bytes']:,} bytes",
            f"{file['bytes'] / 2**20:,.0f} MiB",
            f"{file['compact_bytes'] / 2**20:,.0f} MiB",
        ]
        for file in results["files"]
    ]
    return _join_blocks(
        format_group("quick", "CPU time", lambda seconds: format_ms(1000 * seconds)),
        format_group("long", "CPU time of a long operation", lambda seconds: f"{seconds:,.1f} s"),
        _format_table(["Time to find the oldest event", *header], search_rows),
        _format_table(["SQLite file", "Size", "After `VACUUM`"], files),
    )


def list_month_kinds(results: Result) -> list[str]:
    """Return the databases that the scenario `month` has measured."""
    return [kind for kind in NAMES if kind in results["sizes"][0]]


def format_missed_targets(results: Results) -> str:
    """Count the targets that the scenarios met, and list the others."""
    targets = [target for entry in results.values() for target in entry["targets"]]
    rows = [
        [
            target["name"],
            f"{target['value']:.3f}",
            f"{'at least' if target['at_least'] else 'at most'} {target['bound']:g}",
        ]
        for target in targets
        if not target["met"]
    ]
    count = f"These scenarios met {len(targets) - len(rows)} of their {len(targets)} targets."
    table = _format_table(["Missed target", "Measured", "Goal"], rows) if rows else ""
    return _join_blocks(count, table)


def draw_chart(worker: Result) -> str:
    """Draw the workers' rates and median latencies as an SVG bar chart.

    The image has its own background, so it is readable on light and dark pages. It has no style
    sheet or script, which a content security policy could block.
    """
    panels = (
        ("Events per second while draining a backlog (more is better)", "rate", "{:,.0f}"),
        ("Median time from publish to an idle worker (less is better)", "idle_ms", "{:.1f} ms"),
    )
    rows = _list_rows_with_latency(worker)
    shapes, sentences, y = [], [], 0
    for heading, key, template in panels:
        y += 36
        shapes.append(f'<text x="20" y="{y}" font-size="16" font-weight="600">{heading}</text>')
        largest, values = max(row[key] for row in rows), []
        for row in rows:
            y += ROW_HEIGHT
            system, value = escape(row["system"]), template.format(row[key])
            width = max(1, round(BARS_WIDTH * row[key] / largest))
            color, weight = ("#1d4ed8", 600) if system in TITLES.values() else ("#7b8798", 400)
            values.append(f"{system} {value}")
            shapes.append(
                f'<g font-weight="{weight}">'
                f'<text x="{BARS_LEFT - 10}" y="{y}" text-anchor="end">{system}</text>'
                f'<rect x="{BARS_LEFT}" y="{y - 14}" width="{width}" height="18" fill="{color}"/>'
                f'<text x="{BARS_LEFT + width + 8}" y="{y}">{value}</text></g>'
            )
        sentences.append(f"{heading}: {'; '.join(values)}.")
        y += 12
    height = y + 12
    size = f'width="{CHART_WIDTH - 1}" height="{height - 1}"'
    elements = [
        '<title id="title">One worker with an empty handler</title>',
        f'<desc id="description">{" ".join(sentences)}</desc>',
        f'<rect x="0.5" y="0.5" {size} rx="10" fill="#fbfcfe" stroke="#dbe1ea"/>',
        *shapes,
    ]
    return (
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{CHART_WIDTH}" height="{height}"'
        f' viewBox="0 0 {CHART_WIDTH} {height}" role="img" aria-labelledby="title description"'
        ' font-family="system-ui, Helvetica, Arial, sans-serif" font-size="14" fill="#1f2937">\n'
        + "".join(f"  {element}\n" for element in elements)
        + "</svg>\n"
    )


def format_ms(milliseconds: float | None) -> str:
    """Format a latency. None stands for a percentile that had too few samples."""
    return "-" if milliseconds is None else f"{milliseconds:,.1f} ms"


def _group_by_machine(results: Results) -> list[Results]:
    groups: dict[object, Results] = {}
    for name, run in results.items():
        groups.setdefault(frozenset(run["machine"].items()), {})[name] = run
    return list(groups.values())


def _list_peer_versions(runs: Sequence[Result]) -> list[str]:
    """Return a line for each version of a peer's server, although scenarios give it several titles."""
    lines: dict[str, str] = {}
    for run in runs:
        if "settings" in run["results"]:
            for peer, versions in run["results"]["settings"].items():
                if server := versions.partition(",")[0]:
                    lines.setdefault(server, f"{peer}: `{versions}`")
    return list(lines.values())


def _list_rows_with_latency(worker: Result) -> list[Result]:
    """Return one row for each system, without the further rows for ordering keys."""
    return [row for row in worker["rows"] if "idle_ms" in row]


def _format_systems(results: Result, columns: Mapping[str, str]) -> str:
    """Format a row for each system, and the notes. `columns` maps headings to templates."""
    rows = [[cell.format_map(row) for cell in columns.values()] for row in results["rows"]]
    return _join_blocks(_format_table(list(columns), rows), _format_notes(results["notes"]))


def _format_rate(row: Result) -> str:
    """Format the median, and the range of the rounds."""
    return f"{row['rate']:,.0f} ({min(row['rates']):,} to {max(row['rates']):,})"


def _format_shape(shape: Sequence[float]) -> str:
    slots, seconds = shape
    return f"{slots} handlers of {seconds:g} s"


def _format_share(share: float | None) -> str:
    return "-" if share is None else f"{share:.0%}"


def _format_cpu(row: Result) -> str:
    """Format the CPU time of each part. A system without a web server has 0 in the middle."""
    return " + ".join(f"{row['cpu_us'].get(part, 0):,.0f}" for part in CPU_PARTS)


def _format_table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    lines = [f"| {' | '.join(row)} |" for row in (header, *rows)]
    lines.insert(1, "|---|" + "--:|" * (len(header) - 1))
    return "\n".join(lines)


def _format_notes(notes: Iterable[str]) -> str:
    return "\n".join(f"- {note.removesuffix('.')}." for note in notes)


def _join_blocks(*blocks: str) -> str:
    return "\n\n".join(filter(None, blocks))


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.report", description=__doc__)
    parser.parse_args()
    try:
        files = build_files(load(RELEASE_RESULTS))
    except (OSError, ValueError) as error:
        raise SystemExit(str(error)) from error
    for path, text in files.items():
        path.write_text(text, encoding="utf-8")
        print(f"Wrote {path.relative_to(ROOT)}")


if __name__ == "__main__":
    main()
