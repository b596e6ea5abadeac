"""The report and the targets of the comparison with other queues."""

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
from bench.scenarios.throughput import Trials, build_rows, check
from testkit.unavailable import Unavailable

MARIADB, MYSQL = "Restante on MariaDB", "Restante on MySQL"


def trial(rate: int, *, ran_empty: bool = False) -> Trial:
    """Build a trial that publishes at `rate`, and consumes at half of it."""
    cpu = {"client": 0.25, "database": 0.5}
    return Trial(Phase(rate, 1.0, 2.0, cpu), Phase(rate, 2.0, 2.0, cpu), ran_empty, duplicates=0)


class FakePeer(Peer):
    def __init__(self, name: str, *, max_publish_batch: int = 100, durable: bool = True) -> None:
        self.name = self.title = name
        self.max_publish_batch, self.durable = max_publish_batch, durable


def format_trials(trials: Trials) -> str:
    settings = {system: "" for system, _ in trials}
    return format_throughput({"settings": settings, "notes": [], "rows": list(build_rows(trials))})


def check_trials(trials: Trials) -> dict[str, tuple[float, bool]]:
    return {target.name: (target.value, target.met) for target in check(list(build_rows(trials)))}


def test_tables_show_median_rate_share_and_cpu_time() -> None:
    page = format_trials(
        {
            ("Redis", 1): [trial(1000), trial(8000), trial(2000)],
            ("PGQueuer", 1): [trial(500)],
            ("PGQueuer", 10): [trial(5000, ran_empty=True), trial(5000)],
        }
    )
    assert "| Redis | 2,000 (4.00) | - |" in page
    assert "| PGQueuer | 250 (1.00) | 2,500 (1.00) |" in page
    assert "| Redis | 125 + 0 + 250 | - |" in page
    assert "- PGQueuer, batches of 10: a queue ran empty in 1 of 2 rounds" in page


def test_each_database_has_its_own_targets() -> None:
    trials = {("PGQueuer", 10): [trial(100)], (MARIADB, 10): [trial(70)], (MYSQL, 10): [trial(70)]}
    assert check_trials(trials) == {
        "mariadb: claim + ack at batch 10 vs PGQueuer": (0.7, False),
        "mysql: claim + ack at batch 10 vs PGQueuer": (0.7, True),
        "mariadb: publish at batch 10 vs PGQueuer": (0.7, True),
        "mysql: publish at batch 10 vs PGQueuer": (0.7, True),
    }


def test_signed_claims_are_compared_with_unsigned_claims_even_without_pgqueuer() -> None:
    trials = {(MYSQL, 1): [trial(100)], (f"{MYSQL}, signed claims", 1): [trial(60)]}
    assert check_trials(trials) == {
        "mysql: signed claim + ack with a claim_id vs unsigned": (0.6, False)
    }


def test_order_reverses_each_round_and_unsupported_batches_are_skipped() -> None:
    peers = [FakePeer("a"), FakePeer("b", max_publish_batch=1), FakePeer("c")]
    comparison = Comparison(peers, {}, lambda: None)
    orders = [
        "".join(name for _, name in comparison.run_round(number, lambda peer: peer.name, batch))
        for number, batch in ((0, 1), (0, 10), (1, 1), (1, 10))
    ]
    assert orders == ["abc", "ac", "cba", "ca"]


def test_notes_explain_every_missing_or_misleading_number() -> None:
    peers = [FakePeer("broken"), FakePeer("1", durable=False)]
    peers[1].caveat = "acks are not synced"
    comparison = Comparison(peers, {"nats": "no such package"}, lambda: None)
    assert list(comparison.run_round(0, lambda peer: int(peer.name))) == [(peers[1], 1)]
    assert comparison.describe()["notes"] == [
        "1 is not durable",
        "1: acks are not synced",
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

    monkeypatch.setattr("bench.peers.install_libraries", Path)
    monkeypatch.setattr("bench.peers.PEERS", {"missing": "missing", "present": "present"})
    monkeypatch.setattr("bench.peers.resolve_name", lambda name: partial(start, name=name))
    peers, skipped = start_peers(["missing", "present"], tmp_path, ExitStack())
    assert skipped == {"missing": str(error)}
    assert [peer.name for peer in peers] == ["present"]
