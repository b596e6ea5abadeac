"""Checkpoints call their handler often enough for fairness, and rarely enough to be cheap."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from unittest.mock import Mock

import pytest

from restante import cooperation
from restante_server.fairness.scheduler import PACED_SLICE_SECONDS


@pytest.fixture
def handler() -> Iterator[Mock]:
    handler = Mock()
    cooperation.set_checkpoint_handler(handler)
    yield handler
    cooperation.set_checkpoint_handler(None)


@pytest.mark.parametrize("step", [cooperation.checkpoint, lambda: [*cooperation.cooperative("a")]])
def test_handler_runs_once_per_quarter_of_the_shortest_slice(
    handler: Mock, monkeypatch: pytest.MonkeyPatch, step: Callable[[], object]
) -> None:
    now = 0.0
    monkeypatch.setattr(cooperation, "perf_counter", lambda: now)
    for expected in (1, 2, 3):
        for _ in range(1_000):
            step()
        assert handler.call_count == expected
        now += PACED_SLICE_SECONDS / 4
