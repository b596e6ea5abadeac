"""The checks of a trial in the comparison with Restate and Temporal. Neither of them is started."""

from __future__ import annotations

from argparse import Namespace
from pathlib import Path

import pytest

from bench.harness.scenario import Context
from bench.peers.base import Peer
from bench.scenarios.alternatives import Phase, run_trial
from tests.bench.memory_peer import MemoryPeer


def measure(peer: Peer, folder: Path) -> tuple[Phase, Phase]:
    context = Context([], folder, Namespace(quiet_seconds=0))
    return run_trial(context, peer, seconds=0.05, settle_seconds=0)


def test_trial_measures_single_publishes_and_their_backlog(tmp_path: Path) -> None:
    publish, backlog = measure(MemoryPeer(), tmp_path)
    assert publish.rate > 0
    assert backlog.rate > 0


def test_trial_fails_if_an_event_is_handled_twice(tmp_path: Path) -> None:
    with pytest.raises(RuntimeError, match="1 events were not handled exactly once"):
        measure(MemoryPeer(repeated=[0]), tmp_path)
