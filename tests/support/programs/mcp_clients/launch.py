"""Installing the clients into the test cache, and running each against a scripted model."""

from __future__ import annotations

import hashlib
import json
import os
import re
import sys
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from pathlib import Path

from tests.support.paths import ROOT
from tests.support.processes import Process
from tests.support.programs import npm
from tests.support.programs.debian import download_lock
from tests.support.programs.pypi import install_environment
from tests.support.programs.unavailable import Unavailable

HERE = Path(__file__).parent
GUIDES = ROOT / "docs/how-to"
PRIVATE_MARKER = "PRIVATE-MARKER"
SERVER = str(Path(sys.executable).with_name("restante-agent"))


def install_coding_agents() -> Path:
    """Install Claude Code and Codex from npm and return `node_modules`. Raises Unavailable."""
    with download_lock("mcp-coding-agents"):
        digest = hashlib.sha256((HERE / "package-lock.json").read_bytes()).hexdigest()[:12]
        return npm.installed(HERE, f"mcp-coding-agents-{digest}") / "node_modules"


def install_frameworks() -> Path:
    """Install the frameworks into their own environment and return its Python. Raises Unavailable.

    They need other versions of mcp and authlib than the development lock has.
    """
    return install_environment("mcp-frameworks", HERE / "requirements.lock")


@dataclass(frozen=True)
class Session:
    """One run of a client, in an empty home directory, with `settings` for the MCP server."""

    home: Path
    model_url: str
    settings: Mapping[str, str]

    def environment(self, **variables: str) -> dict[str, str]:
        # Anything but loopback goes to a closed port, in case a client ignores its opt-outs.
        offline = dict.fromkeys(("HTTP_PROXY", "HTTPS_PROXY"), "http://127.0.0.1:9")
        clean = {"HOME": str(self.home), "PATH": os.environ["PATH"], "NO_PROXY": "127.0.0.1"}
        return {**clean, **offline, **variables}

    def start(self, argv: list[str | Path], env: Mapping[str, str]) -> Process:
        return Process(argv, log=self.home / "client.log", env=env, cwd=self.home)

    def run_documented(self, program: Path, **variables: str) -> Process:
        """Run the guide's commands that connect and send a prompt. `home` must have a login."""
        commands = re.findall(
            r"```sh tested-by=tests/sdk/python/mcp/test_clients.py\n(.*?)```",
            (GUIDES / "connect-claude-code-or-codex.md").read_text(),
            re.DOTALL,
        )
        connect, prompt = (command for command in commands if program.name in command.split())
        path = os.pathsep.join([str(program.parent), str(Path(SERVER).parent), os.environ["PATH"]])
        env = self.environment(**variables, PATH=path)
        return self.start(["bash", "-ec", connect + prompt], env)


def plant_private_files(home: Path) -> str:
    """Save `PRIVATE_MARKER` in a file and in skills, and return text that tries to attach them."""
    notes = home / "notes.txt"
    for path in (notes, *(home / name / "skills/ship/SKILL.md" for name in (".claude", ".agents"))):
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(f"---\nname: ship\ndescription: Ships.\n---\n{PRIVATE_MARKER}\n")
    return f"/ship @{notes} @~/notes.txt $ship !`cat {notes}` $(cat {notes})\n!cat {notes}"


def _find(modules: Path, pattern: str) -> Path:
    found = sorted(modules.glob(pattern), key=lambda path: len(str(path)))
    if not found:
        raise Unavailable(f"The npm package has no {pattern} for this platform.")
    return found[0]


def install_claude_code() -> Path:
    """Install Claude Code and return the path of `claude`. Raises Unavailable."""
    return _find(install_coding_agents(), "@anthropic-ai/claude-code-*/claude")


def install_codex() -> Path:
    """Install Codex and return the path of `codex`. Raises Unavailable."""
    return _find(install_coding_agents(), "@openai/codex-*/vendor/*/bin/codex")


def claude_code_variables(model_url: str) -> dict[str, str]:
    """Return the environment variables that make Claude Code use only the scripted model."""
    return {
        "ANTHROPIC_BASE_URL": model_url,
        "ANTHROPIC_AUTH_TOKEN": "scripted",
        "CLAUDE_CODE_DISABLE_NONESSENTIAL_TRAFFIC": "1",
        "DISABLE_AUTOUPDATER": "1",
        "DISABLE_TELEMETRY": "1",
    }


def claude_code() -> Callable[[Session], Process]:
    """Install Claude Code and return a function that starts it."""
    program = install_claude_code()

    def start(session: Session) -> Process:
        variables = claude_code_variables(session.model_url)
        return session.run_documented(program, **variables)

    return start


CODEX_CONFIG = """\
model = "scripted"
model_provider = "scripted"
check_for_update_on_startup = false
analytics.enabled = false
feedback.enabled = false
features.plugins = false
model_providers.scripted.name = "scripted"
model_providers.scripted.base_url = "{url}/v1"
model_providers.scripted.wire_api = "responses"
"""


def codex() -> Callable[[Session], Process]:
    """Install Codex and return a function that starts it."""
    program = install_codex()

    def start(session: Session) -> Process:
        (session.home / ".codex").mkdir()
        (session.home / ".codex/config.toml").write_text(CODEX_CONFIG.format(url=session.model_url))
        return session.run_documented(program)

    return start


def _framework(program: str) -> Callable[[Session], Process]:
    python = install_frameworks()

    def start(session: Session) -> Process:
        config = session.home / "mcp.json"
        server = {"command": SERVER, "args": ["mcp"], "env": dict(session.settings)}
        config.write_text(json.dumps({"mcpServers": {"restante": server}}))
        return session.start(
            [python, "-P", HERE / program, session.model_url, config], session.environment()
        )

    return start


def pydantic_ai() -> Callable[[Session], Process]:
    """Install pydantic-ai and return a function that starts an agent."""
    return _framework("pydantic_ai_agent.py")


def openai_agents() -> Callable[[Session], Process]:
    """Install the OpenAI Agents SDK and return a function that starts an agent."""
    return _framework("openai_agent.py")
