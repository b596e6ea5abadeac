"""`restante-agent mcp` releases its leases however it is ended, and only its own."""

from __future__ import annotations

import os
import signal
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

import psutil
import pytest

from tests.blueprints.support.mcp_model import get_event_id
from tests.sdk.python.logins import InvitedMember, LoginMachine, scope_options
from tests.sdk.python.mcp.mcp_client import publish_note
from tests.sdk.python.mcp.stdio_server import StdioServer
from tests.sdk.python.real_server import PROJECT, Account, SdkServer, start_sdk_server
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


Start = Callable[..., StdioServer]


@pytest.fixture(scope="module")
def account(real_server: SdkServer) -> Account:
    return real_server.agent()


@pytest.fixture
def agent(account: Account) -> Iterator[Account]:
    """The module's agent, whose events are acknowledged after each test."""
    yield account
    with account.client() as client:
        for event in (*client.leases.list().events, *client.claim().events):
            client.ack(event.event_id, event.claim_generation)


@pytest.fixture
def start(agent: Account, tmp_path: Path) -> Iterator[Start]:
    with ExitStack() as stack:

        def start_one(*options: str, wrapped: bool = False) -> StdioServer:
            server = StdioServer(agent.environment(tmp_path), *options, wrapped=wrapped)
            stack.enter_context(server.process)
            stack.callback(server.process.wait, 30)
            stack.callback(server.process.stdin.close)
            return server

        yield start_one


def wait_until_released(agent: Account, event_id: str) -> None:
    with agent.client() as client:
        wait_until(lambda: client.events.get(event_id).status == "pending", "the lease is released")
        assert client.events.get(event_id).attempts == 0
        assert client.inbox.stats().claimable == 1


ORDERLY: dict[str, Callable[[StdioServer], None]] = {
    "stdin closed": StdioServer.close_stdin_during_wait,
    "stdout closed": lambda server: server.process.stdout.close(),
    "stdout closed during a call": StdioServer.close_stdout_during_call,
    "SIGINT": lambda server: server.signal(signal.SIGINT),
    "SIGTERM": lambda server: server.signal(signal.SIGTERM),
    "SIGHUP": lambda server: server.signal(signal.SIGHUP),
    "several signals": lambda server: server.signal(signal.SIGINT, signal.SIGTERM, signal.SIGHUP),
}


@pytest.mark.parametrize("ending", ORDERLY)
def test_server_releases_its_leases_before_it_exits(
    agent: Account, start: Start, ending: str
) -> None:
    event_id, server = publish_note(agent), start()
    assert server.call("claim")["leases"]
    ORDERLY[ending](server)
    assert server.process.wait(30) == 0
    with agent.client() as client:
        assert [(e.event_id, e.attempts) for e in client.claim().events] == [(event_id, 1)]


def test_leases_are_released_when_the_parent_is_killed(agent: Account, start: Start) -> None:
    event_id, server = publish_note(agent), start(wrapped=True)
    assert server.call("claim")["leases"]
    server.process.kill()
    wait_until_released(agent, event_id)
    assert server.process.stdout.read() == b"", "the server has exited"


def test_killing_a_process_group_releases_only_that_servers_leases(
    agent: Account, start: Start
) -> None:
    lost, kept = publish_note(agent), publish_note(agent)
    killed, survivor = start(), start()
    assert get_event_id(killed.call("claim")["leases"][0]) == lost
    lease = survivor.call("claim")["leases"][0]["lease"]
    killed.kill_group()
    wait_until_released(agent, lost)
    acked = survivor.call("ack", lease=lease)
    assert acked["status"] == "completed"
    with agent.client() as client:
        assert client.events.get(kept).status == "completed"


def test_watchdog_works_with_a_device_login_and_signed_requests(
    real_server: SdkServer, tmp_path: Path
) -> None:
    strict = SdkServer(real_server.served, require_signatures=True)
    machine, agent_id = LoginMachine(strict, tmp_path), strict.agent().client_id
    login = machine.start_login("--agent", agent_id, *scope_options("read", "claim", "publish"))
    member = InvitedMember(strict.served, strict.tenant, "mcp@example.com")
    member.decide("/device/approve", machine.read_code(login))
    assert machine.wait_for_exit(login) == 0
    server = StdioServer(machine.environment, "--project", PROJECT)
    with server.process:
        server.call("publish", payload={"type": "note"}, to=agent_id)
        assert server.call("claim")["leases"]
        server.kill_group()
    wait_until(lambda: machine.json("stats")["claimable"], "the lease is released")


def test_proxy_outlives_its_server(tmp_path: Path) -> None:
    restante = start_sdk_server(tmp_path)
    try:
        agent = restante.agent()
        publish_note(agent)
        restante.served.kill()
        proxy = StdioServer(agent.environment(tmp_path))
        with proxy.process:
            assert "Check that the server is running" in proxy.call("claim")["error"]
            restante.served.restart()
            (lease,) = proxy.call("claim")["leases"]
            restante.served.restart()
            assert proxy.call("ack", lease=lease["lease"])["status"] == "completed"
            proxy.process.stdin.close()
            assert proxy.process.wait(30) == 0
    finally:
        restante.served.stop()


def test_missing_login_is_explained_on_stderr(tmp_path: Path) -> None:
    finished = Account("http://127.0.0.1:1", "", "").run("mcp", state=tmp_path)
    assert (finished.returncode != 0, finished.stdout) == (True, "")
    assert "restante-agent login" in finished.stderr


def find_watchdog(state: Path) -> int:
    """Return the pid of the only process whose output goes to this directory's watchdog log."""
    (log,) = state.rglob("watchdog.log")
    for process in psutil.process_iter():
        with suppress(psutil.Error):
            if any((file.fd, file.path) == (2, str(log)) for file in process.open_files()):
                return process.pid
    return 0


def test_late_watchdog_cannot_release_the_leases_of_a_restarted_server(
    agent: Account, start: Start, tmp_path: Path
) -> None:
    event_id, first = publish_note(agent), start("--consumer", "laptop")
    assert first.call("claim")["leases"]
    watchdog = find_watchdog(tmp_path)
    assert watchdog
    os.kill(watchdog, signal.SIGSTOP)
    try:
        first.process.kill()
        first.process.wait()
        second = start("--consumer", "laptop")
        assert "still being released" in second.call("claim")["error"]
    finally:
        os.kill(watchdog, signal.SIGCONT)
    wait_until(lambda: not find_watchdog(tmp_path), "the watchdog exits")
    (lease,) = second.call("claim")["leases"]
    assert (get_event_id(lease), lease.get("attempt")) == (event_id, None)
    assert second.call("ack", lease=lease["lease"])["status"] == "completed"


@pytest.mark.parametrize("tool", ["held", "claim"])
def test_restarted_server_recovers_leases_when_the_watchdog_was_killed_too(
    agent: Account, start: Start, tmp_path: Path, tool: str
) -> None:
    event_id, first = publish_note(agent), start()
    assert first.call("claim")["leases"]
    watchdog = find_watchdog(tmp_path)
    assert watchdog
    os.kill(watchdog, signal.SIGKILL)
    first.process.kill()
    first.process.wait()
    second = start()
    result = second.call(tool)
    if tool != "claim":
        wait_until_released(agent, event_id)
        result = second.call("claim")
    (lease,) = result["leases"]
    assert (get_event_id(lease), lease.get("attempt")) == (event_id, None)
    assert "leases" not in second.call("claim"), "its own lease is not released"
