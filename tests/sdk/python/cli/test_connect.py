"""`restante-agent connect`: what it prints, and how it edits settings files."""

from __future__ import annotations

import json
import os
import shlex
import tomllib
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result

from restante_agent.auth.store import SavedLogin, StoredTokens
from restante_agent.cli.main import main
from restante_agent.cli.options import Connection

pytestmark = pytest.mark.quick

URL = "https://inbox.example"
AUTHOR, REVIEWER = (f"agt_0190000000007000800000000000000{digit}" for digit in "12")


@pytest.fixture(autouse=True)
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    for name in list(os.environ):
        if name.startswith(("RESTANTE_", "CLAUDE_", "CODEX_", "GEMINI_", "XDG_")):
            monkeypatch.delenv(name)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("RESTANTE_AGENT_KEY", "a-secret-key-" * 4)
    log_in(AUTHOR, "author")
    return tmp_path


def log_in(agent_id: str, name: str) -> None:
    SavedLogin(URL, agent_id, agent_name=name).begin(StoredTokens("a-secret-token", agent_id))


def connect(*words: str, code: int = 0) -> Result:
    result = CliRunner().invoke(main, ["connect", *words], catch_exceptions=False)
    assert result.exit_code == code, result.output
    return result


def read(path: Path) -> Any:
    return (tomllib.loads if path.suffix == ".toml" else json.loads)(path.read_text())


def read_all(folder: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


@pytest.mark.parametrize("harness", ["claude", "codex", "gemini"])
def test_write_saves_what_is_printed_once_and_without_secrets(
    home: Path, harness: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("RESTANTE_CLIENT_SECRET", "a-secret")
    before = read_all(home)
    printed = connect(harness).stdout
    assert read_all(home) == before
    report, after = connect(harness, "--write").stdout, read_all(home)
    assert after.keys() > before.keys()
    for path in after.keys() - before.keys():
        assert f"# {path}\n{path.read_text()}" in printed
        assert f"Updated {path}\n" in report
        assert path.stat().st_mode & 0o777 == 0o600
    assert "a-secret" not in printed
    assert (" wake " in printed) == (harness != "gemini")
    files = json.loads(connect(harness, "--write", "--json").stdout)["files"]
    assert not any(file["changed"] for file in files)
    assert read_all(home) == after


def test_json_keeps_other_settings_the_mode_and_a_link(home: Path) -> None:
    other = {"hooks": [{"type": "command", "command": "say done"}]}
    target, link = home / "dotfiles.json", home / ".claude/settings.json"
    settings = {"name": "é\ud83d", "hooks": {"Stop": [other]}, "permissions": {"allow": ["Read"]}}
    target.write_text(json.dumps(settings, indent=4))
    target.chmod(0o640)
    link.parent.mkdir()
    link.symlink_to(target)
    connect("claude", "--write")
    connect("claude", "--write", "--project", "demo")
    settings = read(target)
    kept, added = settings["hooks"]["Stop"]
    assert (settings["name"], kept) == ("é\ud83d", other)
    assert added["hooks"][0]["command"].endswith(f"--agent {AUTHOR} --project demo")
    assert settings["permissions"]["allow"] == ["Read", "mcp__restante"]
    assert (link.is_symlink(), target.stat().st_mode & 0o777) == (True, 0o640)


@pytest.mark.parametrize(
    "servers",
    [
        '[mcp_servers.other]\ncommand = "x"\n\n[tui]\na = 1\n\n[mcp_servers.last]\nurl = "y"\n',
        '[mcp_servers.other]\ncommand = "x"\n[tui]\n[mcp_servers.restante]\nurl = "y"\n',
        '[mcp_servers.restante]\ncommand = "old"\n[tui]\n[mcp_servers.other]\nurl = "y"\n',
        'mcp_servers.other.command = "x"\nlast = 1',
        'mcp_servers = { other = { command = "x" } }\n',
        '[mcp_servers]\nother = { command = "x" }\nrestante = { command = "old" }\n',
        (
            '[mcp_servers.other]\ncommand = "x"\n[mcp_servers.restante]\ncommand = "old"\n'
            '[mcp_servers.restante.env]\nRESTANTE_CLIENT_SECRET = "a-secret"\n'
        ),
    ],
)
def test_toml_keeps_other_settings_and_comments(home: Path, servers: str) -> None:
    path, start = home / ".codex/config.toml", '# My settings\nmodel = "m"  # The best\n'
    path.parent.mkdir()
    path.write_text(start + servers)
    before = read(path)
    connect("codex", "--write")
    after = read(path)
    server = after["mcp_servers"].pop("restante")
    before["mcp_servers"].pop("restante", None)
    del after["mcp_optional_startup_grace_ms"]
    assert (after, server["args"][0], "url" in server) == (before, "mcp", False)
    assert start in path.read_text()
    assert "a-secret" not in path.read_text()


@pytest.mark.parametrize(
    ("harness", "name", "content"),
    [
        ("claude", ".claude/settings.json", b"{,}"),
        ("claude", ".claude/settings.json", b'{"hooks": {"Stop": "x"}}'),
        ("claude", ".claude.json", b"[]"),
        ("codex", ".codex/config.toml", b"model ="),
        ("codex", ".codex/config.toml", b"[a]\nb = 1\n[a.b]"),
        ("codex", ".codex/config.toml", b"mcp_servers = 1"),
        ("codex", ".codex/hooks.json", b"\xff"),
        ("gemini", ".gemini/settings.json", b"// A comment would be lost.\n{}"),
    ],
)
def test_invalid_file_changes_nothing(home: Path, harness: str, name: str, content: bytes) -> None:
    (home / name).parent.mkdir(exist_ok=True)
    (home / name).write_bytes(content)
    before = read_all(home)
    assert f"Cannot edit {home / name}" in connect(harness, "--write", code=2).stderr
    assert read_all(home) == before


def test_each_harness_can_be_another_agent(home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    log_in(REVIEWER, "reviewer")
    monkeypatch.setenv("CLAUDE_CONFIG_DIR", str(home / "a"))
    monkeypatch.setenv("CODEX_HOME", str(home / "b"))
    assert REVIEWER in connect("claude", "--write", code=2).stderr
    connect("claude", "--write", "--agent", AUTHOR)
    connect("codex", "--write", "--agent", "reviewer")
    assert read(home / "a/.claude.json")["mcpServers"]["restante"]["args"][-1] == AUTHOR
    assert read(home / "b/config.toml")["mcp_servers"]["restante"]["args"][-1] == REVIEWER
    assert AUTHOR in (home / "a/settings.json").read_text()
    assert REVIEWER in (home / "b/hooks.json").read_text()


def test_second_login_does_not_disconnect_a_harness(home: Path) -> None:
    assert f"acts as author ({AUTHOR})" in connect("claude", "--write").stdout
    log_in(REVIEWER, "reviewer")
    _, *options = read(home / ".claude.json")["mcpServers"]["restante"]["args"]
    assert options == ["--url", URL, "--agent", AUTHOR]
    assert (home / ".claude/settings.json").read_text().count(shlex.join(options)) == 3


def test_name_selects_a_login_also_after_a_refresh() -> None:
    log_in(REVIEWER, "reviewer")
    SavedLogin(URL, REVIEWER).write(StoredTokens("the-next-token", REVIEWER))
    result = CliRunner().invoke(main, ["whoami", "--agent", "reviewer", "--json"])
    identity = json.loads(result.stdout)
    assert (identity["client_id"], identity["agent_name"]) == (REVIEWER, "reviewer")
    assert f"author ({AUTHOR})" in CliRunner().invoke(main, ["wake", "--agent", "typo"]).stderr
    with Connection(URL, "reviewer", "a-secret", None, None, as_json=False).open_client() as client:
        assert client.agent_id == REVIEWER


def test_whoami_with_a_secret_resolves_a_name_like_other_commands() -> None:
    runner = CliRunner(env={"RESTANTE_URL": URL, "RESTANTE_CLIENT_SECRET": "a-secret"})
    assert runner.invoke(main, ["whoami", "--agent", "typo"]).exit_code == 2
    result = runner.invoke(main, ["whoami", "--agent", "author", "--json"])
    assert json.loads(result.stdout) == {"url": URL, "client_id": AUTHOR, "credential": "secret"}


def test_configuration_is_printed_before_the_first_login() -> None:
    other = ("claude", "--url", "https://other.example")
    assert "run `connect` again" in connect(*other).stderr
    named = connect(*other, "--agent", "author")
    assert "--agent author" in named.stdout
    assert "no login for the agent yet" in named.stderr


def test_replaced_server_is_reported_without_its_values(home: Path) -> None:
    (home / ".codex").mkdir()
    remote = '[mcp_servers.restante]\nurl = "a-secret"\noauth.client_id = "a-secret"\n'
    (home / ".codex/config.toml").write_text(remote)
    report = connect("codex", "--write").stdout
    assert "Replaced the remote MCP server restante and its settings (url, oauth)." in report
    assert "Replaced" not in connect("codex", "--write").stdout
    assert "Replaced the command" in connect("codex", "--write", "--project", "demo").stdout


def test_paths_are_quoted_and_a_missing_login_is_mentioned(home: Path) -> None:
    state = str(home / "it's my $state")
    for _ in range(2):
        result = connect("claude", "--write", "--url", URL, "--state-dir", state)
    assert f"restante-agent login --url {URL}" in result.stderr
    (group,) = read(home / ".claude/settings.json")["hooks"]["Stop"]
    assert shlex.split(group["hooks"][0]["command"])[-2:] == ["--state-dir", state]
