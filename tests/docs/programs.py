"""Provide the programs that a page's commands need."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from pathlib import Path

from tests.docs.frameworks import use_cached_frameworks
from tests.docs.pages import Block, blocks
from tests.sdk.js.node_tests import node
from tests.support.programs.a2a_clients.install import install_javascript_client
from tests.support.programs.unavailable import run, skip_if_unavailable

INSTALL_A2A_CLIENT = "npm install @a2a-js/sdk"


def prepare_blocks(page: Path, folder: Path) -> list[Block]:
    """Return a page's blocks, with cached packages in `folder` in place of downloads."""
    page_blocks = list(blocks(page))
    tested = [block for block in page_blocks if not block.is_exempt]
    if any(block.language == "js" or "npm install" in block.text for block in tested):
        skip_if_unavailable(node)
    if any("jq " in block.text for block in tested):
        skip_if_unavailable(partial(run, ["jq", "--version"], failing="The page needs jq"))
    for number, block in enumerate(page_blocks):
        if "frameworks" in block.options:
            page_blocks[number] = skip_if_unavailable(partial(use_cached_frameworks, block, folder))
        if INSTALL_A2A_CLIENT in block.text:  # Use the locked version from the test cache.
            (folder / "node_modules").symlink_to(skip_if_unavailable(install_javascript_client))
            page_blocks[number] = replace(block, text=block.text.replace(INSTALL_A2A_CLIENT, ""))
    return page_blocks
