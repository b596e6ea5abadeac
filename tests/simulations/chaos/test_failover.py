"""Fail over to a real asynchronous replica while `restante serve` keeps running."""

from __future__ import annotations

import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from restante.errors import CommitsLost
from restante.storage.clock import database_now
from restante.storage.engine import make_engine
from restante.storage.mysql.lost_commits import LostCommitDetector
from restante.storage.transaction import Database
from tests.end_to_end.acceptance.deployment import Deployment, call
from tests.simulations.chaos.failover import Accepted, History, Replicated, replicated
from tests.support.databases.replication import wait_until_caught_up
from tests.support.serving import LiveServer, RestanteCommand
from tests.support.waiting import wait_until

pytestmark = pytest.mark.long_simulation(reason="fails over to a real replica under load")


@pytest.fixture
def servers(backend: str, tmp_path: Path) -> Iterator[Replicated]:
    with replicated(backend, tmp_path) as both:
        RestanteCommand(both.url).upgrade()
        yield both


def fetch_metrics(served: LiveServer) -> str:
    with urllib.request.urlopen(f"{served.url}/metrics") as response:
        return str(response.read().decode())


def assert_loss_is_reported(served: LiveServer, url: str, token: str) -> None:
    with pytest.raises(urllib.error.HTTPError) as refusal:
        urllib.request.urlopen(
            urllib.request.Request(url, None, {"Authorization": f"Bearer {token}"})
        )
    with refusal.value as response:
        assert (response.code, "Retry-After" in response.headers) == (503, True)
    assert call(f"{served.url}/health/ready") == (503, {"status": "commits_lost"})
    wait_until(lambda: "commits_lost 1.0" in fetch_metrics(served), "the metric")
    assert served.log.read_text().count("`restante db restored`") == 1
    assert "has lost committed transactions" in served.command.run("doctor").stdout


@pytest.mark.servers_only
@pytest.mark.one_server("mariadb")
def test_only_a_failover_that_loses_commits_needs_new_epochs(
    servers: Replicated, serve: Callable[..., LiveServer], tmp_path: Path
) -> None:
    served = serve(servers.url, settings={"RESTANTE_INSTANCE": str(tmp_path / "instance")})
    engine = make_engine(servers.url)
    deployment = Deployment(Database(engine), served)
    token = deployment.token(deployment.agent)
    deployment.publish()
    epoch = call(deployment.address("state"), token)[1]["epoch"]
    reader = Database(engine)  # Another host's process, which never writes.
    reader.detect_lost_commits(LostCommitDetector())
    reader.run(database_now)

    # A replica that has caught up needs no action.
    servers.switch_without_loss()
    served.wait_until_ready()
    assert deployment.publish()["sequence_number"] == 2
    assert call(deployment.address("state"), token)[1]["epoch"] == epoch

    # A read-only replica that is behind is only unavailable.
    servers.stop_replication()
    assert deployment.publish()["sequence_number"] == 3
    servers.switch()
    assert call(deployment.address("state"), token)[0] == 503
    servers.primary.execute("START REPLICA")
    wait_until_caught_up(servers.replica, servers.primary)
    wait_until(lambda: call(deployment.address("state"), token)[0] == 200, "reads from the replica")
    servers.switch()
    served.wait_until_ready()

    # Two events and a claim are lost.
    servers.stop_replication()
    assert [deployment.publish()["sequence_number"] for _ in range(2)] == [4, 5]
    (held,) = deployment.claim(limit=1)
    reader.run(database_now)
    ack = deployment.address(f"inbox/{held['event_id']}/ack")
    stale = {"claim_generation": held["claim_generation"]}
    read_on = deployment.address(f"inbox?after_cursor=5&epoch={epoch}")
    servers.fail_over()
    event = {
        "recipients": [deployment.agent["agent_id"]],
        "project": "p",
        "type": "t",
        "payload": {},
    }
    assert (
        call(f"{served.url}/api/v1/events", deployment.token(deployment.producer), event)[0] == 503
    )
    assert call(deployment.address("inbox/claim"), token, {})[0] == 503
    assert call(ack, token, stale)[0] == 503
    assert_loss_is_reported(served, read_on, token)

    # A process that only read the lost commits notices by itself.
    servers.primary.execute("UPDATE restante.restante_database_epoch SET commits_lost_at = NULL")
    with pytest.raises(CommitsLost):
        reader.run(database_now)
    engine.dispose()

    workers = served.worker_pids()
    served.command.text("db", "restored")
    status, problem = call(read_on, token)
    assert (status, problem["reason"]) == (410, "epoch")
    assert deployment.publish()["sequence_number"] > 5
    again = wait_until(lambda: deployment.claim(limit=1), "a claim")[0]
    assert again["event_id"] == held["event_id"]
    assert call(ack, token, stale)[0] == 409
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
