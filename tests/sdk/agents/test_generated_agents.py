"""A framework's agent in a handler does the same as without an adapter, or is refused."""

from __future__ import annotations

import logging
from collections import Counter

import pytest

from tests.sdk.agents.comparison import describe_faults, describe_runs, start_comparison
from tests.sdk.agents.programs import draw_program
from tests.sdk.agents.runners import ADAPTERS

pytestmark = [
    pytest.mark.slow,
    pytest.mark.filterwarnings("ignore:Model .* is deprecated by its provider"),
    pytest.mark.filterwarnings("ignore:.* rejected a replayed thinking block"),  # See `list_stale`.
]


@pytest.fixture(autouse=True)
def quiet_log(caplog):
    caplog.set_level(logging.CRITICAL, "restante_agent")


def check_agents(adapter, seeds):
    counts = Counter()
    with start_comparison(adapter) as compare:
        for seed in seeds:
            verdict, history = compare(draw_program(seed))
            command = f"python -m tests.sdk.agents.comparison {adapter} {seed}"
            assert not verdict.faults, (
                f"{command}\n{describe_runs(history)}\n{describe_faults(verdict)}"
            )
            counts[verdict.status] += 1
    assert counts["equal"] >= 0.9 * len(seeds), counts


@pytest.mark.parametrize("adapter", ADAPTERS)
def test_agent_is_equal_or_refused(adapter):
    check_agents(adapter, range(10))


@pytest.mark.long_simulation(reason="It runs 200 agents.")
@pytest.mark.timeout(900)
@pytest.mark.parametrize("adapter", ADAPTERS)
def test_many_agents_are_equal_or_refused(adapter):
    check_agents(adapter, range(200))
