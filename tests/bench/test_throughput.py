"""The rounds and the report of the comparison with other queues."""

from __future__ import annotations

from contextlib import ExitStack
from functools import partial
from pathlib import Path

import pytest

from bench.harness.comparison import Comparison
from bench.harness.load import Phase, Trial
from bench.peers import start_peers
from bench.peers.base import Peer, Workspace
from bench.report import format_throughput
from bench.scenarios.throughput import Trials, build_rows
from testkit.unavailable import Unavailable


def trial(rate: int, *, ran_empty: bool = False) -> Trial:
    """Build a trial that publishes at `rate`, and consumes at half of it."""
    cpu = {"client": 0.25, "database": 0.5}
    return Trial(Phase(rate, 1.0, 2.0, cpu), Phase(rate, 2.0, 2.0, cpu), ran_empty, duplicates=0)


class FakePeer(Peer):
    def __init__(self, name: str, *, durable: bool = True) -> None:
        self.title, self.durable = name, durable


def format_trials(trials: Trials) -> str:
    settings = {system: "" for system, _ in trials}
    return format_throughput({"settings": settings, "notes": [], "rows": list(build_rows(trials))})


def test_tables_show_median_rate_and_range() -> None:
    page = format_trials(
        {
            ("RabbitMQ", 1): [trial(1000), trial(8000), trial(2000)],
            ("PGQueuer", 1): [trial(500)],
            ("PGQueuer", 10): [trial(5000, ran_empty=True), trial(5000)],
        }
    )
    assert "| RabbitMQ | 2,000 (1,000 to 8,000) | - |" in page
    assert "| PGQueuer | 250 (250 to 250) | 2,500 (2,500 to 2,500) |" in page
    assert "- PGQueuer, batches of 10: a queue ran empty in 1 of 2 rounds" in page


def test_order_reverses_each_round() -> None:
    peers = [FakePeer("a"), FakePeer("b"), FakePeer("c")]
    comparison = Comparison(peers, {}, lambda: None)
    orders = [
        "".join(name for _, name in comparison.run_round(number, lambda peer: peer.title))
        for number in range(3)
    ]
    assert orders == ["abc", "cba", "abc"]


def test_notes_explain_every_missing_or_misleading_number() -> None:
    peers = [FakePeer("broken"), FakePeer("1", durable=False)]
    comparison = Comparison(peers, {"nats": "no such package"}, lambda: None)
    assert list(comparison.run_round(0, lambda peer: int(peer.title))) == [(peers[1], 1)]
    assert comparison.describe()["notes"] == [
        "1 is not durable",
        "nats did not start: no such package",
        "broken failed a trial: invalid literal for int() with base 10: 'broken'",
    ]


@pytest.mark.parametrize("error", [Unavailable("not installed"), OSError("no file")])
def test_peer_that_fails_to_start_is_skipped_with_the_reason(
    error: Exception, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def start(_: Workspace, name: str) -> Peer:
        if name == "missing":
            raise error
        return FakePeer(name)

    monkeypatch.setattr("bench.peers.install_libraries", lambda: None)
    monkeypatch.setattr("bench.peers.PEERS", {"missing": "missing", "present": "present"})
    monkeypatch.setattr("bench.peers.resolve_name", lambda name: partial(start, name=name))
    peers, skipped = start_peers(["missing", "present"], tmp_path, ExitStack())
    assert skipped == {"missing": str(error)}
    assert [peer.title for peer in peers] == ["present"]
