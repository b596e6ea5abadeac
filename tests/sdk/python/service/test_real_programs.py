"""The unit in systemd's own parser, and its command in a bare environment with a real server."""

from __future__ import annotations

import json
import os
import re
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from click.testing import CliRunner

from restante_agent import Publication
from restante_agent.cli.main import main
from restante_agent.runner.service.plan import Listener
from tests.sdk.python.harness.settings import LOCAL_TRACKER
from tests.sdk.python.logins import log_in_home
from tests.sdk.python.real_server import PROJECT, Account, SdkServer
from tests.sdk.python.service.command_line import AWKWARD, print_listener, run_service
from tests.support.processes import Process
from tests.support.programs import debian
from tests.support.programs.mcp_clients import launch
from tests.support.programs.unavailable import skip_if_unavailable
from tests.support.scripted_model import Model, serve_model
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def analyze() -> list[str]:
    return skip_if_unavailable(debian.systemd_analyze)


@pytest.fixture(scope="module", params=[launch.install_claude_code, launch.install_codex])
def harness(request: pytest.FixtureRequest) -> Path:
    return Path(skip_if_unavailable(request.param))


@contextmanager
def running(listener: Listener) -> Iterator[Process]:
    folder = Path(listener.folder)
    process = Process(listener.argv, log=folder / "log", env=listener.variables, cwd=folder)
    try:
        yield process
    finally:
        code = process.stop()
    assert code == 0, process.tail()


def publish(agent: Account) -> str:
    with agent.client() as client:
        event = Publication(recipients=[agent.client_id], project=PROJECT, payload={"type": "a"})
        return client.publish(event).events[0].event_id


def wait_for_result(agent: Account, event_id: str) -> object:
    with agent.client() as client:
        return wait_until(
            lambda: client.receipts.get(event_id).result, "a result", timeout_seconds=90
        )


def follow_remedy(*arguments: str, **shell: str) -> Listener:
    """Save the shell's secrets as the warning says, and return the listener that reads them."""
    warning = run_service("install", "--print", *arguments, **shell).stderr
    ((command, path),) = re.findall(r"`(\(umask.*?)`, and add `--env-file (.*?)`", warning)
    subprocess.run(["/bin/sh", "-c", command], env={"HOME": str(Path.home()), **shell}, check=True)
    return print_listener(*arguments, "--env-file", str(Path(path).expanduser()), **shell)


def test_systemd_accepts_awkward_text(
    analyze: list[str], home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    folder, unit = home / "100%z 'é' \\", home / "listener.service"
    folder.mkdir()
    monkeypatch.chdir(folder)
    arguments = ("listen", "--exec", "cat", "--consumer", AWKWARD)
    unit.write_bytes(run_service("install", "--print", *arguments, TZ=AWKWARD).stdout_bytes)
    assert r'''"a %%h $$X $${X} \"q\" ' \\n \n\t; <&> 日本\\"''' in unit.read_text()
    verify = ["env", f"XDG_RUNTIME_DIR={home}", *analyze, "--user", "verify", "--man=no", str(unit)]
    result = subprocess.run(verify, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stderr
    assert unit.name not in result.stderr  # An ignored setting is only a warning.


def test_start_up_checks_of_listen_apply() -> None:
    result = run_service("install", "--print", "listen", "--exec", "./missing")
    assert (result.exit_code, result.stdout) == (2, "")
    assert "Cannot find the program './missing'" in result.stderr


def test_service_survives_a_reboot_and_reports_a_removed_interpreter(home: Path) -> None:
    for name, text in (("node/node", "#!/bin/sh"), ("handler", "#!/usr/bin/env node")):
        (home / name).parent.mkdir(exist_ok=True)
        (home / name).touch(0o700)
        (home / name).write_text(text)
    (run := home / "run").mkdir()
    (run / "1").symlink_to(home / "node")
    shell = {"XDG_RUNTIME_DIR": str(run), "PATH": f"{run}/1"}
    listener = print_listener("listen", "--exec", "./handler", **shell)
    (run / "1").unlink()
    assert listener.check("options") is None
    (home / "node/node").unlink()
    assert "needs the program 'node'" in str(listener.check("options"))


def test_harness_folder_must_not_contain_the_env_file(home: Path) -> None:
    (home / "work").mkdir()
    (home / "work/env").touch(0o600)
    (home / "work/env").write_text("RESTANTE_CLIENT_ID=agt_1\nRESTANTE_CLIENT_SECRET=hunter2")
    options = ("--harness=claude", "--prompt=Review.", "--folder=work", "--env-file=work/env")
    result = run_service("install", "--print", "listen", "--url=http://127.0.0.1:9", *options)
    assert result.exit_code == 2
    assert "contains work/env" in result.stderr


def test_remedy_for_a_secret_in_the_shell_works(real_server: SdkServer) -> None:
    agent = real_server.agent()
    listener = follow_remedy(
        *("listen", "--exec", 'echo "$MY_TOKEN$RESTANTE_CLIENT_SECRET"'),
        RESTANTE_URL=agent.url,
        RESTANTE_CLIENT_ID=agent.client_id,
        RESTANTE_CLIENT_SECRET=agent.client_secret,
        MY_TOKEN="it's #1 $HOME",
    )
    assert agent.client_secret not in repr(listener)
    event_id = publish(agent)
    assert listener.check("access") is None
    with agent.client() as client:
        assert client.receipts.get(event_id).status == "pending"
    with running(listener):
        assert wait_for_result(agent, event_id) == "it's #1 $HOME"


def test_service_keeps_its_agent_and_picks_up_a_new_login(
    real_server: SdkServer, home: Path
) -> None:
    agent = real_server.agent()
    log_in_home(real_server, home, agent.client_id)
    listener = print_listener("listen", "--exec", "echo done")
    log_in_home(real_server, home, real_server.agent().client_id)
    with running(listener) as process:
        assert wait_for_result(agent, publish(agent)) == "done"
        assert CliRunner().invoke(main, ["logout", "--agent", agent.client_id]).exit_code == 0
        wait_until(lambda: "no longer valid" in process.tail(), "the warning", timeout_seconds=90)
        event_id = publish(agent)
        assert listener.check("access") is not None
        log_in_home(real_server, home, agent.client_id)
        assert wait_for_result(agent, event_id) == "done"


@pytest.mark.long_simulation(reason="plays whole sessions of the real coding agents")
def test_harness_reaches_the_shells_provider(
    real_server: SdkServer, home: Path, harness: Path
) -> None:
    agent, key = real_server.agent(), "PROVIDER-KEY"
    log_in_home(real_server, home, agent.client_id)
    (home / "prompt.md").write_text("Review.")
    (home / "codex").mkdir()
    (home / "work").mkdir()
    (home / "work/AGENTS.md").write_text("OWN-RULES")
    (home / "mcp.json").write_text(json.dumps({"mcpServers": {"local": LOCAL_TRACKER}}))
    with serve_model(Model()) as model:
        config = launch.CODEX_CONFIG + 'model_providers.scripted.env_key = "GATEWAY"'
        (home / "codex/config.toml").write_text(config.format(url=model.url))
        shell = launch.Session(home, "", {}).environment(
            **launch.claude_code_variables(model.url) | {"ANTHROPIC_AUTH_TOKEN": key},
            GATEWAY=key,
            OWN=key,
            CODEX_HOME=str(home / "codex"),
            PATH=f"{harness.parent}:{os.environ['PATH']}",
        )
        arguments = ("listen", "--harness", harness.name, "--prompt-file", "prompt.md")
        own = ("--mcp-config=mcp.json", "--folder=work", "--folder-instructions")
        listener = follow_remedy(*arguments, *own, **shell)
        assert key not in repr(listener)
        with running(listener):
            assert wait_for_result(agent, publish(agent)) == "Done."
        assert set(model.credentials) == {f"Bearer {key}"}
        assert all(text in str(model.requests) for text in ("OWN-RULES", "mcp__local"))
