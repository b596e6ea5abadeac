"""The Hypothesis state machine that applies each operation to the server and to the model."""

from __future__ import annotations

import pickle
from collections.abc import Iterable, Sequence
from random import Random
from typing import Any
from uuid import UUID

import hypothesis.strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, rule
from sqlalchemy.orm import Session

from restante.a2a.errors import A2AError
from restante.errors import RestanteError
from tests.simulations.model.checks import Comparison, assert_same
from tests.simulations.model.driver import Driver
from tests.simulations.model.messages import Refused
from tests.simulations.model.operations import Call, choose_call, choose_features
from tests.simulations.model.reference.model import ReferenceModel
from tests.support.databases.per_worker import TestDatabase


class Machine(RuleBasedStateMachine):
    """One sequence of operations, which it records in `history`.

    Hypothesis draws only the sequence's seed. When it draws every argument, most of its sequences
    are almost copies of earlier ones. There is a single rule, because rules cannot have weights.
    """

    def __init__(self, database: TestDatabase) -> None:
        super().__init__()
        self.driver, self.model = Driver(database), ReferenceModel()
        self.history: list[Call] = []

    @initialize(seed=st.uuids())
    def enable_features(self, seed: UUID) -> None:
        self.random = Random(seed.int)
        self.features = choose_features(self.random)

    @rule()
    def take_random_step(self) -> None:
        self.step(choose_call(self.random, self.model, self.features))

    def step(self, call: Call) -> None:
        """Apply a call to both sides, then compare their responses and their data."""
        name, *args = call
        self.history.append(call)
        assert_same("the responses", self._call_server(name, args), self._call_model(name, args))
        self.driver.database.run(self._compare_stored)

    def _call_server(self, name: str, args: Sequence[Any]) -> Any:
        try:
            return getattr(self.driver, name)(*args)
        except (RestanteError, A2AError) as error:
            return type(error).__name__

    def _call_model(self, name: str, args: Sequence[Any]) -> Any:
        self.model.arrival_order = self.driver.arrival_order
        before = pickle.dumps(self.model)
        try:
            response = getattr(self.model, name)(*args)
        except Refused as error:
            self.model = pickle.loads(before)  # noqa: S301 - This is a faster `deepcopy`.
            return str(error)
        self.model.follow_changes()
        return response

    def _compare_stored(self, session: Session) -> None:
        comparison = Comparison(session, self.driver, self.model)
        self.model.append_follow_ups(order=comparison.appended)
        comparison.check_all()


def replay(database: TestDatabase, sequence: Iterable[Call]) -> None:
    """Run a fixed sequence, and fail at the first difference between the server and the model."""
    machine = Machine(database)
    for call in sequence:
        machine.step(call)
