"""Build `examples/go_agent` with the real Go compiler, and run it against real servers."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from sqlalchemy import select

from restante.audit.entries import Action
from restante.models.audit import AuditEntry
from tests.support.deployment import Deployment
from tests.support.paths import ROOT
from tests.support.processes import Process
from tests.support.programs import conda
from tests.support.programs.unavailable import skip_if_unavailable
from tests.support.serving import LiveServer
from tests.support.waiting import wait_until
from tests.support.world import Caller

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def program(tmp_path_factory: pytest.TempPathFactory) -> Path:
    go = skip_if_unavailable(lambda: conda.program("go"))
    path = tmp_path_factory.mktemp("go") / "agent"
    # A first build compiles the standard library, which is faster without optimization.
    subprocess.run(
        [*go, "build", "-buildvcs=false", "-gcflags=all=-N -l -dwarf=false", "-o", path],
        cwd=ROOT / "examples/go_agent",
        env={**os.environ, "CGO_ENABLED": "0", "GOPROXY": "off", "GOGC": "800"},
        check=True,
    )
    return path


@contextmanager
def run_agent(program: Path, served: LiveServer, client_id: str, secret: str) -> Iterator[Process]:
    variables = {
        "RESTANTE_URL": served.url,
        "RESTANTE_CLIENT_ID": client_id,
        "RESTANTE_CLIENT_SECRET": secret,
    }
    agent = Process([program], log=served.log.with_name("agent.log"), env=variables)
    try:
        wait_for_log(agent, "Subscribed")
        yield agent
    finally:
        agent.kill()


def wait_for_log(agent: Process, text: str) -> None:
    wait_until(lambda: text in agent.tail(1000), f"the agent logs {text!r}", timeout_seconds=90)


def read_receipt(sender: Caller, event_id: str) -> Any:
    return sender.signed_in().call_json("GET", f"events/{event_id}")


def test_agent_completes_an_event_on_the_demo(program: Path, tmp_path: Path) -> None:
    url, settings = f"sqlite:///{tmp_path}/demo.db", {"RESTANTE_INSTANCE": str(tmp_path)}
    with LiveServer(url, log=tmp_path / "serve.log", settings=settings, demo=True) as served:
        caller = Caller(served.client, *served.demo_credentials("agent")).signed_in()
        with run_agent(program, served, caller.id, caller.secret) as agent:
            event_id = caller.publish(caller, project="demo")[0]["event_id"]
            wait_for_log(agent, f"Settled {event_id} with ack")
        assert read_receipt(caller, event_id)["result"] == {"handled": "note"}


def test_signing_agent_outlives_its_tokens_and_a_server_restart(
    program: Path, tmp_path: Path
) -> None:
    def end_all_tokens() -> None:
        (key,) = served.client.get("/oauth/jwks.json").json["keys"]
        served.command.text("keys", "rotate", f"--emergency={key['kid']}")
        site.renew_tokens()

    with LiveServer.in_folder(tmp_path) as served:
        site = Deployment(served, require_signatures=True)
        with run_agent(program, served, site.agent.id, site.agent.secret) as agent:
            failed = site.publish(payload={"seconds": "many"}, max_attempts=1)["event_id"]
            wait_for_log(agent, f"Settled {failed} with release")
            end_all_tokens()
            completed = site.publish()["event_id"]
            wait_for_log(agent, f"Settled {completed} with ack")

            interrupted = site.publish(payload={"seconds": 600})["event_id"]
            wait_for_log(agent, f"Claimed {interrupted}")
            served.restart()
            end_all_tokens()
            wait_for_log(agent, f"Renewed the lease of {interrupted}")
            assert agent.stop() == 0

        receipts = [read_receipt(site.producer, id_) for id_ in (failed, completed, interrupted)]
        assert [each["status"] for each in receipts] == ["quarantined", "completed", "pending"]
        assert receipts[-1]["attempts"] == 0
        actions = served.database.run(lambda s: s.scalars(select(AuditEntry.action)).all())
        assert Action.SIGNATURE_REFUSE not in actions
