"""The processes in which the benchmarks run their clients."""

from __future__ import annotations

import os

import pytest

from bench.harness.load import run_in_process


def test_run_in_process_returns_the_result_of_another_process() -> None:
    assert run_in_process(os.getppid) == os.getpid()


def test_run_in_process_raises_the_error_of_the_function() -> None:
    with pytest.raises(RuntimeError, match="invalid literal"):
        run_in_process(lambda: int("not a number"))
