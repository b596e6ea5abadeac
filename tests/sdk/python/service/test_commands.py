"""The `service` commands with simulated managers, because tests have no user session."""

from __future__ import annotations

import json
import os
import plistlib
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path
from unittest.mock import patch

import pytest

from restante_agent._internal import clock
from restante_agent.auth.store import SavedLogin, StoredTokens
from restante_agent.cli import service as commands
from restante_agent.runner.service.launchd import LaunchdService
from restante_agent.runner.service.plan import CheckFailure, Listener
from restante_agent.runner.service.systemd import SystemdService
from tests.sdk.python.service.command_line import AWKWARD, print_listener, run_service

pytestmark = pytest.mark.quick

LISTEN = ("listen", "--exec", "cat")
SECRET = "hunter2-hunter2-hunter2-hunter2-hunter2"


@dataclass
class Manager:
    """Answers for one service. A listener whose command is `crash` exits soon after it starts."""

    path: Path
    loaded: str = ""
    pid: int = 0
    available: bool = True
    failure: CheckFailure | None = None

    def run(self, argv: tuple[str, ...], **_: object) -> subprocess.CompletedProcess[str]:
        output, code = "", int(not self.available)
        match argv:
            case ("launchctl", "bootstrap", *_) if self.loaded:
                code = 5
            case ("systemctl", _, "restart", _) | ("launchctl", "bootstrap", *_):
                self.loaded, self.pid = self.path.read_text(), 42
            case ("systemctl", _, "stop", _) | ("launchctl", "bootout", _):
                self.loaded, self.pid = "", 0
            case ("systemctl", _, "show", *_):
                output = f"ActiveState={'active' if self.pid else 'failed'}\nMainPID={self.pid}\n"
            case ("launchctl", "print", target) if "restante" in target:
                output = f"\tpid = {self.pid}\n" if self.pid else "\tstate = not running\n"
                code = 0 if self.loaded else 113
            case ("journalctl" | "tail", *_):
                output = "The last log line.\n"
        return subprocess.CompletedProcess(argv, code, output, "")

    def sleep(self, _seconds: float) -> None:
        if "crash" in self.loaded:
            self.pid = 0


@pytest.fixture(autouse=True, params=[SystemdService, LaunchdService])
def manager(request: pytest.FixtureRequest, home: Path, monkeypatch: pytest.MonkeyPatch) -> Manager:
    simulated = Manager(request.param("default").path)
    assert simulated.path.is_relative_to(home)
    monkeypatch.setitem(commands.MANAGERS, sys.platform, request.param)
    monkeypatch.setattr(subprocess, "run", simulated.run)
    monkeypatch.setattr(clock, "sleep", simulated.sleep)
    monkeypatch.setattr(Listener, "check", lambda *_: simulated.failure)
    return simulated


@pytest.mark.parametrize("prefix", [(), ("--",), ("--", "restante-agent"), ("bin/restante-agent",)])
def test_print_records_the_listener_and_writes_nothing(home: Path, prefix: tuple[str, ...]) -> None:
    arguments = ["listen", "--exec", AWKWARD, "--drain", "600"]
    listener = print_listener(*prefix, *arguments, CODEX_HOME=AWKWARD, UNRELATED="1")
    assert listener.argv == [sys.executable, "-P", "-m", "restante_agent", *arguments]
    assert (listener.folder, listener.stop_seconds) == (str(home), 640)
    assert listener.variables.items() >= {("PATH", os.environ["PATH"]), ("CODEX_HOME", AWKWARD)}
    assert "UNRELATED" not in listener.variables
    assert not list(home.iterdir())


def test_file_restarts_forever_with_a_pause(manager: Manager) -> None:
    printed = run_service("install", "--print", *LISTEN)
    if manager.path.suffix == ".plist":
        job = plistlib.loads(printed.stdout_bytes)
        assert (job["KeepAlive"], job["ThrottleInterval"]) == (True, 30)
    else:
        settings = {"Restart=always", "RestartSec=30", "StartLimitIntervalSec=0", "KillMode=mixed"}
        assert settings <= set(printed.stdout.splitlines())


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ((), "runs a `listen` command"),
        (("stats",), "runs a `listen` command"),
        (("--name", "../a", *LISTEN), "not a valid name"),
        ((*LISTEN, "--lease", "0"), "--lease"),
        ((*LISTEN, "--until-empty"), "a service keeps running"),
        ((*LISTEN, "--consumer", "\udcff"), "invalid UTF-8"),
        ((*LISTEN, "--proxy=me:hunter2@proxy"), "--proxy contains a password"),
        (("listen", "--exec", f"run {SECRET}"), "--exec contains the value of MY_TOKEN"),
        (("listen", "--exec", "OPENAI_API_KEY=hunter2 run"), "looks like a secret"),
        (("listen", "--exec", "curl https://me:hunter2@host"), "looks like a secret"),
        (("listen", "--exec", "run rst_" + "a" * 43), "looks like a secret"),
        (("listen", "--exec", 'MY_TOKEN="$MY_TOKEN" run'), "only this shell has: MY_TOKEN."),
    ],
)
def test_unusable_arguments_are_refused(
    home: Path, arguments: tuple[str, ...], message: str
) -> None:
    result = run_service("install", *arguments, MY_TOKEN=SECRET)
    assert result.exit_code == 2
    assert message in result.stderr
    assert "hunter2" not in result.output
    assert not list(home.iterdir())


@pytest.mark.parametrize(
    ("name", "arguments"),
    [
        ("RESTANTE_CLIENT_SECRET", LISTEN),
        ("RESTANTE_AGENT_KEY", LISTEN),
        ("https_proxy", LISTEN),
        ("CLAUDE_CODE_OAUTH_TOKEN", ("listen", "--harness=claude", "--prompt=Review.")),
        ("OPENAI_API_KEY", ("listen", "--harness=codex", "--prompt=Review.")),
    ],
)
def test_needed_secret_must_be_in_an_env_file(
    manager: Manager, home: Path, name: str, arguments: tuple[str, ...]
) -> None:
    login = SavedLogin("https://inbox.example", "agt_1", environ={"RESTANTE_AGENT_KEY": SECRET})
    login.begin(StoredTokens("rstr_1", "agt_1"))
    shell = {name: f"me:{SECRET}@host"}
    for options, code in ((["--print"], 0), ([], 2)):
        result = run_service("install", *options, *arguments, **shell)
        assert result.exit_code == code
        assert f"only this shell has: {name}." in result.stderr
        assert SECRET not in result.output
    (home / "env").touch(0o600)
    (home / "env").write_text(f"# A comment\n\nexport {name}='{shell[name]}'\n")
    assert run_service("install", *arguments, "--env-file", "env", **shell).exit_code == 0
    assert SECRET not in manager.loaded


@pytest.mark.parametrize(("mode", "message"), [(0o644, "chmod 600"), (0o600, "Line 2 of env")])
def test_env_file_must_be_private_and_valid(home: Path, mode: int, message: str) -> None:
    (home / "env").write_text(f"A=1\nB='{SECRET}\n")
    (home / "env").chmod(mode)
    result = run_service("install", *LISTEN, "--env-file", "env")
    assert message in result.stderr
    assert SECRET not in result.output


def test_other_secrets_cause_a_warning(manager: Manager) -> None:
    result = run_service("install", *LISTEN, OPENAI_API_KEY=SECRET)
    assert result.exit_code == 0
    assert "secrets of your shell: OPENAI_API_KEY." in result.stderr
    assert SECRET not in result.output + manager.loaded


def test_needed_and_other_secrets_share_one_warning(manager: Manager) -> None:
    shell = {"RESTANTE_CLIENT_SECRET": SECRET, "OPENAI_API_KEY": SECRET}
    lines = run_service("install", "--print", *LISTEN, **shell).stderr.splitlines()
    (warning,) = [line for line in lines if "--env-file" in line]
    assert all(name in warning for name in shell)


def test_install_update_and_remove(manager: Manager) -> None:
    assert "Installed" in run_service("install", *LISTEN).stdout
    assert "Updated" in run_service("install", *LISTEN, "--fenced").stdout
    assert "--fenced" in manager.loaded
    assert run_service("remove", "--name", "other").exit_code == 2
    assert run_service("remove").exit_code == 0
    assert (manager.loaded, manager.path.exists()) == ("", False)


def test_user_without_a_name_can_install() -> None:
    with patch("getpass.getuser", side_effect=KeyError):
        result = run_service("install", *LISTEN)
    assert result.exit_code == 0
    assert "Installed" in result.stdout


def test_status_reports_each_kind_of_problem(manager: Manager) -> None:
    assert run_service("status").exit_code == 2
    run_service("install", *LISTEN)
    assert run_service("status").exit_code == 0
    manager.failure = CheckFailure(5, "The login has ended.")
    result = run_service("status", "--json")
    (report,) = json.loads(result.stdout)["services"]
    assert (result.exit_code, report["running"]) == (1, True)
    assert report["problem"] == "The login has ended."
    manager.failure, manager.pid = None, 0
    assert run_service("status").exit_code == 1


def test_install_is_undone_if_the_listener_exits(manager: Manager) -> None:
    result = run_service("install", "listen", "--exec", "crash")
    assert (result.exit_code, manager.loaded, manager.path.exists()) == (2, "", False)
    assert "The last log line.\nNothing was installed." in result.stderr
    run_service("install", *LISTEN)
    working = manager.loaded
    assert "was restored" in run_service("install", "listen", "--exec", "crash").stderr
    assert manager.loaded == manager.path.read_text() == working


@pytest.mark.parametrize(("check_code", "code"), [(2, 2), (5, 5), (6, 0)])
def test_only_an_unavailable_server_is_tolerated(
    manager: Manager, check_code: int, code: int
) -> None:
    manager.failure = CheckFailure(check_code, "The reason.")
    result = run_service("install", *LISTEN)
    assert (result.exit_code, manager.path.exists()) == (code, code == 0)
    assert "The reason." in result.stderr


@pytest.mark.parametrize("change", ["edit", "replace", "link"])
def test_file_of_someone_else_is_left_alone(manager: Manager, home: Path, change: str) -> None:
    run_service("install", *LISTEN)
    if change == "link":
        manager.path.symlink_to(manager.path.rename(home / "dotfile"))
    else:
        manager.path.write_text(manager.loaded.replace("cat", "dog") if change == "edit" else "")
    before = manager.path.read_text()
    for arguments in (("install", *LISTEN), ("remove",)):
        assert "was left unchanged" in run_service(*arguments).stderr
    assert (manager.path.read_text(), manager.pid) == (before, 42)


def test_missing_manager_is_explained(manager: Manager, monkeypatch: pytest.MonkeyPatch) -> None:
    manager.available = False
    assert "Log in " in run_service("install", *LISTEN).stderr
    assert not manager.path.parent.exists()
    monkeypatch.delitem(commands.MANAGERS, sys.platform)
    for arguments in (("install", *LISTEN), ("status",), ("remove",)):
        assert "On Windows" in run_service(*arguments).stderr


def test_link_of_one_shell_is_replaced_with_its_lasting_target(home: Path) -> None:
    for name in ("run/fnm_multishells", "fnm/v22/bin"):
        (home / name).mkdir(parents=True)
    (default := home / "fnm/default").symlink_to("v22")
    (shell := home / "run/fnm_multishells/1").symlink_to(default)
    variables = {"PATH": f"{shell}/bin:/bin", "SSL_CERT_DIR": str(shell)}
    recorded = print_listener(*LISTEN, **variables).variables
    assert (recorded["PATH"], recorded["SSL_CERT_DIR"]) == (f"{default}/bin:/bin", str(default))
    assert "fnm" not in run_service("install", "--print", *LISTEN, **variables).stderr


def test_paths_that_do_not_last_are_named(home: Path) -> None:
    run, nvm = home / "run", home / ".nvm/versions/node/v22.1.0/bin"
    for folder in (run, nvm):
        folder.mkdir(parents=True)
    (nvm / "cat").touch(0o700)
    (run / "env").touch(0o600)
    (run / "env").write_text(f"SSH_AUTH_SOCK={run}/{SECRET}")
    shell = {"XDG_RUNTIME_DIR": str(run), "PATH": f"{run}/bin:{nvm}", "CODEX_HOME": f"{run}/codex"}
    warnings = run_service("install", "--print", *LISTEN, f"--env-file={run}/env", **shell).stderr
    for name in (f"{run}/bin in PATH", "CODEX_HOME", f"{run}/env", "SSH_AUTH_SOCK", f"{nvm}/cat"):
        assert name in warnings
    assert SECRET not in warnings
