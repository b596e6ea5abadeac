"""Check pages for accessibility with axe-core, which is installed from npm on demand."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Any

from playwright.sync_api import Page

from tests.support.programs.npm import installed

VERSION = "4.14.1"
OF_COLOUR = ("color-contrast", "link-in-text-block")
"""What another theme may break: the rest goes by what is on a page and where."""
RUN = """async (rules) => (await axe.run(document, {
        resultTypes: ["violations"], preload: false,
        ...(rules ? {runOnly: rules} : {rules: {"target-size": {enabled: true}}})})).violations
    .map((one) => `${one.id}: ${one.nodes.map((n) => n.html.slice(0, 160)).slice(0, 3).join(" | ")}`)"""


def script() -> str:
    """Return the source of axe-core. Raises Unavailable if it cannot be installed."""
    folder = installed(Path(__file__).with_name("axe"), f"axe-core-{VERSION}")
    return (folder / "node_modules/axe-core/axe.min.js").read_text()


def found_by(page: Page, rules: Sequence[str] = ()) -> list[str]:
    """Return one line per violation of the given rules (default: all rules).

    The page must have loaded `script()` as an init script, which bypasses its CSP.
    """
    violations: list[Any] = page.evaluate(RUN, list(rules) or None)
    return [str(line) for line in violations]
