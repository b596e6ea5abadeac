"""Check that every code block is tested or says why it is not. pages.py explains the notation."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.docs.pages import PAGES, Block, blocks, page_id
from tests.support.paths import ROOT


def find_untested(page_blocks: list[Block]) -> list[Block]:
    return [
        block
        for previous, block in zip([None, *page_blocks], page_blocks, strict=False)
        if not (
            block.is_command
            or "file" in block.options
            or block.options.get("tested-by")
            or block.options.get("untested")
            or (block.is_output and previous is not None and previous.is_command)
        )
    ]


@pytest.mark.parametrize("page", PAGES, ids=page_id)
def test_every_code_block_is_tested_or_gives_a_reason(page: Path) -> None:
    assert find_untested(list(blocks(page))) == []


def test_unmarked_program_counts_as_untested() -> None:
    program = Block("Start", "ruby", "puts 1")
    assert find_untested([program]) == [program]


@pytest.mark.parametrize("page", PAGES, ids=page_id)
def test_tests_named_by_code_blocks_exist(page: Path) -> None:
    for name in {block.options.get("tested-by") for block in blocks(page)}:
        if name is not None:
            assert re.search(r"^(async )?def test_", (ROOT / name).read_text(), re.MULTILINE), name


@pytest.mark.parametrize("page", PAGES, ids=page_id)
def test_quoted_examples_match_their_files(page: Path) -> None:
    for block in blocks(page):
        if block.options.get("file", "").startswith("examples/"):
            assert f"{block.text}\n" == (ROOT / block.options["file"]).read_text()
