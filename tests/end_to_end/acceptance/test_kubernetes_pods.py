"""Run the Kubernetes manifest's migration, servers, probes and restore job as local processes."""

from __future__ import annotations

import re
import shlex
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, closing
from dataclasses import dataclass, field
from pathlib import Path

import pytest
from sqlalchemy import update

from restante.models.database import DatabaseEpoch
from restante.operations.epochs import RESTORE_LOG_FILE
from tests.end_to_end.acceptance.pods import (
    RESTORE_POD,
    SERVER,
    SERVER_POD,
    SERVERS,
    Pod,
    Replica,
    find_guide_command,
)
from tests.support.deployment import Deployment
from tests.support.processes import Process
from tests.support.serving import READY_SECONDS, SECRET_KEY
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.one_server("mariadb"), pytest.mark.timeout(300)]


def finish(process: Process, exit_code: int = 0) -> str:
    """Wait for an exit code, and return the output."""
    assert process.popen.wait(READY_SECONDS) == exit_code, process.tail()
    return process.tail()


@dataclass
class Cluster:
    """Starts pods on one database, with the secret that the guide creates."""

    storage: Path
    database_url: str
    cleanup: ExitStack = field(default_factory=ExitStack)

    @property
    def secret(self) -> dict[str, str]:
        keys = re.findall(r"--from-literal=([\w-]+)=", find_guide_command("create secret"))
        return dict(zip(keys, (self.database_url, SECRET_KEY), strict=True))

    def start(self, *ordinals: int) -> list[Replica]:
        """Run the pods' migrations at the same time, and then start their servers."""
        pods = [Pod(SERVER_POD, self.storage, self.secret, f"restante-{n}") for n in ordinals]
        for migration in [pod.migrate() for pod in pods]:
            finish(migration)
        replicas = [Replica(pod, self.database_url) for pod in pods]
        for replica in replicas:
            self.cleanup.callback(replica.kill)
        return replicas


@pytest.fixture
def cluster(empty_database_url: str, tmp_path: Path) -> Iterator[Cluster]:
    cluster = Cluster(tmp_path, empty_database_url)
    with cluster.cleanup:
        yield cluster


def test_second_replica_takes_over_while_the_first_drains(cluster: Cluster) -> None:
    first, second = cluster.start(*range(SERVERS["replicas"]))
    for replica in (first, second):
        replica.wait_until_ready()
        assert {replica.probe(kind) for kind in ("startup", "liveness", "readiness")} == {200}

    init = shlex.split(find_guide_command("exec").partition(" -- restante ")[2])
    ((host, path),) = re.findall(
        r"https://(\S+)(/sign-in/\S+)", finish(first.pod.start(SERVER, init))
    )
    ingress = {"Host": host, "X-Forwarded-Proto": "https"}
    assert second.client.get(path, headers=ingress).status_code == 200

    with closing(Deployment(second)) as deployment:
        stream = deployment.listen(url=first.url)
        stream.wait_for("ready")
        with subprocess.Popen(SERVER["lifecycle"]["preStop"]["exec"]["command"]) as pre_stop:
            published = [deployment.publish()]
            stream.wait_for("inbox_updated")
        assert pre_stop.returncode == 0

        first.process.popen.terminate()
        wait_until(lambda: first.probe("readiness") == 503, "the readiness probe to fail")
        published.append(deployment.publish())
        assert stream.wait_for("reconnect").data["reason"] == "shutdown"
        finish(first.process)

        (replacement,) = cluster.start(0)
        replacement.wait_until_ready()
        deployment.renew_tokens(replacement)
        claimed = deployment.agent.claim(limit=2)
        assert [e["event_id"] for e in claimed] == [e["event_id"] for e in published]


@pytest.mark.long_simulation(reason="replaces a pod twice")
def test_new_pod_refuses_a_restored_database_until_the_job_has_run(cluster: Cluster) -> None:
    (replica,) = cluster.start(1)
    replica.wait_until_ready()
    replica.kill()
    replica.database.run(lambda s: s.execute(update(DatabaseEpoch).values(checkpoint=0)))
    assert "restored from a backup" in finish(cluster.start(1)[0].process, exit_code=1)

    job = Pod(RESTORE_POD, cluster.storage, cluster.secret, "restored")
    finish(job.migrate())
    finish(job.start(*RESTORE_POD["containers"]))

    first, second = cluster.start(0, 1)
    first.wait_until_ready()
    second.wait_until_ready()
    assert (first.pod.volumes["state"] / RESTORE_LOG_FILE).exists()
