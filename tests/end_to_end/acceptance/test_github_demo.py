from __future__ import annotations

import os
from pathlib import Path

import pytest

from tests.end_to_end.acceptance.github_bodies import Body, bodies
from tests.end_to_end.acceptance.github_demo import deliver
from tests.end_to_end.acceptance.github_demo_checks import audit
from tests.end_to_end.acceptance.seeds import new_seed, say
from tests.end_to_end.acceptance.system import system
from tests.support.programs.unavailable import Unavailable

pytestmark = pytest.mark.long_simulation(
    reason="replays hundreds of webhooks while killing processes"
)

KILLS = {"agent": 3, "web worker": 1, "database": 1}
POSTING_KILLS = {"web worker": 1}
EVERY = 32


@pytest.fixture(scope="module")
def real_bodies() -> list[Body]:
    """Return a sample of the bodies. `make crash-test` uses all of them."""
    try:
        return bodies()[::EVERY]
    except Unavailable as error:
        if os.environ.get("CI"):
            raise
        pytest.skip(str(error))


@pytest.mark.one_server("mysql")
@pytest.mark.timeout(400)
def test_github_webhooks_reach_offline_agents_despite_kills(
    backend: str, tmp_path: Path, real_bodies: list[Body]
) -> None:
    seed = new_seed()
    with system(backend, tmp_path, seed=seed) as one:
        run = deliver(
            one, real_bodies, seed=seed, say=say, posting_kills=POSTING_KILLS, kills=KILLS
        )
        say(audit(run))
