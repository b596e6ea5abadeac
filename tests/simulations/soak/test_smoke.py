"""Run the soak test's traffic once, so that it keeps up with the product."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.simulations.soak import tables
from tests.simulations.soak.installation import install
from tests.simulations.soak.run import report, run_traffic
from tests.support.programs.npm import node
from tests.support.programs.unavailable import skip_if_unavailable

pytestmark = pytest.mark.long_simulation(reason="uses every feature under load")


@pytest.mark.slow
def test_every_feature_succeeds_and_is_measured(tmp_path: Path) -> None:
    skip_if_unavailable(node)
    with install("sqlite", tmp_path) as site:
        (sample,) = run_traffic(site, seconds=0)
    assert (sample.failures, sample.logged_errors) == ({}, [])
    assert sample.pids.keys() > {"master", "web-1", "python", "javascript", "relay"}
    assert {
        f"rows {name}" for name in tables.MAY_GROW | tables.MAY_STAY_EMPTY
    } < sample.gauges.keys()
    assert report([sample])
