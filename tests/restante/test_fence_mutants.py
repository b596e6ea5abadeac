"""Check that the fence test cases detect every mutant of `check_fence`."""

from __future__ import annotations

from restante.lifecycle import check_fence, effective_state
from tests.restante.fence_cases import CASES, NOW
from tests.restante.mutants import in_place_of, mutants


def is_detected(variant: object) -> bool:
    for lease, generation, reason in CASES:
        try:
            if variant(lease, generation, NOW) is not reason:  # type: ignore[member]  # a function
                return True
        except Exception:  # noqa: BLE001 - a mutant that raises counts as detected
            return True
    return False


def test_every_fence_mutant_is_detected() -> None:
    variants = list(mutants(check_fence))
    assert len(variants) >= 15
    assert not {description for description, variant in variants if not is_detected(variant)}


def test_every_mutant_of_the_lease_expiry_is_detected() -> None:
    variants = {
        description.partition(" ")[2]: variant for description, variant in mutants(effective_state)
    }
    for mutation in (
        "never `state is State.CLAIMED`",
        "without `event.due_at > now`",
        "turned `event.due_at > now`",
        "just off `event.due_at > now`",
    ):
        with in_place_of(effective_state, variants[mutation]):
            assert is_detected(check_fence), mutation


def test_unmodified_fence_passes_all_cases() -> None:
    assert not is_detected(check_fence)
