"""The JavaScript reference lists every method, and the browser example is valid."""

from __future__ import annotations

import re
from pathlib import Path

from tests.docs.pages import ROOT, blocks, prose
from tests.sdk_js.node_tests import PACKAGE, run_program, with_package

JAVASCRIPT_PAGE = ROOT / "docs/reference/javascript-sdk.md"


def find_names(page: Path) -> set[str]:
    """Return the names that start a code span, such as `claim` in `claim(limit)`."""
    return set(re.findall(r"`(?:Client\.)?(\w+)[^`]*`", prose(page)))


def test_javascript_page_lists_every_client_method() -> None:
    client = (PACKAGE / "types/client.d.ts").read_text().partition("class Client")[2]
    methods = set(re.findall(r"^  (\w+)\(", client.partition("\n}")[0], re.MULTILINE))
    assert methods - find_names(JAVASCRIPT_PAGE) == {"constructor"}


def test_browser_example_creates_an_agent(tmp_path: Path) -> None:
    (page,) = [block.text for block in blocks(JAVASCRIPT_PAGE) if block.language == "html"]
    (script,) = re.findall(r'<script type="module">\n(.*?)</script>', page, re.DOTALL)
    script = script.replace("/restante-agent/", f"{PACKAGE.as_uri()}/").replace(".run()", "")
    done = run_program(with_package(tmp_path), script, {})
    assert done.returncode == 0, done.stderr
