"""Other users cannot read a new SQLite file, whichever command or server connects first."""

from __future__ import annotations

import os
import stat
from collections.abc import Iterator
from pathlib import Path

import pytest

from restante.storage.engine import make_engine


@pytest.fixture(autouse=True)
def usual_umask() -> Iterator[None]:
    previous = os.umask(0o022)
    yield
    os.umask(previous)


def write_and_list_modes(file: Path) -> list[int]:
    """Write to the database, and return the modes of its file, its log and its shared memory."""
    engine = make_engine(f"sqlite:///{file}")
    with engine.begin() as connection:
        connection.exec_driver_sql("CREATE TABLE example (id INTEGER)")
    modes = [stat.S_IMODE(each.stat().st_mode) for each in file.parent.glob("restante.db*")]
    engine.dispose()
    return modes


def test_first_connection_creates_private_files(tmp_path: Path) -> None:
    assert write_and_list_modes(tmp_path / "restante.db") == [0o600] * 3


def test_first_connection_through_a_link_creates_private_files(tmp_path: Path) -> None:
    link = tmp_path / "link"
    link.symlink_to("restante.db")

    assert write_and_list_modes(link) == [0o600] * 3


def test_existing_file_keeps_its_mode(tmp_path: Path) -> None:
    file = tmp_path / "restante.db"
    file.touch(mode=0o640)

    assert write_and_list_modes(file) == [0o640] * 3
