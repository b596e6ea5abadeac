"""Check that documented command output matches the actual output."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from tests.docs.pages import ROOT, Block, blocks
from tests.docs.transcripts import compare, run
from tests.support.serving import Served

SECTIONS = ("The first five minutes", "An agent without writing HTTP")


def readme() -> list[Block]:
    """Return the command and output blocks of the README and the pages that continue it."""
    return [
        b
        for page, sections in (
            ("README.md", SECTIONS),
            ("docs/how-to/use-cloudevents-and-a2a.md", ("CloudEvents", "A2A")),
            ("docs/how-to/store-agent-memory.md", ("A key",)),
            ("docs/how-to/use-rooms.md", ("Two agents and a room",)),
        )
        for b in blocks(ROOT / page)
        if b.heading in sections and b.language != "python"
    ]


@pytest.mark.timeout(300)
def test_readme_output_matches_actual_output(serve: Callable[..., Served], tmp_path: Path) -> None:
    assert compare(readme(), run(readme(), serve, tmp_path)) == 19


@pytest.mark.timeout(300)
def test_administration_page_output_matches_actual_output(
    serve: Callable[..., Served], tmp_path: Path
) -> None:
    shown = list(blocks(ROOT / "docs/how-to/use-the-admin-api.md"))
    assert compare(shown, run(shown, serve, tmp_path)) == 7


def test_readme_python_example_loads(tmp_path: Path) -> None:
    (program,) = [b.text for b in blocks(ROOT / "README.md") if b.language == "python"]
    code = compile(program.split("Agent(")[0], "README.md", "exec")
    exec(code, {})  # noqa: S102 - the README's own program, up to where it would run for ever
