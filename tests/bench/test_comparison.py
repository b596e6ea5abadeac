"""The rounds and the notes of the comparison with other queues."""

from __future__ import annotations

from contextlib import ExitStack
from functools import partial
from pathlib import Path

import pytest

from bench.harness.comparison import Comparison
from bench.peers import start_peers
from bench.peers.base import Peer, Workspace
from tests.support.programs.unavailable import Unavailable


class FakePeer(Peer):
    def __init__(self, name: str, *, durable: bool = True) -> None:
        self.title, self.durable = name, durable


def test_order_reverses_each_round() -> None:
    peers = [FakePeer("a"), FakePeer("b"), FakePeer("c")]
    comparison = Comparison(peers, {})
    orders = [
        "".join(name for _, name in comparison.run_round(number, lambda peer: peer.title))
        for number in range(3)
    ]
    assert orders == ["abc", "cba", "abc"]


def test_notes_explain_every_missing_or_misleading_number() -> None:
    peers = [FakePeer("broken"), FakePeer("1", durable=False)]
    comparison = Comparison(peers, {"nats": "no such package"})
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
