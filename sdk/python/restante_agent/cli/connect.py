"""The `connect` command, which configures Claude Code, Codex or Gemini CLI for an inbox."""

from __future__ import annotations

import os
import shlex
import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import click

from restante_agent.auth.store import SavedLogin, list_logins
from restante_agent.cli.options import Connection, json_option, pass_connection, projects_option
from restante_agent.cli.output import print_json, print_text
from restante_agent.client import Client
from restante_agent.errors import ConfigurationError, RestanteError
from restante_agent.harness.configurations import HARNESSES, AgentCommands
from restante_agent.protocol.messages import NO_RETRY
from restante_agent.storage import state_root
from restante_agent.urls import validate_base_url

_NEXT_STEPS = {
    "claude": "Start Claude Code. It wakes when an event arrives, and calls the restante tools"
    " without asking.",
    "codex": 'Start Codex with `codex "Check your Restante inbox."` and trust the new hook. After'
    " its first turn, Codex wakes when an event arrives. It calls the restante tools without"
    " asking.",
    "gemini": "Start Gemini CLI and tell it to check its Restante inbox. It cannot be woken.",
}


@click.command()
@click.argument("harness", type=click.Choice(list(HARNESSES)))
@pass_connection
@json_option
@projects_option
@click.option("--write", is_flag=True, help="Merge the configuration into your settings files.")
def connect(
    connection: Connection, harness: str, projects: tuple[str, ...], *, write: bool
) -> None:
    """Print the configuration that connects Claude Code, Codex or Gemini CLI to an inbox.

    The configuration has the MCP server and, for Claude Code and Codex, a hook that runs `wake`.
    It contains no secrets, because the commands use this machine's login. If the machine has
    several logins, pass an agent's name or ID to --agent. Each harness can be a different agent.

    With --write, the command keeps your other settings, and you can run it again at any time. It
    respects CLAUDE_CONFIG_DIR, CODEX_HOME and GEMINI_CLI_HOME.
    """
    url = validate_base_url(connection.url) if connection.url else None
    login = _choose_login(url, connection.client_id, connection.state_dir)
    url, agent_id = (login.base_url, login.agent_id) if login else (url, connection.client_id)
    # Name the agent, so that a later login cannot change it.
    account = [*(["--url", url] if url else []), *(["--agent", agent_id] if agent_id else [])]
    if connection.state_dir or os.environ.get("XDG_STATE_HOME"):
        account += ["--state-dir", str(state_root(connection.state_dir).absolute())]
    options = [*account, *(word for project in projects for word in ("--project", project))]
    edits = HARNESSES[harness](AgentCommands(_find_program(), options))

    if write:
        contents = [edit.prepare() for edit in edits]  # Parse every file before changing any.
        for edit, content in zip(edits, contents, strict=True):
            if content is not None:
                edit.write(content)
    else:
        contents = [None] * len(edits)
    files = [
        {"path": str(edit.path), "settings": edit.render(), "changed": content is not None}
        for edit, content in zip(edits, contents, strict=True)
    ]
    if connection.as_json:
        print_json({"harness": harness, "agent_id": agent_id, "files": files})
    elif write:
        for file in files:
            print_text(f"{'Updated' if file['changed'] else 'Already up to date:'} {file['path']}")
        print_text(_NEXT_STEPS[harness])
    else:
        for edit in edits:
            print_text(f"# {edit.path}")
            print(edit.render())
        print_text("Add --write to merge this into the files.", stderr=True)
    if login is None:
        command = shlex.join(
            ["restante-agent", "login", *([] if url else ["--url", "URL"]), *account]
        )
        print_text(f"This machine has no login for the agent yet. Run `{command}`.", stderr=True)


def _choose_login(url: str | None, agent: str | None, state_dir: Path | None) -> SavedLogin | None:
    """Return the only login that matches, or None if the user has yet to log in."""
    if agent is None or agent.startswith("agt_"):
        logins = list_logins(url, agent, base=state_dir)
    else:
        logins = [
            login
            for login in list_logins(url, None, base=state_dir)
            if _fetch_name(login, state_dir) == agent
        ]
        if not logins:
            raise ConfigurationError(
                f"No saved login was found for an agent named {agent!r}. Finding a name needs the"
                " server and a login with a publish scope. Otherwise, pass the agent's ID (agt_…)"
                " to --agent."
            )
    if len(logins) > 1:
        names = ", ".join(f"{login.agent_id} at {login.base_url}" for login in logins)
        raise ConfigurationError(
            f"There is more than one saved login ({names}). Choose one with --agent and --url."
        )
    return logins[0] if logins else None


def _fetch_name(login: SavedLogin, state_dir: Path | None) -> str | None:
    """Return the name of a login's agent from the directory, or None if that is not possible."""
    with (
        suppress(RestanteError),
        Client(login.base_url, login=login, state_dir=state_dir, retry=NO_RETRY) as client,
    ):
        return {entry.agent_id: entry.name for entry in client.agents()}.get(login.agent_id)
    return None


def _find_program() -> Sequence[str]:
    """Return a command that runs this installation, whatever the harness has in its PATH."""
    for script in (Path(sys.argv[0]), Path(sys.executable).with_name("restante-agent")):
        if script.name == "restante-agent" and script.is_file():
            return [str(script.absolute())]
    return [sys.executable, "-P", "-m", "restante_agent"]
