"""The report and the targets of the comparison with other queues."""

from __future__ import annotations

from contextlib import ExitStack
from functools import partial
from pathlib import Path

import pytest

from bench.harness.load import ClientFactory, Phase, Trial
from bench.peers import start_peers
from bench.peers.base import Peer, Workspace
from bench.scenarios.peers import Row, check, collect, format_report, measure
from tests.support.unavailable import Unavailable


def phase(rate: float) -> Phase:
    return Phase(events=int(rate), seconds=1.0, p50_ms=1.0, p99_ms=2.0, spent=(0.5, 0.5))


def row(peer: str, batch: int, rate: float, *, number: int = 0, twice: int = 0) -> Row:
    trial = Trial(publish=phase(rate), consume=phase(rate / 2), dry=False, twice=twice)
    return Row(peer, batch, number, trial, {})


class FakePeer(Peer):
    def __init__(
        self,
        name: str,
        *,
        max_publish_batch: int = 100,
        max_claim_batch: int = 100,
        durable: bool = True,
    ) -> None:
        self.name, self.settings = name, f"fsync of {name}"
        self.max_publish_batch, self.max_claim_batch = max_publish_batch, max_claim_batch
        self.durable = durable

    def prepare(self) -> ClientFactory:
        raise RuntimeError("the server is gone")

    def server_pids(self) -> list[int]:
        return []


def report(rows: list[Row], peers: list[Peer], **skipped: str) -> str:
    return "\n".join(format_report(rows, peers, skipped))


def test_table_shows_median_minimum_and_maximum() -> None:
    rows = [row("redis", 1, rate, number=n) for n, rate in enumerate((1000, 4000, 2000))]
    assert "| redis | 2,000 (1,000 - 4,000) | 1,000 (500 - 2,000) |" in report(
        rows, [FakePeer("redis")]
    )
    assert collect(rows, "cpu_us")["redis", "publish", 1] == [1000.0, 250.0, 500.0]


def test_report_marks_non_durable_peers_and_lists_settings() -> None:
    page = report([row("moto", 1, 10)], [FakePeer("moto", durable=False)])
    assert "| moto (not durable) |" in page
    assert "- moto: fsync of moto" in page


def test_notes_explain_every_missing_number() -> None:
    peers: list[Peer] = [
        FakePeer("single", max_publish_batch=1),
        FakePeer("serial", max_claim_batch=1),
        FakePeer("whole"),
    ]
    rows = [row("single", 1, 10), row("serial", 10, 10), row("whole", 10, 10, twice=3)]
    rows.append(Row("whole", 1, 1, None, {}, "Traceback\nRuntimeError: An ack was rejected."))
    peers[2].caveat = "acks are not synced"
    page = report(rows, peers, nats="no such package")
    assert "- whole: acks are not synced" in page
    assert "- single: the maximum batch size is 1" in page
    assert "- serial: a claim returns at most 1" in page
    assert "- nats: skipped: no such package" in page
    assert "- whole b1, round 2: failed: RuntimeError: An ack was rejected." in page
    assert "- duplicate deliveries: 3; failed trials: 1" in page
    assert "| single | 10 (10 - 10) | - | 5 (5 - 5) | - |" in page


def test_targets_are_checked_for_each_database_server() -> None:
    rows = [row("pgqueuer", 1, 100), row("http-mariadb", 1, 150), row("http-mysql", 1, 90)]
    results = {target.name: target.met for target in check(rows)}
    assert results == {
        "http-mariadb: publish at batch 1 vs pgqueuer": True,
        "http-mariadb: claim + ack at batch 1 vs pgqueuer": True,
        "http-mysql: publish at batch 1 vs pgqueuer": False,
        "http-mysql: claim + ack at batch 1 vs pgqueuer": False,
    }


def test_peer_is_compared_at_its_largest_supported_batch() -> None:
    rows = [row("celery", 1, 100), row("http-mariadb", 100, 400)]
    assert {target.value for target in check(rows)} == {4.0}


def test_unmeasured_peer_produces_no_target() -> None:
    assert not list(check([row("http-mariadb", 1, 10)]))
    failed = Row("celery", 1, 0, None, {}, "it is gone")
    assert not list(check([row("http-mariadb", 1, 10), failed]))


def test_order_reverses_each_round_and_unsupported_batches_are_skipped() -> None:
    peers = [FakePeer("a"), FakePeer("b", max_publish_batch=1), FakePeer("c")]
    rows = list(measure(peers, batches=[1, 10], rounds=2, seconds=1))
    assert [(r.peer, r.batch) for r in rows[:5]] == [
        *(("a", 1), ("b", 1), ("c", 1)),
        *(("a", 10), ("c", 10)),
    ]
    assert [(r.peer, r.batch) for r in rows[5:]] == [
        *(("c", 1), ("b", 1), ("a", 1)),
        *(("c", 10), ("a", 10)),
    ]
    assert {r.error for r in rows} == {"the server is gone"}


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
