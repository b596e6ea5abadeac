"""Table-driven tests of the reasons for which `check_fence` reports a stale claim."""

from __future__ import annotations

import pytest

from restante.lifecycle import StaleReason, check_fence
from tests.restante.fence_cases import CASES, NOW, Lease

pytestmark = pytest.mark.quick


@pytest.mark.parametrize(("lease", "generation", "reason"), CASES, ids=str)
def test_check_fence_returns_the_stale_reason(
    lease: Lease, generation: int, reason: StaleReason | None
) -> None:
    assert check_fence(lease, generation, NOW) is reason
