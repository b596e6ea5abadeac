"""The benchmarks' clients, and the processes in which they run."""

from __future__ import annotations

import os
from unittest.mock import Mock, patch

import pytest

from bench.harness.clients import HTTPClient
from bench.harness.load import run_in_process


def test_run_in_process_returns_the_result_of_another_process() -> None:
    assert run_in_process(os.getppid) == os.getpid()


def test_run_in_process_raises_the_error_of_the_function() -> None:
    with pytest.raises(RuntimeError, match="invalid literal"):
        run_in_process(lambda: int("not a number"))


@pytest.mark.parametrize("key", ["idempotency_key", "ordering_key"])
def test_events_with_equal_payloads_have_their_own_keys(key: str) -> None:
    client = HTTPClient(0, Mock(), ordered=key == "ordering_key")
    with patch.object(client, "post", return_value={"events": [{}, {}]}) as post:
        client.publish([b"{}", b"{}"])
    first, second = post.call_args.args[1]["events"]
    assert first[key] != second[key]
