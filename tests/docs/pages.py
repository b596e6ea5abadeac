"""Parse documentation pages into code blocks and prose.

The words after a code block's language say how it is tested. Readers do not see them.

    ```sh                       test_guides.py runs it against the demo server.
    ```sh background            It keeps running, as in a second terminal.
    ```sh frameworks            Its `python3 -m venv` and `pip install` use a cached environment with
                                the packages in tests/support/programs/mcp_clients/requirements.in.
    ```python file=agent.py     It is saved under this name before the next command runs. A file
                                that is in the repository must have exactly this content.
    ```text, ```json            After a command, this is its expected output. `…` matches any text.
    ```sh tested-by=tests/….py  Another test runs or checks it.
    ```sh untested="reason"     No test can run it.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path

from tests.support.paths import ROOT

PAGES = sorted(
    [
        *ROOT.glob("*.md"),
        *ROOT.glob("docs/**/*.md"),
        *ROOT.glob("examples/**/README.md"),
        ROOT / "restante_server/README.md",
        *ROOT.glob("sdk/*/README.md"),
        *ROOT.glob("bench/*.md"),
        ROOT / "tests/README.md",
    ]
)


@dataclass(frozen=True, slots=True)
class Block:
    """A fenced code block, with the heading above it and the words after its language."""

    heading: str
    language: str
    text: str
    options: Mapping[str, str] = field(default_factory=dict)

    @property
    def is_exempt(self) -> bool:
        """Whether test_guides.py leaves this block alone."""
        return "tested-by" in self.options or "untested" in self.options

    @property
    def is_command(self) -> bool:
        return self.language == "sh" and "file" not in self.options

    @property
    def is_output(self) -> bool:
        return self.language in ("text", "json") and not self.options


def page_id(page: Path) -> str:
    return str(page.relative_to(ROOT))


def blocks(page: Path) -> Iterator[Block]:
    """Yield the fenced blocks of a page, in order."""
    heading, info = "", None
    lines: list[str] = []
    for line in page.read_text().splitlines():
        if info is not None:
            if line == "```":
                language, *words = shlex.split(info) or [""]
                options = dict(word.partition("=")[::2] for word in words)
                yield Block(heading, language, "\n".join(lines), options)
                info, lines = None, []
            else:
                lines.append(line)
        elif line.startswith("```"):
            info = line[3:]
        elif line.startswith("#"):
            heading = line.lstrip("#").strip()


def prose(page: Path) -> str:
    """Return a page without its fenced blocks."""
    return re.sub(r"^```.*?^```$", "", page.read_text(), flags=re.MULTILINE | re.DOTALL)


def find_blocks(heading: str, language: str, *, page: str = "deploy") -> list[str]:
    """Return a how-to guide's blocks of a language under a heading. There must be one."""
    found = [
        block.text
        for block in blocks(ROOT / "docs/how-to" / f"{page}.md")
        if (block.heading, block.language) == (heading, language)
    ]
    assert found, (page, heading)
    return found
