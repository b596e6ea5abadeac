"""Model-check the lease state machine.

The invariants hold in every reachable state, and removing any guard violates one.
"""

from __future__ import annotations

from collections.abc import Callable

import pytest

from restante.lifecycle import check_fence, effective_state
from tests.restante.lease_invariants import counterexample
from tests.restante.lease_model import Guard, Machine
from tests.restante.mutants import in_place_of, mutants

pytestmark = pytest.mark.slow


def test_invariants_hold_in_every_reachable_state() -> None:
    assert counterexample(Machine()) is None


@pytest.mark.parametrize("guard", Guard)
def test_removing_any_guard_violates_an_invariant(guard: Guard) -> None:
    assert counterexample(Machine(without=guard)) is not None


@pytest.mark.parametrize(
    ("function", "mutation"),
    [
        (check_fence, "never `generation < event.claim_generation`"),
        (effective_state, "never `state is State.CLAIMED`"),
        (effective_state, "without `event.due_at > now`"),
        (effective_state, "turned `event.due_at > now`"),
        (effective_state, "just off `event.due_at > now`"),
    ],
)
def test_mutating_the_fence_violates_an_invariant(
    function: Callable[..., object], mutation: str
) -> None:
    """The other predicates only select the stale reason; test_fence_mutants covers them."""
    variants = {
        description.partition(" ")[2]: variant
        for description, variant in mutants(function, boundaries=True)
    }
    with in_place_of(function, variants[mutation]):
        assert counterexample(Machine(fence=check_fence)) is not None
