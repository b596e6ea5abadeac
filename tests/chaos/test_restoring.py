"""Run the restore drill on SQLite. `make drill` runs it on database servers."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.chaos.restoring import drill


@pytest.mark.timeout(300)
def test_readers_without_epoch_are_notified_of_restore(tmp_path: Path) -> None:
    drill("sqlite", tmp_path)
