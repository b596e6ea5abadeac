"""Run the restore drill on SQLite. `make drill` runs it on database servers."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.simulations.chaos.restoring import drill, drill_full_tenant

pytestmark = pytest.mark.long_simulation(reason="rehearses the restore of a full tenant")


@pytest.mark.timeout(300)
def test_readers_without_epoch_are_notified_of_restore(tmp_path: Path) -> None:
    drill("sqlite", tmp_path)


@pytest.mark.timeout(300)
def test_every_feature_works_after_a_full_tenant_is_restored(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    drill_full_tenant("sqlite", tmp_path)
    assert [record.message for record in caplog.records if record.levelname == "ERROR"] == []
