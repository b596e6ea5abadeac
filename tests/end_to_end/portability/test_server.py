"""The real server on a simulated Mac, with clients on simulated Windows."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.architecture.sources import SERVER, files, name
from tests.end_to_end.portability.simulation import simulate
from tests.sdk.python.mcp.stdio_server import StdioServer
from tests.sdk.python.real_server import Account
from tests.support.serving import UnforkedServer
from tests.support.waiting import wait_until


@pytest.mark.slow
def test_demo_event_is_claimed_released_and_handled(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, request: pytest.FixtureRequest
) -> None:
    settings = {**simulate("macos"), "RESTANTE_INSTANCE": str(tmp_path)}
    server = UnforkedServer(
        f"sqlite:///{tmp_path}/db", log=tmp_path / "log", settings=settings, demo=True
    )
    request.addfinalizer(server.kill)
    server.wait_until_ready()
    agent = Account(server.url, *server.demo_credentials("agent"))
    for variable, value in simulate("windows").items():
        monkeypatch.setenv(variable, value)

    proxy = StdioServer(agent.environment(tmp_path))
    request.addfinalizer(proxy.process.kill)
    assert proxy.call("claim")["leases"]
    proxy.process.kill()
    with agent.client() as client:
        wait_until(lambda: not client.inbox.stats().claimed, "the watchdog to release the lease")
    done = agent.run("listen", "--print", "--until-empty", state=tmp_path)

    assert "acked 1" in done.stdout, done.stderr
    assert server.stop() == 0
    assert not (tmp_path / "db-wal").exists()
    assert "Traceback" not in server.log.read_text()


def test_nothing_reads_the_proc_file_system() -> None:
    sources = files(".py", *SERVER, "sdk/python", "tests/support")
    assert [name(path) for path in sources if '"/proc' in path.read_text()] == []
