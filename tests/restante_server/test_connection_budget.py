"""Test how the server's pools are reduced to fit a connection limit."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from restante_server.connection_budget import PoolSizes


@pytest.mark.parametrize(
    ("limit", "sizes"),
    [(151, (2, 10, 8)), (15, (2, 5, 2)), (10, (2, 3, 1)), (5, (2, 1, 1)), (3, (1, 1, 1))],
)
def test_default_pools_are_reduced(limit: int, sizes: tuple[int, int, int]) -> None:
    assert PoolSizes(2, 10, 8).fit(limit) == sizes


@given(st.builds(PoolSizes, *[st.integers(1, 40)] * 3), st.integers(2, 400))
def test_pools_fit_and_none_is_empty_or_larger(wanted: PoolSizes, limit: int) -> None:
    sizes = wanted.fit(limit)
    assert sizes.connections <= limit
    assert all(1 <= size <= most for size, most in zip(sizes, wanted, strict=True))
