"""Turn a result file into the Markdown tables and the chart of the performance page."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

from bench.harness.load import PHASES
from bench.harness.scenario import Result
from bench.peers.base import REFERENCE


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


def _format_rate_and_share(row: Result) -> str:
    return f"{row['rate']:,.0f}" + ("" if row["share"] is None else f" ({row['share']:.2f})")


def _format_cpu(row: Result) -> str:
    """Format the CPU time of each part. A system without a web server has 0 in the middle."""
    return " + ".join(
        f"{row['cpu_us'].get(part, 0):,.0f}" for part in ("client", "web", "database")
    )


def _format_table(header: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    lines = [f"| {' | '.join(row)} |" for row in (header, *rows)]
    lines.insert(1, "|---|" + "--:|" * (len(header) - 1))
    return "\n".join(lines)


def _format_notes(notes: Iterable[str]) -> str:
    return "\n".join(f"- {note.removesuffix('.')}." for note in notes)


def _join_blocks(*blocks: str) -> str:
    return "\n\n".join(filter(None, blocks))
