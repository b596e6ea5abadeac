"""The journal of completed events, and consumer names."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from restante_agent import ConfigurationError
from restante_agent._internal.state_directory import consumer_name, state_root
from restante_agent.worker.journal import CompletedEvent, Journal, Position

WRITER = """
import sys
from pathlib import Path
from restante_agent.worker.journal import Journal
journal = Journal(Path(sys.argv[1]))
for n in range(50):
    journal.add(f"evt_{sys.argv[2]}_{n}", {"by": sys.argv[2]})
"""


def test_journal_keeps_results_after_reopening(tmp_path: Path) -> None:
    path = tmp_path / "deep" / "record.sqlite3"
    journal = Journal(path)
    assert journal.find("evt_1") is None
    journal.add("evt_1", {"n": 12345678901234567890123})
    journal.add("evt_2", None)
    journal.add("evt_1", {"n": 2})  # the first stays
    journal.close()
    again = Journal(path)
    assert again.find("evt_1") == CompletedEvent({"n": 12345678901234567890123})
    assert again.find("evt_2") == CompletedEvent(None)
    again.close()


def test_unsynced_entries_are_visible_to_others_despite_a_torn_one(tmp_path: Path) -> None:
    killed, other = Journal(tmp_path / "r"), Journal(tmp_path / "r")
    killed.add("evt_1", {"n": 1}, sync=False)
    with (tmp_path / "r-recent").open("ab") as file:
        file.write(b"\nevt_2 31")
    killed.add("evt_3", None, sync=False)
    found = other.find_all(["evt_1", "evt_2", "evt_3"])
    assert found == {"evt_1": CompletedEvent({"n": 1}), "evt_3": CompletedEvent(None)}
    other.forget("evt_1")
    assert killed.find("evt_1") is None
    killed.close()
    other.close()


def test_journal_drops_the_oldest_entries_beyond_its_limit(tmp_path: Path) -> None:
    journal = Journal(tmp_path / "r", limit=5)
    for number in range(12):
        journal.add(f"evt_{number}", None)
    known = [n for n in range(12) if journal.find(f"evt_{n}") is not None]
    assert known == [7, 8, 9, 10, 11]
    journal.close()


@pytest.mark.slow
def test_processes_write_one_journal_concurrently(tmp_path: Path) -> None:
    path = tmp_path / "r"
    writers = [subprocess.Popen([sys.executable, "-c", WRITER, str(path), name]) for name in "abc"]
    assert [w.wait(60) for w in writers] == [0, 0, 0]
    journal = Journal(path)
    assert all(journal.find(f"evt_{w}_{n}") for w in "abc" for n in range(50))
    journal.close()


@given(st.lists(st.tuples(st.integers(0, 50), st.sampled_from("ab")), max_size=20))
def test_position_only_advances_within_an_epoch(moves: list[tuple[int, str]]) -> None:
    journal = Journal(Path(":memory:"))
    expected: Position | None = None
    for cursor, epoch in moves:
        journal.advance(Position(cursor, epoch))
        if expected is None or expected.epoch != epoch or expected.cursor < cursor:
            expected = Position(cursor, epoch)
    assert journal.position() == expected
    journal.reset(Position(0, "a"))
    assert journal.position() == Position(0, "a")
    journal.close()


def test_corrupt_journal_raises_configuration_error(tmp_path: Path) -> None:
    path = tmp_path / "r"
    path.write_bytes(b"not a database, surely not" * 100)
    with pytest.raises(ConfigurationError, match="Repair or delete the file"):
        Journal(path)


def test_consumer_name_is_exclusive_and_reused(tmp_path: Path) -> None:
    with consumer_name(tmp_path) as first:
        with consumer_name(tmp_path) as second:
            assert first.name != second.name
        with consumer_name(tmp_path) as third:
            assert third.name == second.name
    with consumer_name(tmp_path) as again:
        assert again.name == first.name
    with consumer_name(tmp_path / "other") as elsewhere:
        assert elsewhere.name != first.name


@pytest.mark.parametrize(
    ("host", "prefix"),
    [("ann.local", "ann.local"), ("a\n\udcffb c", "a-b-c"), ("x" * 255, "x" * 100), ("", "worker")],
)
def test_default_consumer_name_starts_with_the_host(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, host: str, prefix: str
) -> None:
    monkeypatch.setattr("socket.gethostname", lambda: host)
    with consumer_name(tmp_path) as saved, consumer_name(None) as random:
        assert saved.name.rsplit("-", 2)[0] == random.name.rsplit("-", 1)[0] == prefix
        assert saved.list_inherited() == [saved.name]


def test_explicit_consumer_name_is_rejected_while_in_use(tmp_path: Path) -> None:
    with consumer_name(tmp_path, "laptop-a") as consumer:
        assert consumer.list_inherited() == [consumer.name] == ["laptop-a"]
        with (
            pytest.raises(ConfigurationError, match="laptop-a"),
            consumer_name(tmp_path, "laptop-a"),
        ):
            pass
    with consumer_name(tmp_path, "laptop-a"):
        pass


def test_state_root_defaults_to_the_environment_variable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("RESTANTE_STATE_DIR", str(tmp_path))
    assert state_root() == tmp_path
    assert state_root(tmp_path / "other") == tmp_path / "other"
