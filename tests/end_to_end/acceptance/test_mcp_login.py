"""Real MCP clients log in to a real server through the browser, and call tools.

The member's pages are served by a second application on the same database, in this process. Its
outbound requests are faked, so the clients' real metadata URLs work without a network.
"""

from __future__ import annotations

import os
import re
import shlex
import signal
import subprocess
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from urllib.parse import parse_qsl, urlsplit

import pytest
from sqlalchemy import delete, update

from restante.models.accounts import Tenant
from restante.models.auth import ServerKey
from restante.models.members import Role
from tests.blueprints.console.support.browser import signed_in
from tests.blueprints.support.browser_logins import serve_document, submit
from tests.support.ports import is_listening
from tests.support.processes import die_with_parent
from tests.support.programs import mcp_remote
from tests.support.programs.mcp_clients import launch
from tests.support.programs.unavailable import skip_if_unavailable
from tests.support.scripted_model import Script, scripted_model
from tests.support.serving import LiveServer, RestanteCommand, Serve
from tests.support.waiting import wait_until
from tests.support.world import World, open_world, verbs

# Fixtures download the clients on a fresh machine, so only the test's body is timed.
pytestmark = [
    pytest.mark.version_matrix(reason="repeats the login for each real MCP client"),
    pytest.mark.timeout(180, func_only=True),
]

GUIDE = (launch.GUIDES / "connect-a-remote-mcp-client.md").read_text()
INSTALLERS = {"claude": launch.install_claude_code, "codex": launch.install_codex}
REDIRECT_URIS = ["http://localhost/callback", "http://127.0.0.1/callback"]


@pytest.fixture(params=INSTALLERS)
def program(request: pytest.FixtureRequest) -> Path:
    return skip_if_unavailable(INSTALLERS[request.param])


@pytest.fixture
def served(serve: Serve, tmp_path: Path) -> LiveServer:
    url = f"sqlite:///{tmp_path / 'mail.db'}"
    RestanteCommand(url).upgrade()
    return serve(url)


@pytest.fixture
def world(served: LiveServer) -> Iterator[World]:
    with open_world(served.database_url, {"public_url": served.url}) as opened:
        yield opened


def find_commands(*words: str) -> str:
    """Return the first of the guide's shell blocks that contains all the words."""
    blocks = re.findall(r"```sh tested-by=\S+\n(.*?)```", GUIDE, re.DOTALL)
    return next(block for block in blocks if all(word in block for word in words))


@contextmanager
def run_in_terminal(commands: str, env: dict[str, str], log: Path) -> Iterator[int]:
    """Run commands, and yield the file descriptor of their keyboard. Then wait for them to succeed."""
    keyboard, terminal = os.openpty()
    with log.open("wb") as sink:
        process = subprocess.Popen(
            ["bash", "-ec", commands],
            stdin=terminal,
            stdout=sink,
            stderr=sink,
            env=env,
            cwd=env["HOME"],
            start_new_session=True,
            preexec_fn=die_with_parent(),
        )
    try:
        yield keyboard
        assert process.wait(90) == 0, log.read_text()
    finally:
        if process.poll() is None:
            os.killpg(process.pid, signal.SIGKILL)
            process.wait()
        os.close(keyboard)
        os.close(terminal)


def wait_for_login_url(log: Path) -> str:
    return wait_until(
        lambda: re.search(r"/oauth/authorize\?[!-~]+(?=[^!-~])", log.read_text()),
        "the client to print its authorization URL",
        timeout_seconds=90,
    )[0]


@pytest.fixture
def node_modules() -> Path:
    return skip_if_unavailable(mcp_remote.install_mcp_remote)


def test_clients_register_themselves_and_call_a_tool(
    served: LiveServer, world: World, node_modules: Path, tmp_path: Path
) -> None:
    agent, log = world.agent("acme", "laptop", verbs("main")), tmp_path / "log"
    world.agent("acme", "reviewer", verbs("main"))
    browser = signed_in(world, role=Role.TENANT_ADMIN)
    env = {"HOME": str(tmp_path), "PATH": os.environ["PATH"], "BROWSER": "true"}
    script = shlex.join(["node", str(mcp_remote.HERE / "client.mjs"), str(node_modules)])
    for way, path in (("mcp-remote", "/mcp"), ("mcp-remote", "/mcp/"), ("direct", "/mcp")):
        with run_in_terminal(f"{script} {way} {served.url}{path}", env, log) as keyboard:
            browser.get(wait_for_login_url(log))
            assert "Unverified client" in browser.page.text
            submit(browser, agent=agent.id)
            callback = submit(browser, decision="approve").headers["Location"]
            if way == "direct":
                os.write(keyboard, f"{callback}\n".encode())
            else:  # mcp-remote prints the URL before it listens for the callback.
                wait_until(
                    partial(is_listening, urlsplit(callback).port),
                    "the callback's port",
                    timeout_seconds=60,
                )
                urllib.request.urlopen(callback, timeout=60).close()
        assert "reviewer" in log.read_text()


@pytest.mark.parametrize("identity", ["document", "registered"])
def test_client_logs_in_and_handles_an_event(
    served: LiveServer, world: World, program: Path, identity: str, tmp_path: Path
) -> None:
    agent = world.agent("acme", "laptop", verbs("main"))
    (event,) = agent.publish(agent)
    signatures = update(Tenant).values(require_signatures=True)
    world.state.database.run(lambda s: s.execute(signatures))
    browser, home, log = (
        signed_in(world, role=Role.TENANT_ADMIN),
        tmp_path / "home",
        tmp_path / "log",
    )
    options = [f"--redirect-uri={uri}" for uri in REDIRECT_URIS]
    client_id = served.command.json("client", "create", "--name", "CLI", *options)["client_id"]

    def approve() -> str:
        """Approve the login whose URL the client prints, and return the URL of its callback."""
        url = wait_for_login_url(log)
        sent_id = dict(parse_qsl(urlsplit(url).query))["client_id"]
        assert (sent_id == client_id) == (identity == "registered")
        assert sent_id.startswith("https://") == (identity == "document")
        serve_document(world, {"client_id": sent_id, "redirect_uris": REDIRECT_URIS})
        assert browser.get(url).status_code == 200, browser.page.text
        submit(browser, agent=agent.id)
        return submit(browser, decision="approve").headers["Location"]

    def script() -> Script:
        lease = re.search(r"evt_\w+:\d+", (yield "claim", {}))
        assert lease
        yield "ack", {"lease": lease[0], "result": "done"}

    with scripted_model(script()) as model:
        (home / ".codex").mkdir(parents=True)
        (home / ".codex/config.toml").write_text(launch.CODEX_CONFIG.format(url=model.url))
        env = launch.Session(home, model.url, {}).environment(
            **launch.claude_code_variables(model.url),
            PATH=f"{program.parent}{os.pathsep}{os.environ['PATH']}",
            RESTANTE_URL=served.url,
            CLIENT_ID=client_id,
            BROWSER="true",
        )
        wanted = ("$CLIENT_ID",) if identity == "registered" else ()
        commands = find_commands(f"{program.name} mcp add", *wanted)
        if wanted and program.name == "claude":  # The reader has followed the first section.
            first = find_commands("claude mcp add").splitlines()[0]
            commands = f"{first}\n{find_commands('claude mcp remove')}{commands}"
        with run_in_terminal(commands, env, log):
            urllib.request.urlopen(approve(), timeout=60).close()
        if identity == "registered":
            login = f"{program.name} mcp login restante --no-browser"
            with run_in_terminal(login, env, log) as keyboard:
                if program.name == "codex":
                    os.write(keyboard, f"{approve()}\r".encode())
                else:  # Claude Code does not ask for the URL when its output is a file.
                    urllib.request.urlopen(approve(), timeout=60).close()
        else:  # The first access token stops working, so the client has to refresh it.
            world.state.database.run(lambda s: s.execute(delete(ServerKey)))
            world.state.database.run(world.state.token_keys.ensure_active_key)
        with run_in_terminal(find_commands(program.name, "Claim the events"), env, log):
            pass
    assert model.finished, log.read_text()
    receipt = world.narrowed(agent, verbs("main")).get(f"events/{event['event_id']}").json
    assert (receipt["status"], receipt["result"]) == ("completed", "done")
