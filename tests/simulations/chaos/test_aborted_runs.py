"""Test that an aborted chaos run is not reported as a violation and keeps its logs."""

from __future__ import annotations

import tempfile
from pathlib import Path

import pytest

from tests.simulations.chaos.aborted_runs import exit_if_aborted
from tests.simulations.run_folder import run_folder
from tests.support.waiting import WaitTimeout


def break_off() -> None:
    with exit_if_aborted(), run_folder("chaos") as folder:
        (folder / "data").mkdir()
        (folder / "server.log").write_text("no majority")
        error = WaitTimeout("a primary")
        error.add_note("m1 has ended")
        raise error


def test_aborted_run_reports_cause_and_keeps_logs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    with pytest.raises(SystemExit) as ended:
        break_off()
    assert ended.value.code == 3
    (kept,) = tmp_path.iterdir()
    assert {file.name for file in kept.iterdir()} == {"server.log", "data"}
    said = "".join(capfd.readouterr())
    assert "a primary\nm1 has ended" in said
    assert str(kept) in said
