"""Search for a sequence on which the server and the model differ, and shrink it.

Hypothesis cannot shrink a sequence from its seed. Calls name their events, so `Failure` can remove
any call and run the rest again.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import MISSING, fields, replace

import hypothesis
from hypothesis.stateful import run_state_machine_as_test

from tests.simulations.model.machine import Machine
from tests.simulations.model.messages import Argument, Message, Settle
from tests.simulations.model.operations import Call
from tests.support.databases.per_worker import TestDatabase

STEPS_PER_SEQUENCE = 50


def search(database: TestDatabase, *, seed: int, sequences: int) -> list[Call]:
    """Run random sequences, and return all their calls.

    Raises:
        AssertionError: The server and the model differ. The message has a sequence for `replay`.
    """
    histories: list[list[Call]] = []

    @hypothesis.seed(seed)
    def start_sequence() -> Machine:
        machine = Machine(database)
        histories.append(machine.history)
        return machine

    settings = hypothesis.settings(
        max_examples=sequences,
        stateful_step_count=STEPS_PER_SEQUENCE,
        phases=[hypothesis.Phase.generate],
        verbosity=hypothesis.Verbosity.quiet,
        database=None,
        deadline=None,
        report_multiple_bugs=False,
        suppress_health_check=list(hypothesis.HealthCheck),
    )
    try:
        run_state_machine_as_test(start_sequence, settings=settings)
    except Exception as error:  # noqa: BLE001 - A crash needs a short sequence too.
        failure = Failure(database, histories[-1], error)
    else:
        return [call for history in histories for call in history]
    failure.shrink()
    steps = "".join(f"    {call!r},\n" for call in failure.sequence)
    raise AssertionError(f"This sequence fails (seed {seed}):\n{steps}") from failure.error


class Failure:
    """A sequence whose last call fails with `error`."""

    def __init__(self, database: TestDatabase, sequence: list[Call], error: Exception) -> None:
        self.database, self.sequence, self.error = database, sequence, error

    def shrink(self) -> None:
        """Remove the calls and the arguments that the failure does not need."""
        for size in (16, 4, 2, 1):
            self._remove_calls(size)
        for index in reversed(range(len(self.sequence))):
            while any(
                self._try(index, index + 1, call) for call in _simplify(self.sequence[index])
            ):
                pass
        self._remove_calls(1)
        self._try(0, 0)  # This leaves the database as the short sequence fails on it.

    def _remove_calls(self, size: int) -> None:
        for end in range(len(self.sequence) - 1, 0, -size):
            self._try(max(0, end - size), end)

    def _try(self, start: int, end: int, *calls: Call) -> bool:
        """Replace a range of calls if the result fails in the same way. Return whether it does."""
        sequence = [*self.sequence[:start], *calls, *self.sequence[end:]]
        machine = Machine(self.database)
        try:
            for call in sequence:
                machine.step(call)
        except Exception as error:  # noqa: BLE001 - A call may name an event that is now missing.
            if machine.history == sequence and _summarize(error) == _summarize(self.error):
                self.sequence, self.error = sequence, error
                return True
        return False


def _summarize(error: Exception) -> object:
    return type(error), str(error).partition("\n")[0]


def _simplify(call: Call) -> Iterator[Call]:
    """Yield variants of a call that lack one item of a batch, or one optional field."""
    for index, argument in enumerate(call):
        before, after = call[:index], call[index + 1 :]
        if isinstance(argument, list):
            yield from ((*before, list(items), *after) for items in _simplify(tuple(argument)))
        if isinstance(argument, (Message, Settle)):
            yield *before, *after
        for field in fields(argument) if isinstance(argument, Argument) else ():
            if field.default not in (MISSING, getattr(argument, field.name)):
                yield *before, replace(argument, **{field.name: field.default}), *after
