"""Test that a simulation keeps its files if it fails, and only then."""

from __future__ import annotations

import tempfile
from contextlib import suppress
from pathlib import Path

import pytest

from tests.simulations.run_folder import run_folder
from tests.support.programs.unavailable import Unavailable


@pytest.fixture(autouse=True)
def _use_empty_temporary_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))


def simulate(ending: BaseException | None, keep: Path | None = None) -> None:
    with run_folder("example", keep) as folder:
        (folder / "restante.db").write_text("rows")
        if ending:
            raise ending


@pytest.mark.parametrize("ending", [SystemExit(1), AssertionError(), KeyboardInterrupt()], ids=repr)
def test_failed_run_keeps_its_database_and_prints_the_path(
    ending: BaseException, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(type(ending)):
        simulate(ending)
    (kept,) = tmp_path.iterdir()
    assert (kept / "restante.db").read_text() == "rows"
    assert str(kept) in "".join(capfd.readouterr())


@pytest.mark.parametrize("ending", [None, SystemExit(0), Unavailable("no MySQL")], ids=repr)
def test_other_runs_leave_nothing(ending: BaseException | None, tmp_path: Path) -> None:
    with suppress(SystemExit, Unavailable):
        simulate(ending)
    assert list(tmp_path.iterdir()) == []


def test_chosen_folder_stays_after_a_run_that_passes(tmp_path: Path) -> None:
    simulate(None, keep=tmp_path / "chosen")
    assert (tmp_path / "chosen/restante.db").exists()
