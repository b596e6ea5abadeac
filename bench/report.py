"""Print the Markdown tables of the performance page from a result file, and draw its chart."""

from __future__ import annotations

import argparse
from collections.abc import Callable, Iterable, Sequence
from html import escape
from pathlib import Path

from bench.harness.load import PHASES
from bench.harness.scenario import Result
from bench.peers.base import REFERENCE
from bench.peers.restante_http import TITLES
from bench.results import Results, load

CPU_PARTS = ("client", "web", "database")
CHART_WIDTH, BARS_LEFT, BARS_WIDTH, ROW_HEIGHT = 720, 196, 420, 28


def format_worker(results: Result) -> str:
    """Format the drain rates and the latencies of the default workers, fastest first."""
    rows = sorted(results["rows"], key=lambda row: -row["rate"])
    share = f"Share of {REFERENCE}"
    rates = _format_table(
        ["Worker", "Events per second", "Range", share, "CPU µs per event"],
        [
            [
                row["system"],
                f"{row['rate']:,.0f}",
                f"{min(row['rates']):,} to {max(row['rates']):,}",
                "-" if row["share"] is None else f"{row['share']:.2f}",
                _format_cpu(row),
            ]
            for row in rows
        ],
    )
    latencies = _format_table(
        ["Publish to handler", "Median", "99th percentile"],
        [[row["system"], f"{row['p50_ms']:.1f} ms", f"{row['p99_ms']:.1f} ms"] for row in rows],
    )
    legend = "CPU time is given as worker + web server + database or broker."
    return _join_blocks(rates, legend, latencies, _format_notes(results["notes"]))


def format_throughput(results: Result) -> str:
    """Format the rates, their shares of the reference's, and the CPU time per event."""
    cells = {(row["system"], row["phase"], row["batch"]): row for row in results["rows"]}
    systems = [name for name in results["settings"] if any(key[0] == name for key in cells)]
    batches = sorted({batch for _, _, batch in cells})

    def format_phase(phase: str, format_cell: Callable[[Result], str]) -> str:
        header = [PHASES[phase].capitalize(), *(f"Batches of {batch}" for batch in batches)]
        rows = []
        for system in systems:
            found = (cells.get((system, phase, batch)) for batch in batches)
            rows.append([system, *(format_cell(row) if row else "-" for row in found)])
        return _format_table(header, rows)

    notes = results["notes"] + [
        f"{row['system']}, batches of {row['batch']}: a queue ran empty in {row['ran_empty']} of"
        f" {len(row['rates'])} rounds, so that client stopped early"
        for row in results["rows"]
        if row["ran_empty"]
    ]
    return _join_blocks(
        f"Events per second, and in parentheses the share of {REFERENCE}'s rate:",
        *(format_phase(phase, _format_rate_and_share) for phase in PHASES),
        "CPU microseconds per event, as clients + web server + database or broker:",
        *(format_phase(phase, _format_cpu) for phase in PHASES),
        _format_notes(notes),
    )


def format_doorbell(results: Sequence[Result]) -> str:
    return _format_table(
        ["Publish to stream frame", "Median", "99th percentile"],
        [
            [
                f"{TITLES[result['kind']]}, {host.replace('_', ' ')}",
                *(f"{result[f'{host}_p{p}_ms']:.1f} ms" for p in (50, 99)),
            ]
            for host in ("same_host", "other_host")
            for result in results
        ],
    )


def format_slowdowns(results: Result) -> str:
    """Format how many times as long each operation takes in the growth or snapshot scenario."""
    ratios: dict[str, dict[str, str]] = {}
    for timing in results["timings"]:
        label = f"{TITLES[timing['kind']]}, {timing['case']}"
        ratios.setdefault(label, {})[timing["operation"]] = f"{timing['ratio']:.1f}"
    operations = map(str.capitalize, next(iter(ratios.values())))
    rows = ([label, *cells.values()] for label, cells in ratios.items())
    return _format_table(["Time relative to a small inbox", *operations], rows)


FORMATTERS = {
    "worker": format_worker,
    "throughput": format_throughput,
    "doorbell": format_doorbell,
    "snapshot": format_slowdowns,
    "growth": format_slowdowns,
}


def format_page(results: Results) -> str:
    """Format each scenario that has tables, followed by the targets of all scenarios."""
    blocks = []
    for name, formatter in FORMATTERS.items():
        if name in results:
            blocks += [f"## {name.capitalize()}", formatter(results[name]["results"])]
    rows = [
        [
            target["name"],
            f"{target['value']:.2f}",
            f"{'at least' if target['at_least'] else 'at most'} {target['bound']:g}",
            "met" if target["met"] else "**missed**",
        ]
        for entry in results.values()
        for target in entry["targets"]
    ]
    targets = _format_table(["Target", "Measured", "Bound", "Result"], rows)
    return _join_blocks(*blocks, "## Targets", targets)


def draw_chart(worker: Result) -> str:
    """Draw the workers' rates and median latencies as an SVG bar chart.

    The image has its own background, so it is readable on light and dark pages. It has no style
    sheet or script, which a content security policy could block.
    """
    panels = (
        ("Events per second while draining a backlog (more is better)", "rate", "{:,.0f}"),
        ("Median time from publish to handler (less is better)", "p50_ms", "{:.1f} ms"),
    )
    rows = sorted(worker["rows"], key=lambda row: -row["rate"])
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
        '<title id="title">One worker with default settings and an empty handler</title>',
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


def _format_rate_and_share(row: Result) -> str:
    return f"{row['rate']:,.0f}" + ("" if row["share"] is None else f" ({row['share']:.2f})")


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
    parser.add_argument("file", type=Path, help="a result file of `make bench`")
    parser.add_argument("--chart", type=Path, help="write the chart to this SVG file")
    args = parser.parse_args()
    results = load(args.file)
    if args.chart:
        if "worker" not in results:
            parser.error(f"{args.file} has no worker scenario, which the chart shows")
        args.chart.write_text(draw_chart(results["worker"]["results"]))
    print(format_page(results))


if __name__ == "__main__":
    main()
