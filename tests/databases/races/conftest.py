"""Fixtures for race tests, which need row locks and so do not run on SQLite."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.databases.races.players import roll_back_all

HERE = Path(__file__).parent


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    for item in items:
        if item.path.is_relative_to(HERE):
            assert "sqlite" not in item.name, "a race test lacks `pytestmark = servers_only`"


@pytest.fixture(autouse=True)
def _roll_back_open_transactions() -> Iterator[None]:
    """Roll back transactions that a failed test left open, to release their locks."""
    yield
    roll_back_all()
