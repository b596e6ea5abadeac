"""Test a database outage while streams are open."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.end_to_end.acceptance.conftest import Serve, upgraded
from tests.end_to_end.acceptance.deployment import Deployment, call
from tests.support.databases import servers
from tests.support.databases.servers import DatabaseServer
from tests.support.programs.unavailable import Unavailable
from tests.support.waiting import wait_until

pytestmark = pytest.mark.long_simulation(reason="plays a database outage under open streams")


@pytest.fixture
def server(tmp_path: Path) -> Iterator[DatabaseServer]:
    """Start a MariaDB to kill. It is durable, because lost commits would keep the server unready."""
    try:
        one = servers.start("mariadb", tmp_path / "mariadb")
    except Unavailable as error:
        pytest.skip(str(error))
    yield one
    one.kill()


def test_notifications_resume_after_database_outage(
    server: DatabaseServer, serve: Serve, tmp_path: Path
) -> None:
    url = server.create_database("restante")
    settings = {
        "RESTANTE_INSTANCE": str(tmp_path / "instance"),
        "RESTANTE_HEARTBEAT_SECONDS": "2",
    }
    deployment = Deployment(upgraded(url), serve(url, settings=settings))
    stream = deployment.listen()
    stream.wait_for("heartbeat")
    token = deployment.token(deployment.agent)
    server.kill()
    # The stream keeps sending heartbeats for a while.
    beats = len(stream.of("heartbeat"))
    stream.wait_for("heartbeat", count=beats + 1)
    status, problem = call(deployment.address("inbox/stats"), token)
    assert (status, problem["type"]) == (503, "/problems/overloaded")
    assert call(f"{deployment.served.url}/health/ready")[0] == 503
    # It closes eventually, because revocation cannot be checked.
    assert stream.wait_for("reconnect", timeout_seconds=60).data["reason"] == "lifetime"
    server.restart()
    wait_until(
        lambda: call(f"{deployment.served.url}/health/ready")[0] == 200,
        "ready again",
        timeout_seconds=30,
    )
    again = deployment.listen()
    again.wait_for("ready")
    deployment.publish()
    again.wait_for("inbox_updated")
    assert len(deployment.claim()) == 1
