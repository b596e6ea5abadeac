"""The Python SDK on Windows, which is simulated on other systems.

The server does not run on Windows, so these tests use the fake one and no `conftest.py`.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from restante_agent import ConfigurationError
from restante_agent._internal import files
from restante_agent._internal.state_directory import consumer_name
from tests.end_to_end.portability.simulation import simulate
from tests.sdk.python.fake_inbox import FakeInbox
from tests.sdk.python.fake_responses import AGENT, SECRET
from tests.sdk.python.fake_server import served
from tests.support.processes import is_running
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

TEXT = "Grüße 日本 %PATH% $PATH"
HANDLER = """
import json, sys
from restante_agent._internal.handler_context import get_handler_context
with get_handler_context().waiting():
    print(json.load(sys.stdin)["payload"]["text"])
"""
STOPPED_COMMAND = """
import os, sys
from restante_agent.runner.listener.child_process import ChildProcess
from tests.support.waiting import wait_until
inner = "import os, time; print(os.getpid(), flush=True); time.sleep(60)"
outer = f"import subprocess, sys; subprocess.run([sys.executable, '-c', {inner!r}])"
child = ChildProcess([sys.executable, "-c", outer], os.environ, stdin=b"")
wait_until(lambda: child.error_text, "the inner process")
assert child.wait(0) is None
print(child.error_text)
"""
INTERRUPTED_AGENTS = """
import asyncio, signal, threading
from restante_agent import Agent, AsyncAgent, AsyncClient, Client, Publication
async def handle(delivery):
    signal.raise_signal(signal.SIGINT)
client = Client()
asyncio.run(AsyncAgent(AsyncClient(), handle).run(handle_signals=True))
client.publish(Publication(recipients=[client.agent_id], project="demo", payload={"type": "a"}))
def wait_for_stop(delivery):
    stopped = threading.Event()
    delivery.on_stop(lambda _: stopped.set())
    signal.raise_signal(signal.SIGINT)  # As on Windows, it does not interrupt the main thread.
    stopped.wait()
Agent(client, wait_for_stop, drain_seconds=0, lease_seconds=3600, stream=False).run()
"""


@pytest.fixture
def inbox(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeInbox]:
    with served(FakeInbox(time.monotonic)) as server:
        monkeypatch.setenv("RESTANTE_URL", server.url)
        monkeypatch.setenv("RESTANTE_CLIENT_ID", AGENT)
        monkeypatch.setenv("RESTANTE_CLIENT_SECRET", SECRET)
        monkeypatch.setenv("RESTANTE_STATE_DIR", str(tmp_path))
        yield server.inbox


def run_python(*arguments: str, code: int = 0) -> str:
    done = subprocess.run(
        [sys.executable, *arguments],
        env={**os.environ, **simulate("windows")},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        encoding="utf-8",
        timeout=60,
        check=False,
    )
    assert done.returncode == code, done.stderr
    return done.stdout


def run_command(*arguments: str, code: int = 0) -> str:
    return run_python("-m", "restante_agent", *arguments, code=code)


def test_text_passes_unchanged_through_the_commands(inbox: FakeInbox, tmp_path: Path) -> None:
    script = tmp_path / "my handler.py"
    script.write_text(HANDLER)
    payload = json.dumps({"type": "note", "text": TEXT})
    run_command("publish", "--to", AGENT, "--project", "demo", payload)
    assert TEXT in run_command("tail")
    run_command("listen", "--until-empty", "--exec", f'"{sys.executable}" "{script}"')
    assert [row.result for row in inbox.rows.values()] == [TEXT]


def test_command_may_use_the_shell_and_ignore_its_input(inbox: FakeInbox) -> None:
    row = inbox.rows[inbox.publish({"text": "x" * 100_000})]
    run_command("listen", "--until-empty", "--exec", "no-such-program | sort", code=2)
    run_command(
        "listen", "--until-empty", "--exec", f'cd . && "{sys.executable}" -c "print(1 + 1)"'
    )
    assert row.result == 2


def test_timeout_ends_the_children_of_a_command() -> None:
    pid = int(run_python("-c", STOPPED_COMMAND))
    wait_until(lambda: not is_running(pid), "the inner process to exit")


def test_ctrl_c_stops_both_kinds_of_agent(inbox: FakeInbox) -> None:
    inbox.publish()
    run_python("-c", INTERRUPTED_AGENTS)


def test_restarted_worker_keeps_its_name_and_a_second_cannot_take_it(tmp_path: Path) -> None:
    with (
        consumer_name(tmp_path) as first,
        consumer_name(tmp_path, "a"),
        pytest.raises(ConfigurationError, match="already uses"),
        consumer_name(tmp_path, "a"),
    ):
        pass
    with consumer_name(tmp_path) as restarted:
        assert restarted.name == first.name


def test_file_is_replaced_once_its_reader_has_closed_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / "login"
    files.write_private(path, b"old")
    with path.open("rb") as reader:
        monkeypatch.setattr(time, "sleep", lambda _: reader.close())
        files.write_private(path, b"new\n")
    assert files.read_private(path) == b"new\n"


def test_hook_that_connect_writes_runs_in_the_shell(
    inbox: FakeInbox, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("CLAUDE_CONFIG_DIR", str(tmp_path))
    monkeypatch.delenv("CLAUDE_CODE_ENTRYPOINT", raising=False)
    run_command("connect", "claude", "--write", "--state-dir", str(tmp_path / "my state"))
    (hook,) = json.loads((tmp_path / "settings.json").read_bytes())["hooks"]["Stop"][0]["hooks"]
    inbox.publish()
    program = "import subprocess, sys; print(subprocess.getoutput(sys.argv[1]))"
    output = run_python("-c", program, hook["command"])  # It ends at the fake server's first 404.
    assert list(tmp_path.glob("my state/*/wake.owner")), output
