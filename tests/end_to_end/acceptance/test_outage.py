"""Test a database outage while streams are open."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.databases import servers
from tests.support.databases.servers import DatabaseServer
from tests.support.deployment import Deployment
from tests.support.programs.unavailable import Unavailable
from tests.support.serving import RestanteCommand, Serve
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
    RestanteCommand(url).upgrade()
    deployment = Deployment(serve(url, settings=settings))
    stream = deployment.listen()
    stream.wait_for("heartbeat")
    server.kill()
    # The stream keeps sending heartbeats for a while.
    beats = len(stream.of("heartbeat"))
    stream.wait_for("heartbeat", count=beats + 1)
    refused = deployment.agent.get("A/inbox/stats")
    assert (refused.status_code, refused.json["type"]) == (503, "/problems/overloaded")
    assert deployment.served.client.get("/health/ready").status_code == 503
    # It closes eventually, because revocation cannot be checked.
    assert stream.wait_for("reconnect", timeout_seconds=60).data["reason"] == "lifetime"
    server.restart()
    wait_until(
        lambda: deployment.served.client.get("/health/ready").status_code == 200,
        "ready again",
        timeout_seconds=30,
    )
    again = deployment.listen()
    again.wait_for("ready")
    deployment.publish()
    again.wait_for("inbox_updated")
    assert len(deployment.agent.claim()) == 1
