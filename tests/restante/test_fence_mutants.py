"""Check that the fence test cases detect every mutant of `check_fence`."""

from __future__ import annotations

from restante.lifecycle import check_fence
from tests.restante.mutants import mutants
from tests.restante.test_lifecycle_fence import CASES, NOW


def is_detected(variant: object) -> bool:
    for lease, generation, reason in CASES:
        try:
            if variant(lease, generation, NOW) is not reason:  # type: ignore[operator]  # a function
                return True
        except Exception:  # noqa: BLE001 - a mutant that raises counts as detected
            return True
    return False


def test_every_fence_mutant_is_detected() -> None:
    variants = list(mutants(check_fence, boundaries=True))
    assert len(variants) >= 15
    assert not {description for description, variant in variants if not is_detected(variant)}


def test_unmodified_fence_passes_all_cases() -> None:
    assert not is_detected(check_fence)
