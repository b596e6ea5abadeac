"""Fail over to a real asynchronous replica while `restante serve` keeps running."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from werkzeug.test import TestResponse

from restante.errors import CommitsLost
from restante.storage.clock import database_now
from restante.storage.engine import make_engine
from restante.storage.mysql.lost_commits import LostCommitDetector
from restante.storage.transaction import Database
from tests.simulations.chaos.failover import Accepted, History, Replicated, replicated
from tests.support.databases.replication import wait_until_caught_up
from tests.support.deployment import Deployment
from tests.support.serving import LiveServer, RestanteCommand, Serve
from tests.support.waiting import wait_until

pytestmark = pytest.mark.long_simulation(reason="fails over to a real replica under load")


@pytest.fixture
def servers(backend: str, tmp_path: Path) -> Iterator[Replicated]:
    with replicated(backend, tmp_path) as both:
        RestanteCommand(both.url).upgrade()
        yield both


def assert_loss_is_reported(served: LiveServer, refusal: TestResponse) -> None:
    assert (refusal.status_code, "Retry-After" in refusal.headers) == (503, True)
    ready = served.client.get("/health/ready")
    assert (ready.status_code, ready.json) == (503, {"status": "commits_lost"})
    wait_until(lambda: "commits_lost 1.0" in served.client.get("/metrics").text, "the metric")
    assert served.log.read_text().count("`restante db restored`") == 1
    assert "has lost committed transactions" in served.command.run("doctor").stdout


@pytest.mark.servers_only
@pytest.mark.one_server("mariadb")
def test_only_a_failover_that_loses_commits_needs_new_epochs(
    servers: Replicated, serve: Serve, tmp_path: Path
) -> None:
    served = serve(servers.url, settings={"RESTANTE_INSTANCE": str(tmp_path / "instance")})
    engine = make_engine(servers.url)
    deployment = Deployment(served)
    agent = deployment.agent
    deployment.publish()
    epoch = agent.get("A/state").json["epoch"]
    reader = Database(engine)  # Another host's process, which never writes.
    reader.detect_lost_commits(LostCommitDetector())
    reader.run(database_now)

    # A replica that has caught up needs no action.
    servers.switch_without_loss()
    served.wait_until_ready()
    assert deployment.publish()["sequence_number"] == 2
    assert agent.get("A/state").json["epoch"] == epoch

    # A read-only replica that is behind is only unavailable.
    servers.stop_replication()
    assert deployment.publish()["sequence_number"] == 3
    servers.switch()
    assert agent.get("A/state").status_code == 503
    servers.primary.execute("START REPLICA")
    wait_until_caught_up(servers.replica, servers.primary)
    wait_until(lambda: agent.get("A/state").status_code == 200, "reads from the replica")
    servers.switch()
    served.wait_until_ready()

    # Two events and a claim are lost.
    servers.stop_replication()
    assert [deployment.publish()["sequence_number"] for _ in range(2)] == [4, 5]
    (held,) = agent.claim(limit=1)
    reader.run(database_now)
    ack = f"A/inbox/{held['event_id']}/ack"
    stale = {"claim_generation": held["claim_generation"]}
    read_on = f"A/inbox?after_cursor=5&epoch={epoch}"
    servers.fail_over()
    assert deployment.producer.post("events", deployment.build_event()).status_code == 503
    assert agent.post("A/inbox/claim", {}).status_code == 503
    assert agent.post(ack, stale).status_code == 503
    assert_loss_is_reported(served, agent.get(read_on))

    # A process that only read the lost commits notices by itself.
    servers.primary.execute("UPDATE restante.restante_database_epoch SET commits_lost_at = NULL")
    with pytest.raises(CommitsLost):
        reader.run(database_now)
    engine.dispose()

    workers = served.worker_pids()
    served.command.text("db", "restored")
    gone = agent.get(read_on)
    assert (gone.status_code, gone.json["reason"]) == (410, "epoch")
    assert deployment.publish()["sequence_number"] > 5
    again = wait_until(lambda: agent.claim(limit=1), "a claim")[0]
    assert again["event_id"] == held["event_id"]
    assert agent.post(ack, stale).status_code == 409
    assert served.worker_pids() == workers


@pytest.mark.parametrize(
    ("last", "rules"),
    [
        (Accepted("publish", "lost", 2, 5.5), []),
        (Accepted("ack", "kept", 1, 5.5), []),
        (Accepted("publish", "lost", 2, 4), ["nothing_lost"]),
        (Accepted("ack", "kept", 1, 7), ["nothing_lost"]),
        (Accepted("publish", "lost", 1, 5.5), ["sequence_unique"]),
        (Accepted("claim", "kept", 1, 7), ["generations_unique"]),
    ],
)
def test_checker_tolerates_only_commits_that_the_replica_never_got(
    last: Accepted, rules: list[str]
) -> None:
    accepted = [Accepted("publish", "kept", 1, 1), Accepted("claim", "kept", 1, 2), last]
    history = History(accepted, lost_periods=[(5, 6)])
    assert [found.rule for found in history.violations({"kept": "claimed"})] == rules
