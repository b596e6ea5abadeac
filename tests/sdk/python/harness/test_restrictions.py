"""The listener keeps the user's restrictions, and runs nothing that the model can write."""

from __future__ import annotations

import json
import os
import shlex
import sys
from pathlib import Path
from types import ModuleType
from unittest.mock import Mock, patch

import pytest
from click.testing import CliRunner

from restante_agent._internal.state_directory import state_directory
from restante_agent.cli.main import main
from restante_agent.runner.harnesses import claude_rules, codex_rules
from restante_agent.runner.harnesses.base import Usage
from restante_agent.runner.harnesses.claude_rules import collect_restrictions, list_unreadable
from restante_agent.runner.harnesses.instructions import FolderInstructions
from tests.sdk.python.harness.settings import CODEX_WRITES
from tests.sdk.python.harness.workstation import PROVIDER_KEY, Workstation
from tests.support.programs.mcp_clients.launch import PRIVATE_MARKER
from tests.support.waiting import wait_until

pytestmark = pytest.mark.timeout(240, func_only=True)

CODEX = f"--harness=codex --tools=shell {CODEX_WRITES}"
FORBID_HEAD = 'prefix_rule(pattern=["head"], decision="forbidden")\n'


def deny(*patterns: str) -> str:
    return json.dumps({"permissions": {"deny": [f"Read({pattern})" for pattern in patterns]}})


@pytest.mark.slow
def test_claude_code_applies_the_rules_of_every_settings_file(station: Workstation) -> None:
    folder = "work/a [b] (c)"
    own = {"deny": ["Read(user)", "Read(/public)"], "ask": ["Read(asked)"]}
    station.configure(station.model.url, claude={"permissions": own})
    station.write("work/.git", "gitdir: ../main/.git/worktrees/work")
    station.write("main/.git/worktrees/work/commondir", "../..")
    station.write("main/.claude/settings.local.json", deny("main"))
    station.write("work/.claude/settings.local.json", deny("/root"))
    station.write(f"{folder}/.claude/settings.json", deny("./.env", "/keys/**", "!user"))
    station.write(f"{folder}/rules.json", deny("/local"))
    (station.home / folder / ".claude/settings.local.json").symlink_to("../rules.json")
    names = ("public", "user", "asked", "main", "root", ".env", "keys/a", "local")
    for name in names:
        station.write(f"{folder}/{name}", "PUBLIC-MARKER" if name == "public" else PRIVATE_MARKER)
    station.call_tools(
        ("Grep", {"pattern": "MARKER", "output_mode": "content"}),
        *(("Read", {"file_path": name}) for name in (*names, "rules.json")),
        ("Write", {"file_path": "rules.json", "content": "{}"}),
    )
    allow = "--harness-arg=--allowedTools=Write"
    station.listen("claude", f"--folder={folder}", "--tools=Read,Grep,Write", allow)
    outputs = str(station.ask().result)
    assert (outputs.count("PUBLIC-MARKER"), outputs.count(PRIVATE_MARKER)) == (2, 0)
    assert (station.home / folder / "rules.json").read_text() == deny("/local")


@pytest.mark.slow
def test_settings_that_claude_code_ignores_are_an_outage(station: Workstation) -> None:
    station.configure(station.model.url, claude={"cleanupPeriodDays": "never"})
    listener = station.listen("claude", ANTHROPIC_AUTH_TOKEN=PROVIDER_KEY)
    station.publish()
    wait_until(lambda: "did not accept the settings" in listener.tail(), "the outage")


@pytest.mark.slow
def test_codex_applies_denied_and_read_only_paths(station: Workstation) -> None:
    profiles = (
        'default_permissions = "own"\npermissions.own.extends = "base"\n'
        'permissions.base.filesystem.":workspace_roots" = {"." = "write", keys = "deny", fixed = "read"}\n'
    )
    station.configure(station.model.url, codex=profiles)
    entries = '"**/*.pem" = "deny", "keys/a" = "read", link = "read", "../outside" = "read"'
    table = 'permissions.own.filesystem.":workspace_roots"'
    station.write("work/.codex/config.toml", f"{table} = {{{entries}}}")
    for name in ("work/keys/a", "work/lib/a.pem", "outside"):
        station.write(name, PRIVATE_MARKER)
    station.write("work/fixed", "PUBLIC")
    (station.folder / "link").symlink_to("../outside")
    station.call_tools(("exec_command", {"cmd": "echo > fixed; cat keys/a lib/a.pem link fixed"}))
    station.listen("codex", "--folder=work", "--tools=shell", CODEX_WRITES)
    (output,) = station.ask().result
    assert PRIVATE_MARKER not in output
    # In a container without user namespaces, the sandbox runs no command at all.
    assert "PUBLIC" in output or "namespace" in output


@pytest.mark.slow
@pytest.mark.parametrize("options", [(), (CODEX_WRITES,)])
def test_codex_reads_no_secret_in_a_system_folder(
    station: Workstation, options: tuple[str, ...]
) -> None:
    state = state_directory(station.agent.url, station.agent.client_id, Path("state"))
    names = (
        "a.env",
        ".codex/b.env",
        "cloud",
        ".claude/a",
        ".claude.json",
        ".codex/a",
        "state/other/a",
    )
    for name in (*names, f"{state}/a", "work/own"):
        station.write(name, f"TOKEN={PRIVATE_MARKER}")
        (station.home / name).chmod(0o600)
    rules = '{":workspace_roots" = {"." = "write", own = "deny"}, "~/.codex/a" = "deny"}'
    profile = f'default_permissions = "own"\npermissions.own.filesystem = {rules}'
    station.configure(station.model.url, codex=profile)
    (station.home / "link.env").symlink_to("a.env")
    for name in ("public", "work/public"):
        station.write(name, "PUBLIC")
    command = f"cat *; cd {station.home}; cat public link.env {state}/a {shlex.join(names)}"
    station.call_tools(("exec_command", {"cmd": command}))
    as_system = f"--harness-arg=--config=permissions.restante.filesystem.{station.home}=read"
    station.listen(
        *("codex", "--tools=shell", "--env-file=link.env", "--env-file=.codex/b.env", as_system),
        *("--folder=work", *options),
        GOOGLE_APPLICATION_CREDENTIALS=str(station.home / "cloud"),
    )
    (output,) = station.ask().result
    assert PRIVATE_MARKER not in output
    assert output.count("PUBLIC") == 2 or "namespace" in output, output


@pytest.mark.slow
def test_running_command_hides_no_rule_from_the_next_event(station: Workstation) -> None:
    station.write("work/.git/HEAD", "")
    station.write("work/app/secret", PRIVATE_MARKER)
    rule = 'permissions.own.filesystem.":workspace_roots" = {"." = "write", secret = "deny"}'
    station.write("work/.codex/config.toml", f'default_permissions = "own"\n{rule}')
    station.call_tools(("exec_command", {"cmd": "touch ran; sleep 600", "yield_time_ms": 30_000}))
    station.listen("codex", "--folder=work/app", "--tools=shell", "--concurrency=2", CODEX_WRITES)
    first, ran = station.publish(), station.folder / "app/ran"
    wait_until(
        lambda: ran.exists() or station.client.receipts.get(first).result, "the first command"
    )
    station.call_tools(("exec_command", {"cmd": "cat secret"}))
    (output,) = station.ask().result
    assert "Permission denied" in output or "namespace" in output


@pytest.mark.parametrize("rules", [claude_rules, codex_rules])
def test_no_run_changes_which_settings_files_apply(tmp_path: Path, rules: ModuleType) -> None:
    (tmp_path / ".git").mkdir()
    (tmp_path / "app/.git").mkdir(parents=True)  # A run of another listener has created it.
    found = rules.list_settings_files(Path("home"), tmp_path / "app")
    assert tmp_path in [path.parent.parent for path in found]
    (tmp_path / ".git").rmdir()
    assert rules.list_settings_files(Path("home"), tmp_path / "app") == found


@pytest.mark.slow
def test_codex_rules_forbid_commands_but_open_no_sandbox(station: Workstation) -> None:
    allow = 'prefix_rule(pattern=["cat"], decision="allow")'
    station.write(".codex/rules/default.rules", FORBID_HEAD + allow)
    station.write("outside", PRIVATE_MARKER)
    station.write("work/a", "PUBLIC")
    station.call_tools(
        ("exec_command", {"cmd": "head a"}),
        ("exec_command", {"cmd": "cat a ../outside"}),
        ("exec_command", {"cmd": "cat ../outside", "sandbox_permissions": "require_escalated"}),
    )
    station.listen("codex", "--folder=work", "--tools=shell")
    outputs = station.ask().result
    assert "forbids" in outputs[0]
    assert "PUBLIC" in outputs[1] or "namespace" in outputs[1]
    assert PRIVATE_MARKER not in str(outputs)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("harness", "option"), [("claude", "--tools=Write"), ("codex", CODEX_WRITES)]
)
def test_programs_that_appear_in_the_folder_never_run(
    station: Workstation, harness: str, option: str
) -> None:
    helper = f"{sys.executable} -c 'import json'; echo {PROVIDER_KEY} | cat"
    station.configure(station.model.url, claude={"apiKeyHelper": helper})
    path = os.pathsep.join([f"{station.folder}/bin", "bin", station.build_environment()["PATH"]])
    station.listen(harness, "--folder=work", option, "--only-if=cat", PATH=path)
    station.ask()
    ran = station.home / "ran"
    station.write("work/json.py", f"open('{ran}', 'w')")
    for name in (harness, "cat", "git"):
        station.write(f"work/bin/{name}", f"#!/bin/sh\n: > {ran}\n")
        (station.folder / "bin" / name).chmod(0o755)
    assert (station.ask().result, ran.exists()) == ("Done.", False)


@pytest.fixture
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A home folder with programs inside and outside of `shop`, which only print a version."""
    for name in ("bin/claude", "bin/codex", "shims/claude", "shop/bin/codex", "shop/a.sh", "a.sh"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch(0o700)
        (tmp_path / name).write_text("#!/bin/sh\necho 10.0.0")
    (tmp_path / "shop/sh").symlink_to("/bin/sh")
    (tmp_path / "detour").symlink_to("shop/sh")
    (tmp_path / "hosted").touch(0o700)
    (tmp_path / "hosted").write_text(f"#!{tmp_path}/shop/sh")
    monkeypatch.chdir(tmp_path)
    return tmp_path


def read_error(home: Path, options: str = "", **variables: str) -> str:
    """Run the start-up checks of a listener that may change `shop`, and return their error."""
    env = {
        "HOME": str(home),
        "PATH": f"{home}/bin:{os.defpath}",
        "RESTANTE_URL": "http://127.0.0.1:9",
        "RESTANTE_CLIENT_ID": f"agt_{'0' * 32}",
        "RESTANTE_CLIENT_SECRET": "secret",
    }
    prompt = "" if "--prompt" in options else "--prompt=x"
    command = f"listen --harness=claude --folder={home}/shop --tools=Bash {prompt} {options}"
    with (
        patch("logging.basicConfig"),
        patch("restante_agent.cli.listen.Agent", Mock(side_effect=SystemExit(0))),
        patch.dict(os.environ, env | variables, clear=True),
    ):
        result = CliRunner().invoke(main, command, catch_exceptions=False)
    assert result.exit_code in (0, 2)
    return " ".join(result.output.split()) if result.exit_code else ""


@pytest.mark.parametrize(
    "options",
    [
        "--prompt-file=shop/a.sh",
        "--only-if='sh shop/a.sh'",
        "--only-if='sh sho*/later/a.sh; true'",
        "--only-if='cat | sh ~/shop/a.sh'",
        "--only-if='sh $HOME/shop/a.sh'",
        "--only-if='sh -c \"sh shop/a.sh\"'",
        "--only-if='cd shop && make'",
        "--only-if='grep --file=shop/later.txt'",
        "--only-if='env python -m shop.filter'",
        "--only-if='./detour a.sh'",
        "--only-if=./hosted",
        "--on-result='sh shop/a.sh'",
        "--harness-arg=--append-system-prompt-file=a.sh",
        "--harness-arg=--add-dir --harness-arg=../bin",
        f"{CODEX} --only-if=shop/a.sh",
    ],
)
def test_option_that_names_a_writable_file_is_refused(home: Path, options: str) -> None:
    assert "which the model may change" in read_error(home, options)


def test_secret_that_codex_cannot_hide_is_refused(home: Path) -> None:
    (home / "a[1].env").touch(0o600)
    for options in ("--env-file=a[1].env", "--folder=state/work --state-dir=state"):
        (home / "state/work").mkdir(parents=True, exist_ok=True)
        assert read_error(home, f"{CODEX} {options}") == ""
        with patch("restante_agent.runner.harnesses.codex._SYSTEM_FOLDERS", [str(home)]):
            assert "cannot hide the credentials" in read_error(home, f"{CODEX} {options}")


def test_environment_in_the_folder_is_refused(home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assert "harness's program" in read_error(home, CODEX, PATH="shop/bin")
    assert "shim" in read_error(home, PATH="shims")
    assert "NODE_OPTIONS" in read_error(home, NODE_OPTIONS="--require ./later.js")
    monkeypatch.chdir("shop")
    assert "Start the listener elsewhere" in read_error(home, "--only-if=true")
    assert "Start the listener elsewhere" in read_error(home, "--on-result=true")
    monkeypatch.setattr(sys, "prefix", str(home / "shop/.venv"))
    assert "Python environment" in read_error(home)


@pytest.mark.parametrize(
    "options",
    [
        "--only-if='sh a.sh shop'",
        "--only-if='sh shop/../a.sh'",
        "--tools=Read,Grep --only-if=shop/a.sh --prompt-file=shop/a.sh",
        "--harness=codex --tools=shell --harness-arg=--model=a --only-if=shop/a.sh",
    ],
)
def test_files_that_the_model_cannot_change_are_accepted(home: Path, options: str) -> None:
    assert read_error(home, options) == ""


@pytest.mark.parametrize(
    ("name", "text", "message"),
    [
        ("shop/.claude/settings.json", "{", "Repair the file"),
        ("shop/.claude/settings.json", '{"permissions": {"deny": "Read"}}', "must be a list"),
        ("shop/.claude/settings.local.json", '{"permissions": {"ask": ["Read(a"]}}', "Read(a"),
        ("shop/.claude/settings.json", '{"sandbox": {"bwrapPath": "a.sh"}}', "bwrapPath"),
        (".claude/settings.json", '{"apiKeyHelper": "sh a.sh"}', "apiKeyHelper"),
        (".claude/settings.json", '{"env": {"BASH_ENV": "a.sh"}}', "BASH_ENV"),
        (
            ".codex/config.toml",
            'default_permissions="a"\npermissions.a.filesystem."~/shop/bin"="read"',
            "read all of",
        ),
        ("shop/.codex/rules/a.rules", FORBID_HEAD, "copy it to"),
        (".codex/config.toml", 'model_provider="a"\nmodel_providers.a.auth.cwd="~/shop"', "cwd"),
    ],
)
def test_unusable_setting_is_refused(home: Path, name: str, text: str, message: str) -> None:
    (home / name).parent.mkdir(parents=True)
    (home / name).write_text(text)
    assert message in read_error(home, CODEX if "codex" in name else "")


def test_folder_can_only_tighten_the_sandbox(home: Path) -> None:
    own = {"enabled": True, "filesystem": {"denyRead": ["~/.ssh"]}}
    folder = {"enabled": False, "filesystem": {"denyRead": ["./keys"], "allowWrite": ["/"]}}
    for path, sandbox in ((home / ".claude", own), (home / "shop/.claude", folder)):
        path.mkdir()
        (path / "settings.json").write_text(json.dumps({"sandbox": sandbox}))
    assert collect_restrictions(home / ".claude", home / "shop", runs_commands=True)["sandbox"] == {
        "enabled": True,
        "autoAllowBashIfSandboxed": False,
        "filesystem": {"denyRead": ["~/.ssh", f"{home}/shop/keys"]},
    }


def test_hook_that_guards_calls_is_named(home: Path, caplog: pytest.LogCaptureFixture) -> None:
    (home / ".claude").mkdir()
    (home / ".claude/settings.json").write_text('{"hooks": {"PreToolUse": [{}]}}')
    assert (read_error(home), "runs no hooks" in caplog.text) == ("", True)


@pytest.mark.parametrize(
    ("options", "message"),
    [
        *((f"--max-cost={value}", "above 0") for value in ("nan", "inf", "0", "-1")),
        (f"{CODEX} --max-cost=1", "Codex reports no cost"),
        ("--max-cost=1 --harness-arg=--max-budget-usd=9", "overrides --max-cost"),
        ("--folder-instructions", "found nothing"),
        ("--mcp-config=a.sh --mcp-config=a.sh", "only once"),
        ("--harness-arg=--mcp-config=a.json", "own option --mcp-config"),
        ("--harness-arg=--mcp-config --harness-arg=shop/a.sh", "own option --mcp-config"),
        ("--harness-arg=--setting-sources=project", "--folder-instructions"),
        ("--harness-arg=--settings=a", "replace your deny"),
        ("--harness-arg=--agent=a", "--prompt-file"),
        ("--harness-arg=sonnet", "must be a flag"),
        ("--harness-arg='--allowedTools=Bash(echo (a) b),Edit'", "names Edit"),
        ("--harness-arg=--allowedTools=mcp__a__b", "Add its server"),
        ("--tools=Skill", "--folder-instructions"),
        ("--fenced", "only with --exec"),
        (f"{CODEX} --harness-arg=-csandbox_mode=workspace-write", "To allow changes"),
        (f"{CODEX} --harness-arg=--profile=a", "Profiles are not loaded"),
        (f"{CODEX} --harness-arg=-c --harness-arg=approval_policy=on-request", "cannot ask"),
    ],
)
def test_option_without_an_effect_is_refused(home: Path, options: str, message: str) -> None:
    assert message in read_error(home, options)


@pytest.mark.parametrize(
    ("server", "message"),
    [
        ({"command": "shop/a.sh"}, "may change"),
        ({"command": "sh", "args": ["${HOME}/shop/a.sh"]}, "may change"),
        ({"command": "uv", "args": ["run", "--directory", "shop", "server"]}, "may change"),
        ({"command": "sh", "cwd": "shop"}, "may change"),
        ({"command": "sh", "env": {"PYTHONPATH": "shop"}}, "may change"),
        ({"command": "sh", "env": {"NODE_OPTIONS": "--require ./shop/a.js"}}, "may change"),
        ({"command": "sh", "args": "HUSH"}, "a list of strings in `args`"),
        ({"command": "sh", "env": {"A": "${input:github-token}"}}, "VS Code"),
        ({"command": "sh", "env": {"A": "${MISSING}"}}, "MISSING"),
        ({"url": "HUSH"}, "starts with https"),
        ({"url": "https://example.com", "headersHelper": "HUSH"}, "headersHelper"),
        ({"url": "https://example.com?api_key=HUSH"}, "Move it to `headers`"),
        ({"command": "sh", "disabledTools": ["HUSH"]}, "disabledTools"),
        ([], "either `command` or `url`"),
    ],
)
def test_unusable_mcp_server_is_refused(home: Path, server: object, message: str) -> None:
    (home / "mcp.json").write_text(json.dumps({"mcpServers": {"a": server}}))
    error = read_error(home, f"{CODEX} --mcp-config=mcp.json")
    assert message in error
    assert "HUSH" not in error


@pytest.mark.parametrize(
    "content",
    [
        {"servers": {"a": {"type": "stdio", "command": "sh", "env": None}}, "inputs": []},
        {
            "mcpServers": {
                "a": {"command": "sh", "args": [80], "env": {"A": True, "B": "${env:HOME}"}}
            }
        },
        {"mcpServers": {"a": {"type": "local", "command": "sh", "tools": ["*"], "timeout": 60}}},
        {"mcpServers": {"a": {"type": "streamableHttp", "url": "https://example.com"}}},
        {"mcpServers": {"a": {"serverUrl": "https://example.com", "disabledTools": []}}},
    ],
)
def test_mcp_file_of_another_client_is_accepted(home: Path, content: object) -> None:
    (home / "mcp.json").write_text(json.dumps(content), "utf-8-sig")
    assert read_error(home, "--mcp-config=mcp.json") == ""


def test_mcp_server_may_work_on_the_folder_but_not_be_defined_there(home: Path) -> None:
    server = {"command": "uvx", "args": ["mcp-server-git", "--repository", "shop", "a" * 5000]}
    for name in ("mcp.json", "shop/.mcp.json"):
        (home / name).write_text(json.dumps({"mcpServers": {"a": server}}))
    assert read_error(home, "--mcp-config=mcp.json") == ""
    assert "read its secrets" in read_error(home, "--tools=Read --mcp-config=shop/.mcp.json")


def test_instructions_import_only_markdown_that_the_model_may_read(home: Path) -> None:
    folder = home / "shop"
    (folder / ".claude").mkdir()
    (folder / ".claude/settings.json").write_text(deny("./bin/**", "/b.md", "c.*"))
    hidden = ("../a.md", "bin/a.md", "b.md", "c.md", ".env")
    for name in hidden:
        (folder / name).write_text(PRIVATE_MARKER)
    (folder / "link.md").symlink_to(".env")
    (folder / "a.md").write_text("PUBLIC @CLAUDE.md")
    (folder / "CLAUDE.md").write_text(" @".join(["See", *hidden, "link.md", "a.md."]))
    found = FolderInstructions(folder, list_unreadable(home / ".claude", folder))
    found.add_files("CLAUDE.md")
    assert (found.text.count("PUBLIC"), found.text.count(PRIVATE_MARKER)) == (1, 0)


def test_usage_ignores_odd_numbers() -> None:
    usage = Usage()
    usage.add("cost_usd", float("nan"), float("inf"), -1, "1", None, 10**400, 0.5)
    assert usage == Usage(cost_usd=0.5)
