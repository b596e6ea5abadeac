"""Run the commands of every documentation page, each page against a new demo server."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.docs.checkout import follow, serve_demo
from tests.docs.pages import PAGES, Block, blocks, page_id
from tests.docs.programs import prepare_blocks

RUNNABLE = [page for page in PAGES if any(b.is_command and not b.is_exempt for b in blocks(page))]


def build_case(page: Path) -> object:
    """Return a page's test case. CI follows the README and the pages under Get started."""
    is_first_step = page_id(page) == "README.md" or page.parent.name == "get-started"
    opt_out = pytest.mark.long_simulation(reason="plays a whole guide on a new server")
    return pytest.param(page, id=page_id(page), marks=() if is_first_step else opt_out)


@pytest.mark.timeout(400)
@pytest.mark.parametrize("page", [build_case(page) for page in RUNNABLE])
def test_page_commands_print_the_documented_output(page: Path, tmp_path: Path) -> None:
    page_blocks = prepare_blocks(page, tmp_path)
    with serve_demo(tmp_path) as checkout:
        follow(checkout, page_blocks)


def test_failing_command_and_wrong_output_are_reported(tmp_path: Path) -> None:
    with serve_demo(tmp_path) as checkout:
        with pytest.raises(AssertionError, match="first"):
            follow(checkout, [Block("", "sh", "echo first\nfalse\necho second")])
        with pytest.raises(AssertionError, match="Expected:\nthree"):
            follow(checkout, [Block("", "sh", "echo two"), Block("", "text", "three")])
