"""On SIGTERM, readiness fails, long polls return and streams are closed."""

from __future__ import annotations

from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

from tests.support.deployment import Deploy, Deployment
from tests.support.ports import is_listening
from tests.support.processes import Process
from tests.support.waiting import PATIENCE_SECONDS, wait_until


def test_sigterm_drains_long_polls_and_streams(deploy: Deploy) -> None:
    deployment = deploy(workers=2)
    agents = [deployment.agent, *(deployment.add_agent(f"x{n}") for n in range(4))]
    streams = [deployment.listen(agent=agent) for agent in agents for _ in range(8)]
    for stream in streams:
        stream.wait_for("ready")
    bearer = f"Authorization: Bearer {deployment.agent.token}"
    url = deployment.served.url + deployment.agent.address("A/inbox?wait_seconds=30")
    held = Process(
        ["curl", "-s", "-m", "30", "-H", bearer, url],
        log=deployment.served.log.with_name("held.log"),
    )
    wait_until(lambda: len(_connections(deployment)) > len(streams), "the held call")
    deployment.served.process.popen.terminate()
    wait_until(
        lambda: deployment.served.client.get("/health/ready").status_code == 503, "ready to turn"
    )
    assert held.popen.wait(PATIENCE_SECONDS) == 0
    assert '"events":[]' in held.log.read_text()
    frames = [stream.wait_for("reconnect") for stream in streams]
    assert {frame.data["reason"] for frame in frames} == {"shutdown"}
    assert len({frame.data["retry_after_ms"] for frame in frames}) > len(frames) // 2
    assert deployment.served.process.popen.wait(2 * PATIENCE_SECONDS) == 0


def _connections(deployment: Deployment) -> list[str]:
    """Established connections to the server's port."""
    port = f":{deployment.served.port:04X}"
    lines = Path("/proc/net/tcp").read_text().splitlines()[1:]
    return [line for line in lines if line.split()[1].endswith(port) and line.split()[3] == "01"]


def test_sigterm_without_streams_exits_cleanly(deploy: Deploy) -> None:
    deployment = deploy()
    deployment.publish()
    assert deployment.served.stop() == 0


def test_request_that_outlasts_draining_does_not_keep_its_connection(deploy: Deploy) -> None:
    """A proxy's idle connection would delay the exit, and so the start of the next server."""
    served = deploy().served
    with closing(HTTPConnection("127.0.0.1", served.port, timeout=PATIENCE_SECONDS)) as connection:
        headers = {"Content-Type": "application/x-www-form-urlencoded", "Content-Length": "3"}
        connection.request("POST", "/oauth/token", headers=headers)
        assert served.is_ready()
        served.process.popen.terminate()
        wait_until(lambda: not is_listening(served.port), "the port to close")
        connection.send(b"a=b")
        assert connection.getresponse().getheader("Connection") == "close"
        assert served.process.popen.wait(PATIENCE_SECONDS) == 0
