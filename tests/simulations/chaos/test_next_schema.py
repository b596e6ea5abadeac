"""This release works on the schema of the next one, which an extra additive migration stands in for.

`make drill` tests the same under load. This test calls each operation once, on every database.
"""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any

import pytest

from restante.storage.engine import make_engine
from restante_server import migrate
from tests.support.databases.schemas import write_next_release
from tests.support.deployment import Deployment
from tests.support.serving import RestanteCommand, Serve
from tests.support.world import verbs

pytestmark = pytest.mark.version_matrix(reason="runs this release on the next one's schema")

ERROR = {"code": "e", "message": "m", "outcome": "failed"}


@pytest.fixture
def deployment(empty_database_url: str, serve: Serve, tmp_path: Path) -> Deployment:
    engine = make_engine(empty_database_url)
    migrate.upgrade(engine, write_next_release(tmp_path))
    engine.dispose()
    return Deployment(serve(empty_database_url), grants=verbs("p", "read", "claim", "memory"))


@pytest.mark.all_databases
def test_server_and_maintenance_work_on_the_next_schema(deployment: Deployment) -> None:
    served, agent = deployment.served, deployment.agent

    def settle(event: dict[str, Any], verb: str, **members: Any) -> str:
        body = {"claim_generation": event["claim_generation"], **members}
        response = agent.post(f"A/inbox/{event['event_id']}/{verb}", body)
        assert response.status_code == 200, response.text
        return str(response.json.get("status", ""))

    published = [deployment.publish(payload={"n": n}, ordering_key=f"k{n}") for n in range(4)]
    deployment.publish(delay_seconds=3600)
    page = agent.get("A/inbox?after_cursor=0").json
    assert [event["payload"] for event in page["events"]] == [{"n": n} for n in range(4)]
    first, second, third, fourth = agent.claim(limit=4, lease_seconds=60)
    settle(first, "renew", progress={"half": True})
    assert settle(first, "ack", result={"done": 1}) == "completed"
    assert settle(second, "release", delay_seconds=60, error=ERROR) == "pending"
    assert settle(third, "reject", reason="no") == "quarantined"
    named = {name: fourth[name] for name in ("event_id", "claim_generation")}
    response = agent.post("A/inbox/settle", {"ack": [named]}).json
    assert [one["status"] for one in response["results"]] == ["completed"]
    written = agent.call("PUT", "A/memory/p/k", json={"value": 1})
    assert written.status_code == 200, written.text
    one = agent.get(f"A/inbox/{published[2]['event_id']}")
    assert (one.status_code, one.json["status"], one.json["attempts"]) == (200, "quarantined", 1)
    stats = agent.get("A/inbox/stats").json
    assert [stats[name] for name in ("pending", "scheduled", "quarantined")] == [1, 1, 1]
    assert agent.get("A/state").json["memory"][0]["value"] == 1
    assert "Traceback" not in served.log.read_text()
    served.stop()
    settings = {**served.settings, "RESTANTE_RETENTION_DAYS": "0.00000001"}
    done = RestanteCommand(served.database_url, settings=settings).run("maintain", "--once")
    output = done.stdout + done.stderr
    assert done.returncode == 0, output
    assert "retention: inboxes 1, archived" in output
    assert re.findall(r".*(?:failed [1-9]|_failed|Traceback).*", output) == []
