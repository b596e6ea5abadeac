"""Model-check the lease state machine.

The invariants hold in every reachable state, and removing any guard violates one.
"""

from __future__ import annotations

import pytest

from restante.lifecycle import check_fence
from tests.restante.lease_invariants import counterexample
from tests.restante.lease_model import Guard, Machine
from tests.restante.mutants import mutants

pytestmark = pytest.mark.slow


def test_invariants_hold_in_every_reachable_state() -> None:
    assert counterexample(Machine()) is None


@pytest.mark.parametrize("guard", Guard)
def test_removing_any_guard_violates_an_invariant(guard: Guard) -> None:
    assert counterexample(Machine(without=guard)) is not None


@pytest.mark.parametrize(
    "spoilt",
    [
        "never `generation < lease.claim_generation`",
        "never `lease.claim_expires_at is None or lease.claim_expires_at <= now`",
        "without `lease.claim_expires_at <= now`",
        "turned `lease.claim_expires_at <= now`",
        "just off `lease.claim_expires_at <= now`",
    ],
)
def test_mutating_the_fence_violates_an_invariant(spoilt: str) -> None:
    """The other predicates only select the stale reason; test_fence_mutants covers them."""
    variants = {
        description.partition(" ")[2]: variant
        for description, variant in mutants(check_fence, boundaries=True)
    }
    assert counterexample(Machine(fence=variants[spoilt])) is not None
