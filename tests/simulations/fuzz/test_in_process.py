"""One short fuzzing pass in process. `make fuzz` runs longer, against a real server."""

from __future__ import annotations

import pytest

from tests.simulations.fuzz.campaign import Campaign
from tests.simulations.fuzz.targets import Targets
from tests.simulations.fuzz.transports import WSGITransport, record_injected_sql
from tests.support.databases.per_worker import TestDatabase
from tests.support.databases.session import known_url
from tests.support.world import open_world

pytestmark = pytest.mark.long_simulation(reason="fuzzes every endpoint")


@pytest.mark.timeout(600)
def test_malicious_input_causes_no_error_leak_or_injection(
    database: TestDatabase, backend: str
) -> None:
    with (
        open_world(database.url, {}) as world,
        record_injected_sql(world.state.database.engine) as injected_sql,
    ):
        send = WSGITransport(world.app, world.state.settings.public_url.removeprefix("http://"))
        campaign = Campaign(Targets(world), send, seed=7, variants=1)
        campaign.fuzz_api()
        # A server is stricter than SQLite, so the pages use SQLite only if there is no server.
        if backend != "sqlite" or not (known_url("mysql") or known_url("mariadb")):
            campaign.fuzz_pages()
    assert campaign.findings == []
    assert injected_sql == []
    assert campaign.statuses.total() > 1_000
