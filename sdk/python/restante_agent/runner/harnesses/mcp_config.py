"""Reading and checking the file of `listen --mcp-config`. Any value in it can be a secret."""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import sys
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Self

from restante_agent._internal.handler_context import EVENT_ID_VARIABLE, PROJECT_VARIABLE
from restante_agent._internal.logs import log
from restante_agent.errors import ConfigurationError
from restante_agent.runner.harnesses import mcp_launcher
from restante_agent.runner.harnesses.process import Record
from restante_agent.runner.harnesses.writable import WritableFolders
from restante_agent.runner.listener.environment import is_secret
from restante_agent.runner.listener.paths import SEARCH_PATHS

CONNECT_SECONDS = 30
_STDIO_FIELDS: Record = {"command": "", "args": [], "env": {}, "cwd": ""}
_HTTP_FIELDS: Record = {"url": "", "headers": {}}
_KINDS: dict[type, str] = {str: "a string", list: "a list of strings", dict: "an object of strings"}
_SYNONYMS = {"serverUrl": "url", "httpUrl": "url", "transport": "type", "transportType": "type"}
_ESSENTIAL_FIELD = re.compile(r"(?i).*tools|headersHelper|oauth|envFile|sandbox.*")
"""Without such a field, a server would lack its credentials, or could do more than intended."""
_VARIABLE = re.compile(r"\$\{(?:env:)?(\w+)(?::-([^}]*))?\}")
_SECRET_URL = re.compile(
    r"//[^/]*@|[?&][^=]*(key|token|secret|auth|sig|pass|code)[^=]*=|//.*[/?].*[\w-]{24}",
    re.IGNORECASE,
)
_CODE_FLAG = re.compile(r"--(directory|project|prefix|from|with[\w-]*|package|require|import)")


@dataclass(repr=False)
class McpConfig:
    """The servers in an `mcpServers` file, with all fields set and `${NAME}` expanded."""

    path: Path
    servers: dict[str, Record] = field(default_factory=dict)
    """By the name in their tools' names, which has only letters, digits, - and _."""
    written_names: dict[str, str] = field(default_factory=dict)
    """Each server's name in the file, which the harness's own rules refer to."""
    variables: set[str] = field(default_factory=set)
    """The names of the environment variables that the file uses."""

    @classmethod
    def read(cls, path: Path) -> Self:
        """Read a file. Raises ConfigurationError if a server could not run as intended."""
        config = cls(path.absolute())
        try:
            content = json.loads(path.read_bytes(), parse_int=str, parse_float=str)
        except (OSError, ValueError, RecursionError) as error:
            raise ConfigurationError(
                f"Cannot read --mcp-config {path} as JSON ({error}). Repair the file."
            ) from error
        entries = isinstance(content, dict) and content.get("mcpServers", content.get("servers"))
        if not entries or not isinstance(entries, dict):
            raise ConfigurationError(
                f"--mcp-config {path} has no servers. List them in an object named `mcpServers`."
            )
        for written, entry in entries.items():
            if isinstance(entry, dict) and (entry.get("disabled") or entry.get("enabled") is False):
                continue
            if (name := re.sub(r"(?a)[^\w-]", "_", written)) in ("", *config.servers):
                raise config._build_error(written, "needs a distinct name. Rename it.")
            config.servers[name] = config._parse(written, entry if isinstance(entry, dict) else {})
            config.written_names[name] = written
        return config

    def _build_error(self, name: str, problem: str) -> ConfigurationError:
        return ConfigurationError(f"The server {name!r} in --mcp-config {self.path} {problem}")

    def _parse(self, name: str, entry: Record) -> Record:
        entry = {_SYNONYMS.get(key, key): value for key, value in entry.items() if value}
        if not (entry.get("command") or entry.get("url")):
            raise self._build_error(name, "needs either `command` or `url`.")
        defaults = _HTTP_FIELDS if entry.get("url") else _STDIO_FIELDS
        types = ("http", "sse") if entry.get("url") else ("stdio",)
        kind = (
            re.sub("streamable[-_]?|local|remote", "", str(entry.get("type", "")).lower())
            or types[0]
        )
        if kind not in types:
            raise self._build_error(name, f"has an unsupported `type`. Use {types[0]}.")
        for key in sorted(entry.keys() - {"type", "description", "enabled", *defaults}):
            if _ESSENTIAL_FIELD.fullmatch(key) and entry[key] != ["*"]:
                remedy = (
                    f"Use only {', '.join(defaults)}, and limit tools in the harness's settings."
                )
                raise self._build_error(name, f"has the unsupported field {key!r}. {remedy}")
            log.warning("Ignoring the field %r of the MCP server %r.", key, name)
        server: Record = {"type": kind}
        for key, default in defaults.items():
            value = entry.get(key, default)
            texts: Any = value.values() if isinstance(value, dict) else value
            if type(value) is not type(default) or not all(
                isinstance(text, str | bool) and "\0" not in str(text) for text in texts
            ):
                raise self._build_error(name, f"needs {_KINDS[type(default)]} in `{key}`.")
            server[key] = self._expand(name, value)
        if kind == "stdio":  # In --folder, `npx` or `python -m` would load a sender's files.
            server["cwd"] = str(self.path.parent / server["cwd"])
        elif not re.match(r"https?://[^/\s]", server["url"]):
            raise self._build_error(name, "needs a `url` that starts with https:// or http://.")
        return server

    def _expand(self, name: str, value: Any) -> Any:
        def look_up(found: re.Match[str]) -> str:
            self.variables.add(found[1])
            if not os.environ.get(found[1]) and found[2] is None:
                problem = f"uses the variable {found[1]}. Set it, for example with --env-file."
                raise self._build_error(name, problem)
            return os.environ.get(found[1]) or found[2]

        if isinstance(value, dict):
            return {key: self._expand(name, text) for key, text in value.items()}
        if isinstance(value, list):
            return [self._expand(name, text) for text in value]
        if "${input:" in str(value):
            problem = "uses VS Code's ${input:...}. Write ${NAME}, and set NAME with --env-file."
            raise self._build_error(name, problem)
        return json.dumps(value) if isinstance(value, bool) else _VARIABLE.sub(look_up, value)

    @property
    def local_servers(self) -> dict[str, Record]:
        return {name: server for name, server in self.servers.items() if "command" in server}

    def check_files(self, folders: WritableFolders, environ: Mapping[str, str]) -> None:
        """Raise ConfigurationError if the file, or a server's code, is in the model's folders."""
        if folder := folders.find(self.path):
            raise ConfigurationError(
                f"--mcp-config {self.path} is in {folder}, so a sender could read its secrets or"
                " change its commands. Move it out of the folder."
            )
        for name, server in self.local_servers.items():
            what, cwd, own = f"the MCP server {name!r}", Path(server["cwd"]), server["env"]
            folders.check_path(f"The working folder of {what}", cwd, "Change its `cwd`.")
            for variable in own.keys() & SEARCH_PATHS:
                for entry in own[variable].split(os.pathsep):
                    folders.check_path(f"An entry in {variable} of {what}", cwd / entry)
            cleaned = folders.clean_environment({**environ, **own}, cwd)
            folders.check_command(what, shlex.join(_list_code_words(server)), cwd, cleaned)
            programs = (server["command"], cwd / server["command"])
            if not any(shutil.which(program, path=cleaned["PATH"]) for program in programs):
                log.warning("Cannot find the `command` of %s. Events wait until it exists.", what)

    def list_secrets(self) -> list[str]:
        """Return the words to keep out of the log, where a server's error could quote them."""
        texts = [os.environ.get(name, "") for name in self.variables]
        for server in self.servers.values():
            url = server.get("url", "")
            texts += [url, *re.split("[/?&:@]", url)[3:], *server.get("args", ())]
            texts += server["headers" if url else "env"].values()
        return re.findall(r"[^\s=]{8,}", " ".join(texts))

    def convert_for_claude(self) -> dict[str, Record]:
        """Return the servers for Claude Code, which gets them on its standard input."""
        servers, variable = dict(self.servers), "RESTANTE_MCP_SERVER"
        for name, server in self.local_servers.items():
            text = json.dumps(server).replace("$", "\\u0024")  # Nothing is expanded twice.
            servers[name] = {**_build_launcher(variable), "env": {variable: text}}
        return servers

    def convert_for_codex(self) -> tuple[dict[str, Record], dict[str, str]]:
        """Return Codex's `mcp_servers` setting, and environment variables with its secrets."""
        secrets: dict[str, str] = {}

        def hide(secret: str) -> str:
            secrets[variable := f"RESTANTE_MCP_SECRET_{len(secrets)}"] = secret
            return variable

        servers: dict[str, Record] = {}
        for name, server in self.servers.items():
            if server["type"] == "stdio":
                variable = hide(json.dumps(server))
                servers[name] = {
                    **_build_launcher(variable),
                    "env_vars": [variable, EVENT_ID_VARIABLE, PROJECT_VARIABLE],
                }
            elif server["type"] == "sse":
                raise self._build_error(name, "has the `type` sse, which Codex lacks. Use http.")
            elif self._has_secret(server["url"]):
                raise self._build_error(
                    name,
                    "seems to have a secret in its `url`, which other users could read in Codex's"
                    " command line. Move it to `headers`, or use a stdio server.",
                )
            else:
                headers = {header: hide(value) for header, value in server["headers"].items()}
                servers[name] = {"url": server["url"], "env_http_headers": headers}
            servers[name] |= {"required": True, "startup_timeout_sec": CONNECT_SECONDS}
        return servers, secrets

    def _has_secret(self, url: str) -> bool:
        used = {name: os.environ.get(name, "") for name in self.variables}
        return bool(_SECRET_URL.search(url)) or any(
            value in url and is_secret(name, value) for name, value in used.items()
        )


def _build_launcher(variable: str) -> Record:
    return {"command": sys.executable, "args": ["-I", mcp_launcher.__file__, variable]}


def _list_code_words(server: Record) -> list[str]:
    """Return a command without the folders that a server such as `mcp-server-git` works on."""
    words = [server["command"]]
    for word in server["args"]:
        flag, _, value = word.rpartition("=")
        is_data = (
            any(re.fullmatch(r"(?!-).*(mcp|server).*", Path(earlier).name) for earlier in words)
            and not _CODE_FLAG.fullmatch(flag or words[-1])
            and os.path.isdir(Path(server["cwd"], value))  # noqa: PTH112 - it accepts any text
        )
        words += [] if is_data else [word]
    return words
