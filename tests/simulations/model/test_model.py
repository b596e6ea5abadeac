"""Run the model test briefly. `make model` runs it for longer."""

from __future__ import annotations

import pytest

from tests.simulations.model.machine import replay
from tests.simulations.model.messages import Message
from tests.simulations.model.reference.model import ReferenceModel
from tests.simulations.model.search import Failure, search
from tests.support.databases.per_worker import TestDatabase


@pytest.mark.one_server("mariadb")
def test_server_matches_reference_model_in_a_short_search(database: TestDatabase) -> None:
    assert len(search(database, seed=2, sequences=8)) > 200


@pytest.mark.long_simulation(reason="runs random sequences of operations")
@pytest.mark.timeout(900)
def test_server_matches_reference_model(database: TestDatabase) -> None:
    assert len(search(database, seed=1, sequences=20)) > 500


def test_difference_is_detected_and_shrunk(
    database: TestDatabase, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ReferenceModel, "send_report", lambda *_: None)
    sequence = [
        ("publish", "bob", Message("e1", key="k", report=("cancelled",)), Message("e2")),
        ("read", "ann"),
        ("cancel", "e1@ann"),
    ]
    with pytest.raises(AssertionError, match="Difference in the states") as raised:
        replay(database, sequence)
    failure = Failure(database, sequence, raised.value)
    failure.shrink()
    assert failure.sequence == [
        ("publish", "bob", Message("e1", report=("cancelled",))),
        ("cancel", "e1@ann"),
    ]
