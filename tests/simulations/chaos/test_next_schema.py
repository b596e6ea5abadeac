"""This release works on the schema of the next one, which an extra additive migration stands in for.

`make drill` tests the same under load. This test calls each operation once, on every database.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from restante.storage.engine import make_engine
from restante.storage.transaction import Database
from restante_server import migrate
from tests.end_to_end.acceptance.deployment import Deployment, call, fetch_token
from tests.support.databases.schemas import write_next_release
from tests.support.serving import LiveServer, RestanteCommand

pytestmark = pytest.mark.version_matrix(reason="runs this release on the next one's schema")

ERROR = {"code": "e", "message": "m", "outcome": "failed"}


@pytest.fixture
def deployment(
    empty_database_url: str, serve: Callable[..., LiveServer], tmp_path: Path
) -> Iterator[Deployment]:
    engine = make_engine(empty_database_url)
    migrate.upgrade(engine, write_next_release(tmp_path))
    yield Deployment(Database(engine), serve(empty_database_url))
    engine.dispose()


@pytest.mark.all_databases
def test_server_and_maintenance_work_on_the_next_schema(deployment: Deployment) -> None:
    served = deployment.served
    grants = [f"agent:p:{verb}" for verb in ("read", "claim", "memory")]
    agent = deployment.agent = deployment.add_agent("worker", grants=grants)
    token, inbox_url = deployment.token(agent), deployment.address("inbox/")

    def settle(event: dict[str, Any], verb: str, **members: Any) -> str:
        body = {"claim_generation": event["claim_generation"], **members}
        status, response = call(f"{inbox_url}{event['event_id']}/{verb}", token, body)
        assert status == 200, response
        return str(response.get("status", ""))

    published = [deployment.publish(payload={"n": n}, ordering_key=f"k{n}") for n in range(4)]
    deployment.publish(delay_seconds=3600)
    _, page = call(deployment.address("inbox?after_cursor=0"), token)
    assert [event["payload"] for event in page["events"]] == [{"n": n} for n in range(4)]
    first, second, third, fourth = deployment.claim(limit=4, lease_seconds=60)
    settle(first, "renew", progress={"half": True})
    assert settle(first, "ack", result={"done": 1}) == "completed"
    assert settle(second, "release", delay_seconds=60, error=ERROR) == "pending"
    assert settle(third, "reject", reason="no") == "quarantined"
    named = {name: fourth[name] for name in ("event_id", "claim_generation")}
    _, response = call(f"{inbox_url}settle", token, {"ack": [named]})
    assert [one["status"] for one in response["results"]] == ["completed"]
    writing = fetch_token(served.url, agent, scope="agent:p:memory")
    written = call(deployment.address("memory/p/k"), writing, {"value": 1}, method="PUT")
    assert written[0] == 200, written
    status, one = call(f"{inbox_url}{published[2]['event_id']}", token)
    assert (status, one["status"], one["attempts"]) == (200, "quarantined", 1)
    _, stats = call(f"{inbox_url}stats", token)
    assert [stats[name] for name in ("pending", "scheduled", "quarantined")] == [1, 1, 1]
    assert call(deployment.address("state"), token)[1]["memory"][0]["value"] == 1
    assert "Traceback" not in served.log.read_text()
    served.stop()
    settings = {**served.settings, "RESTANTE_RETENTION_DAYS": "0.00000001"}
    done = RestanteCommand(served.database_url, settings=settings).run("maintain", "--once")
    output = done.stdout + done.stderr
    assert done.returncode == 0, output
    assert "retention: inboxes 1, archived" in output
    assert re.findall(r".*(?:failed [1-9]|_failed|Traceback).*", output) == []
