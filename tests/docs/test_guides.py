"""Run the commands of every documentation page, each page against a new demo server."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from testkit.unavailable import run, skip_if_unavailable
from tests.docs.checkout import follow, serve_demo
from tests.docs.frameworks import use_cached_frameworks
from tests.docs.pages import PAGES, Block, blocks, page_id
from tests.sdk_js.node_tests import node
from tests.support.a2a_clients.install import install_javascript_client

INSTALL_A2A_CLIENT = "npm install @a2a-js/sdk"
RUNNABLE = [page for page in PAGES if any(b.is_command and not b.is_exempt for b in blocks(page))]


def build_case(page: Path) -> object:
    """Return a page's test case. CI follows the README and the pages under Get started."""
    is_first_step = page_id(page) == "README.md" or page.parent.name == "get-started"
    opt_out = pytest.mark.long_simulation(reason="plays a whole guide on a new server")
    return pytest.param(page, id=page_id(page), marks=() if is_first_step else opt_out)


@pytest.mark.timeout(400)
@pytest.mark.parametrize("page", [build_case(page) for page in RUNNABLE])
def test_page_commands_print_the_documented_output(page: Path, tmp_path: Path) -> None:
    page_blocks = list(blocks(page))
    tested = [block for block in page_blocks if not block.is_exempt]
    if any(block.language == "js" or "npm install" in block.text for block in tested):
        skip_if_unavailable(node)
    if any("jq " in block.text for block in tested):
        skip_if_unavailable(partial(run, ["jq", "--version"], failing="The page needs jq"))
    for number, block in enumerate(page_blocks):
        if "frameworks" in block.options:
            page_blocks[number] = skip_if_unavailable(
                partial(use_cached_frameworks, block, tmp_path)
            )
        if INSTALL_A2A_CLIENT in block.text:  # Use the locked version from the test cache.
            (tmp_path / "node_modules").symlink_to(skip_if_unavailable(install_javascript_client))
            page_blocks[number] = replace(block, text=block.text.replace(INSTALL_A2A_CLIENT, ""))
    with serve_demo(tmp_path) as checkout:
        follow(checkout, page_blocks)


def test_failing_command_and_wrong_output_are_reported(tmp_path: Path) -> None:
    with serve_demo(tmp_path) as checkout:
        with pytest.raises(AssertionError, match="first"):
            follow(checkout, [Block("", "sh", "echo first\nfalse\necho second")])
        with pytest.raises(AssertionError, match="Expected:\nthree"):
            follow(checkout, [Block("", "sh", "echo two"), Block("", "text", "three")])
