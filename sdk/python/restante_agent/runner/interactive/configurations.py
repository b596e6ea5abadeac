"""The settings that connect Claude Code, Codex and Gemini CLI to an inbox.

They are merged into a JSON or TOML file without disturbing the rest of it.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import sys
import tomllib
from collections.abc import Callable, Mapping, MutableMapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeVar

import tomlkit
from tomlkit.exceptions import TOMLKitError

from restante_agent._internal.files import write_private
from restante_agent._internal.owners import describe_owner
from restante_agent.auth.encryption import KEY_VARIABLE
from restante_agent.errors import ConfigurationError
from restante_agent.protocol.network import CA_VARIABLES, NO_PROXY_VARIABLES, PROXY_VARIABLES

Settings = MutableMapping[str, Any]
T = TypeVar("T", dict[str, Any], list[Any])


@dataclass(frozen=True, slots=True)
class SettingsEdit:
    """A change to one file. `apply` modifies the parsed settings, and must be idempotent.

    If `apply` replaces something of the user's, it returns a description of that.
    """

    path: Path
    apply: Callable[[Settings], str | None]

    def render(self, text: str = "") -> str:
        """Return `text` with the change applied. Raises ValueError if it is not valid settings."""
        return self._render_toml(text) if self.path.suffix == ".toml" else self._render_json(text)

    def _render_toml(self, text: str) -> str:
        expected = tomllib.loads(text)
        self.apply(expected)
        if expected == tomllib.loads(text):
            return text
        for edit in (self._edit_toml, self._surround_toml):
            with suppress(ValueError, TOMLKitError):
                if tomllib.loads(edited := edit(text)) == expected:
                    return edited
        raise ValueError("the edit would change other settings")

    def _edit_toml(self, text: str) -> str:
        """Edit in place. Around dotted keys and split tables, tomlkit can misplace a value."""
        document = tomlkit.parse(text)
        self.apply(document)
        return tomlkit.dumps(document)

    def _surround_toml(self, text: str) -> str:
        """Put new top-level keys before the text, and new tables after it."""
        keys, bracket, tables = f"\n{self._edit_toml('')}".partition("\n[")
        return f"{keys.lstrip()}{text}\n{bracket}{tables}"

    def _render_json(self, text: str) -> str:
        settings = json.loads(text.strip() or "{}")
        if not isinstance(settings, dict):
            raise ValueError("the top level is not an object")  # noqa: TRY004 - invalid content
        self.apply(settings)
        if text.strip() and settings == json.loads(text):
            return text
        indent = re.search(r"^[ \t]+(?=\")", text, re.MULTILINE)
        edited = json.dumps(settings, indent=indent[0] if indent else 2, ensure_ascii=False)
        # Only an escape can represent half of a surrogate pair.
        return edited.encode(errors="backslashreplace").decode() + "\n"

    def prepare(self) -> str | None:
        """Return the file's new content, or None if it is up to date. Nothing is written.

        Raises:
            ConfigurationError: The file cannot be read or parsed.

        """
        try:
            text = self.path.read_bytes().decode("utf-8-sig") if self.path.exists() else ""
            edited = self.render(text)
        except (OSError, ValueError, RecursionError) as error:
            raise ConfigurationError(
                f"Cannot edit {self.path}: {error}. No file was changed. Fix the file, or run the"
                " command without --write and add the settings yourself."
            ) from error
        return None if edited == text else edited

    def describe_replaced(self) -> str | None:
        """Return what the change would replace, if anything. `prepare` must have succeeded."""
        text = self.path.read_bytes().decode("utf-8-sig").strip() if self.path.exists() else ""
        parse = tomllib.loads if self.path.suffix == ".toml" else json.loads
        return self.apply(parse(text)) if text else None

    def write(self, text: str) -> None:
        """Replace the file atomically, keeping its mode, its owner and a symbolic link to it.

        Raises:
            ConfigurationError: The file cannot be written.

        """
        try:
            self.path.resolve().parent.mkdir(parents=True, exist_ok=True, mode=0o700)
            write_private(self.path.resolve(), text.encode(), keep_access=True)
        except OSError as error:
            advice = describe_owner(error.filename) or " Check its folder's permissions."
            raise ConfigurationError(
                f"Cannot write {self.path} ({error.strerror}).{advice}"
            ) from error


def ensure_section(settings: Settings, name: str, empty: T) -> T:
    """Return `settings[name]`, which is set to `empty` if missing. Raise ValueError for another type."""
    if name not in settings:
        settings[name] = empty
    section: T = settings[name]
    if not isinstance(section, type(empty)):
        raise ValueError(f"the setting {name} has an unexpected type")  # noqa: TRY004 - invalid content
    return section


SERVER_NAME = "restante"
HOOK_TIMEOUT_SECONDS = 24 * 86_400
"""A harness kills a hook silently at its timeout. JavaScript timers overflow at 24.8 days."""
RENEW_SECONDS = 23 * 86_400

_CREDENTIAL_VARIABLES = ("RESTANTE_URL", "RESTANTE_CLIENT_ID", "RESTANTE_CLIENT_SECRET")
# Codex hides its environment from MCP servers. These variables unlock a login or reach the server.
_CODEX_VARIABLES = (
    KEY_VARIABLE,
    "DBUS_SESSION_BUS_ADDRESS",
    *PROXY_VARIABLES,
    *NO_PROXY_VARIABLES,
    *CA_VARIABLES,
)
_WAKE_HOOK = re.compile(r"restante[-_]agent\S* wake .*--hook ")


@dataclass(frozen=True, slots=True)
class AgentCommands:
    """How a harness runs `restante-agent`: `program`, a subcommand, and then `options`."""

    program: Sequence[str]
    options: Sequence[str]

    def build_server(self) -> dict[str, Any]:
        """Return the `command` and `args` of the MCP server."""
        return {"command": self.program[0], "args": [*self.program[1:], "mcp", *self.options]}

    def build_hook(self, *options: str) -> dict[str, Any]:
        """Return a hook that runs `wake` with these options."""
        argv = [*self.program, "wake", *options, "--renew-after", str(RENEW_SECONDS), *self.options]
        return {"type": "command", "command": join_command(argv), "timeout": HOOK_TIMEOUT_SECONDS}


def join_command(argv: Sequence[str]) -> str:
    """Return a command line for a shell. On Windows, both cmd.exe and Git Bash can read it."""
    if sys.platform != "win32":
        return shlex.join(argv)
    words = (word.replace("\\", "/") for word in argv)
    return " ".join(word if shlex.quote(word) == word else f'"{word}"' for word in words)


def configure_claude(commands: AgentCommands) -> list[SettingsEdit]:
    """Return the edits for Claude Code. A hook that exits with 2 starts a turn there."""
    hook = {**commands.build_hook("--hook", "claude", "--exit-code", "2"), "asyncRewake": True}

    def add_server(settings: Settings) -> str | None:
        return _set_server(settings, "mcpServers", {"type": "stdio", **commands.build_server()})

    def add_hooks(settings: Settings) -> None:
        for event in ("SessionStart", "Stop", "StopFailure"):
            _set_hook(settings, event, hook)
        allowed = ensure_section(ensure_section(settings, "permissions", {}), "allow", [])
        if f"mcp__{SERVER_NAME}" not in allowed:
            allowed.append(f"mcp__{SERVER_NAME}")

    folder = _get_folder("CLAUDE_CONFIG_DIR")
    return [
        SettingsEdit((folder or Path.home()) / ".claude.json", add_server),
        SettingsEdit((folder or Path.home() / ".claude") / "settings.json", add_hooks),
    ]


def configure_codex(commands: AgentCommands) -> list[SettingsEdit]:
    """Return the edits for Codex. It runs no hook before a session's first turn."""
    hook = {**commands.build_hook("--hook", "codex"), "async": True}

    def add_server(settings: Settings) -> str | None:
        # By default, the first turn waits too briefly and may get no tools. Marking the server as
        # required would keep Codex from starting once the login has expired.
        settings.setdefault("mcp_optional_startup_grace_ms", 10_000)
        replaced = _set_server(settings, "mcp_servers", commands.build_server())
        server = settings["mcp_servers"][SERVER_NAME]
        server.setdefault("env_vars", list(_CODEX_VARIABLES))
        server.setdefault("default_tools_approval_mode", "approve")
        return replaced

    folder = _get_folder("CODEX_HOME") or Path.home() / ".codex"
    return [
        SettingsEdit(folder / "config.toml", add_server),
        SettingsEdit(folder / "hooks.json", lambda settings: _set_hook(settings, "Stop", hook)),
    ]


def configure_gemini(commands: AgentCommands) -> list[SettingsEdit]:
    """Return the edit for Gemini CLI, which cannot be woken."""

    def add_server(settings: Settings) -> str | None:
        return _set_server(settings, "mcpServers", commands.build_server())

    home = _get_folder("GEMINI_CLI_HOME") or Path.home()
    return [SettingsEdit(home / ".gemini/settings.json", add_server)]


HARNESSES: Mapping[str, Callable[[AgentCommands], list[SettingsEdit]]] = {
    "claude": configure_claude,
    "codex": configure_codex,
    "gemini": configure_gemini,
}


def _get_folder(variable: str) -> Path | None:
    return Path(value).absolute() if (value := os.environ.get(variable)) else None


def _set_server(settings: Settings, section: str, fields: Mapping[str, Any]) -> str | None:
    """Add the MCP server, and describe the one that it replaces, if any.

    A local server keeps the user's own options. The description has no values, which may be secret.
    """
    servers = ensure_section(settings, section, {})
    server = ensure_section(servers, SERVER_NAME, dict(fields))
    replaced = None
    if "command" not in server:  # The options of a remote server do not apply.
        if server:
            replaced = f"the remote MCP server {SERVER_NAME} and its settings ({', '.join(server)})"
        server.clear()
    elif any(server.get(name) != fields[name] for name in ("command", "args")):
        replaced = f"the command of the local MCP server {SERVER_NAME}"
    server.update(fields)
    if "env" in server:  # A client secret would take precedence over the login.
        env = ensure_section(server, "env", {})
        if removed := [name for name in _CREDENTIAL_VARIABLES if env.pop(name, None) is not None]:
            replaced = replaced or f"the credentials of the local MCP server {SERVER_NAME}"
            replaced += f", and removed {', '.join(removed)} from its environment"
    return replaced


def _set_hook(settings: Settings, event: str, hook: Mapping[str, Any]) -> None:
    """Add the hook, or update it in place. Codex remembers trusted hooks by their position."""
    groups = ensure_section(ensure_section(settings, "hooks", {}), event, [])
    for group in groups:
        hooks = group.get("hooks") if isinstance(group, dict) else None
        for old in hooks if isinstance(hooks, list) else ():
            if isinstance(old, dict) and _WAKE_HOOK.search(str(old.get("command"))):
                old.update(hook)
                return
    groups.append({"hooks": [dict(hook)]})
