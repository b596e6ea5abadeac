"""Provide Chromium. If it is unavailable, tests are skipped, or fail when CI is set."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from playwright.sync_api import Browser

from tests.support.programs.chromium import chromium
from tests.support.programs.unavailable import skip_if_unavailable


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    context = chromium()
    yield skip_if_unavailable(context.__enter__)
    context.__exit__(None, None, None)
