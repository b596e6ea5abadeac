"""Draw `lifecycle.TRANSITIONS`. Run `python -m tests.docs.state_diagram` to update the image."""

from __future__ import annotations

from restante.lifecycle import FINAL_STATUSES, Status, Trigger
from tests.restante.event_states import STATUS_CHANGES
from tests.support.paths import ROOT

IMAGE = ROOT / "docs/images/event-statuses.svg"
STATUSES = sorted(Status, key=FINAL_STATUSES.__contains__)
COLUMN_WIDTH, ROW_HEIGHT, HEADER_HEIGHT = 120, 36, 92


def list_arrows() -> list[tuple[Status, Status, str]]:
    """Return each change from one status to another, with its triggers."""
    return [
        (source, target, ", ".join(triggers))
        for source in STATUSES
        for target in STATUSES
        if source is not target
        and (triggers := [t for t in Trigger if (source, t, target) in STATUS_CHANGES])
    ]


def draw() -> str:
    """Return an SVG image with a column for each status and an arrow for each change."""
    arrows = list_arrows()
    width, height = COLUMN_WIDTH * len(STATUSES), HEADER_HEIGHT + ROW_HEIGHT * len(arrows)
    x = {status: COLUMN_WIDTH * i + COLUMN_WIDTH // 2 for i, status in enumerate(STATUSES)}
    parts = [
        "<title>The statuses of an event, and the triggers that change them</title>",
        '<marker id="arrow" markerWidth="7" markerHeight="6" refX="7" refY="3" orient="auto">',
        '<path d="M0 0L7 3L0 6z" fill="#475569"/></marker>',
        f'<rect width="{width}" height="{height}" rx="10" fill="#fbfcfe"/>',
    ]
    for status, center in x.items():
        fill, stroke = (
            ("#eef1f5", "#64748b") if status in FINAL_STATUSES else ("#e8f0fe", "#3b6fd4")
        )
        box = f'x="{center - 52}" y="20" width="104" height="34" rx="17"'
        parts += [
            f'<path d="M{center} 54V{height - 16}" stroke="#cbd5e1"/>',
            f'<rect {box} fill="{fill}" stroke="{stroke}"/>',
            f'<text x="{center}" y="42" text-anchor="middle">{status}</text>',
        ]
    line = 'stroke="#475569" stroke-width="1.5" marker-end="url(#arrow)"'
    halo = 'stroke="#fbfcfe" stroke-width="6" paint-order="stroke"'
    for row, (source, target, triggers) in enumerate(arrows):
        y, left = HEADER_HEIGHT + ROW_HEIGHT * row, min(x[source], x[target])
        parts += [
            f'<text x="{left + 14}" y="{y - 7}" font-size="13" {halo}>{triggers}</text>',
            f'<circle cx="{x[source]}" cy="{y}" r="3.5" fill="#475569"/>',
            f'<path d="M{x[source]} {y}H{x[target]}" {line}/>',
        ]
    return (
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{height}" role="img" '
        f'viewBox="0 0 {width} {height}" font-family="system-ui, sans-serif" font-size="14" '
        'fill="#1f2937">\n' + "\n".join(parts) + "\n</svg>\n"
    )


if __name__ == "__main__":
    IMAGE.write_text(draw())
