"""The `connect` command, which configures Claude Code, Codex or Gemini CLI for an inbox."""

from __future__ import annotations

import os
import shlex
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path
from urllib.parse import quote_plus

import click

from restante_agent._internal.files import make_private_directory, write_private
from restante_agent._internal.logs import print_text
from restante_agent._internal.state_directory import check_state_directory, state_root
from restante_agent._internal.urls import validate_base_url
from restante_agent.auth.store import SavedLogin, choose_login, list_logins
from restante_agent.cli.options import Connection, pass_connection, projects_option
from restante_agent.cli.output import print_json
from restante_agent.errors import ConfigurationError
from restante_agent.protocol.network import CA_FILE_VARIABLE, HEADERS_VARIABLE, find_route
from restante_agent.runner.interactive.configurations import HARNESSES, AgentCommands, join_command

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
    replaces an MCP server named restante, and says so. It respects CLAUDE_CONFIG_DIR, CODEX_HOME and
    GEMINI_CLI_HOME.
    """
    url = validate_base_url(connection.url) if connection.url else None
    login = choose_login(list_logins(url, connection.client_id, base=connection.state_dir))
    url, agent_id = (login.base_url, login.agent_id) if login else (url, connection.client_id)
    # Name the agent, so that a later login cannot change it.
    account = [*(["--url", url] if url else []), *(["--agent", agent_id] if agent_id else [])]
    if connection.state_dir or os.environ.get("XDG_STATE_HOME"):
        account += ["--state-dir", str(state_root(connection.state_dir).absolute())]
    account += _build_network_options(connection)
    options = [*account, *(word for project in projects for word in ("--project", project))]
    options += _save_headers(url or "", state_root(connection.state_dir).absolute())
    edits = HARNESSES[harness](AgentCommands(_find_program(), options))

    if write:
        contents = [edit.prepare() for edit in edits]  # Parse every file before changing any.
        replaced = [edit.describe_replaced() for edit in edits]
        for edit, content in zip(edits, contents, strict=True):
            if content is not None:
                edit.write(content)
    else:
        contents = replaced = [None] * len(edits)
    files = [
        {
            "path": str(edit.path),
            "settings": edit.render(),
            "changed": content is not None,
            "replaced": old,
        }
        for edit, content, old in zip(edits, contents, replaced, strict=True)
    ]
    if connection.as_json:
        print_json({"harness": harness, "agent_id": agent_id, "files": files})
    elif write:
        _print_changes(files, login)
        print_text(_NEXT_STEPS[harness])
    else:
        for edit in edits:
            print_text(f"# {edit.path}")
            print(edit.render())
        print_text("Add --write to merge this into the files.", stderr=True)
    if login is None:
        _print_login_advice(account)


def _build_network_options(connection: Connection) -> list[str]:
    """Return the proxy and CA options for the harness, which may not share this shell's variables."""
    if "@" in (connection.proxy or ""):
        raise ConfigurationError(
            "--proxy contains a password, which must not be saved in the configuration. Set"
            " HTTPS_PROXY in the harness's environment instead."
        )
    ca_file = connection.ca_file or os.environ.get(CA_FILE_VARIABLE)
    # Report a mistake now, not inside the harness.
    find_route("", connection.proxy, ca_file).tls.get()
    return [
        *([] if connection.proxy is None else [f"--proxy={connection.proxy}"]),
        *(["--ca-file", str(Path(ca_file).expanduser().absolute())] if ca_file else []),
    ]


def _save_headers(url: str, state: Path) -> list[str]:
    """Save RESTANTE_HEADERS in a private file for this server, and return the option that loads it."""
    path = state / "headers" / f"{quote_plus(url) or 'default'}.env"
    if headers := os.environ.get(HEADERS_VARIABLE, "").strip():
        with check_state_directory(state):
            make_private_directory(path.parent)
            write_private(path, f"{HEADERS_VARIABLE}={shlex.quote(headers)}\n".encode())
        print_text(f"Saved {HEADERS_VARIABLE} in the private file {path}.", stderr=True)
    return ["--env-file", str(path)] if path.exists() else []


def _print_changes(files: Sequence[Mapping[str, object]], login: SavedLogin | None) -> None:
    for file in files:
        print_text(f"{'Updated' if file['changed'] else 'Already up to date:'} {file['path']}")
        if file["replaced"]:
            print_text(f"  Replaced {file['replaced']}.")
    if login is not None:
        print_text(f"The harness acts as {login.describe()}.")


def _print_login_advice(account: Sequence[str]) -> None:
    url = [] if "--url" in account else ["--url", "URL"]
    command = join_command(["restante-agent", "login", *url, *account])
    print_text(f"This machine has no login for the agent yet. Run `{command}`.", stderr=True)
    if "--agent" not in account:
        print_text(
            "Then run `connect` again. Until you do, the configuration names no agent, so a second"
            " login would disconnect the harness.",
            stderr=True,
        )


def _find_program() -> Sequence[str]:
    """Return a command that runs this installation, whatever the harness has in its PATH."""
    for script in (Path(sys.argv[0]), Path(sys.executable).with_name("restante-agent")):
        if script.name == "restante-agent" and script.is_file():
            return [str(script.absolute())]
    return [sys.executable, "-P", "-m", "restante_agent"]
