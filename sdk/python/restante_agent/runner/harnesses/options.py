"""The options of `listen --harness`, and the checks that run before the first claim."""

from __future__ import annotations

import math
import os
import re
import shlex
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, fields, replace
from pathlib import Path
from typing import Any, Self

from restante_agent._connection import ConnectionSettings
from restante_agent._internal.checks import OptionError
from restante_agent._internal.files import make_private_directory
from restante_agent._internal.logs import log
from restante_agent._internal.state_directory import (
    check_state_directory,
    state_directory,
    state_root,
)
from restante_agent.client import Client
from restante_agent.errors import ConfigurationError
from restante_agent.protocol.network import remove_headers
from restante_agent.runner.harnesses.arguments import check_arguments, pair_arguments
from restante_agent.runner.harnesses.base import READING_TOOLS, Harness
from restante_agent.runner.harnesses.claude import ClaudeCode
from restante_agent.runner.harnesses.codex import Codex
from restante_agent.runner.harnesses.handler import HarnessHandler
from restante_agent.runner.harnesses.mcp_config import McpConfig
from restante_agent.runner.harnesses.review import TOOLS, PullRequestReviewer, Repository
from restante_agent.runner.harnesses.writable import WritableFolders
from restante_agent.runner.listener.environment import select_harness_variables
from restante_agent.runner.listener.questions import ApprovalInbox
from restante_agent.runner.listener.record_store import RecordStore

HARNESSES: dict[str, type[Harness]] = {"claude": ClaudeCode, "codex": Codex}
_FOLDER_FLAGS = ("--add-dir", "--cd", "-C")
_SECRET_FILE_VARIABLES = (
    "AWS_SHARED_CREDENTIALS_FILE",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "CLAUDE_CODE_CLIENT_KEY",
    "GH_CONFIG_DIR",
    "GOOGLE_APPLICATION_CREDENTIALS",
)
_HARMLESS_ARGUMENT = re.compile(
    r"(-m|--(model|fallback-model|effort|max-[\w-]+|disallowed[\w-]+))=|(-c|--config)=model\w*="
)


@dataclass(frozen=True, slots=True)
class HarnessOptions:
    """The values of --harness and of the options that need it."""

    harness: str
    prompt: str | None
    prompt_file: Path | None
    review: Repository | None
    trust: tuple[str, ...]
    folder: Path | None
    tools: str | None
    mcp_config: Path | None
    folder_instructions: bool | None
    max_cost: float | None
    harness_arg: tuple[str, ...]

    @classmethod
    def take(cls, options: dict[str, Any]) -> Self | None:
        """Remove these options from a command's arguments. Return None without --harness."""
        values = {field.name: options.pop(field.name) for field in fields(cls)}
        if values["harness"]:
            return cls(**values)
        for name, value in values.items():
            if value not in (None, ()):
                raise OptionError(f"--{name.replace('_', '-')} needs --harness.")
        return None

    def __post_init__(self) -> None:
        check_arguments(self.harness, self.harness_arg)
        self._check_max_cost()
        if self.trust and not self.review:
            raise OptionError("--trust needs --review OWNER/REPO.")
        if self.review and (self.folder or self.folder_instructions):
            raise OptionError(
                "--review uses its own folder, and does not trust a pull request's instructions."
                " Remove --folder and --folder-instructions, and pass your rules in --prompt-file."
            )
        if self.folder_instructions and self.folder is None:
            raise OptionError("--folder-instructions needs --folder DIR.")
        has_both = self.prompt is not None and self.prompt_file is not None
        has_neither = self.prompt is None and self.prompt_file is None
        if has_both or (has_neither and not self.review):
            raise OptionError("--harness needs either --prompt TEXT or --prompt-file FILE.")

    @property
    def can_ask(self) -> bool:
        """Whether the harness has tools for which it can ask permission."""
        return self.harness == "claude" and bool(self.tools or self.mcp_config)

    def build_handler(
        self,
        connection: ConnectionSettings,
        client: Client,
        environ: Mapping[str, str],
        timeout_seconds: float,
        *,
        inbox: ApprovalInbox | None,
        hide_tokens: bool,
        env_files: Iterable[Path],
    ) -> HarnessHandler:
        """Return the handler. Raises ConfigurationError if it could not handle any event."""
        prompt = self._read_prompt()
        base_url = client.session.base_url
        state = state_directory(base_url, client.agent_id, connection.state_dir).resolve()
        environ = remove_headers(environ)
        folder = self.folder or state / "workspace"
        added = [folder / value for flag, value in self._list_arguments() if flag in _FOLDER_FLAGS]
        folders = [folder, *(path.resolve() for path in added)]
        secrets = [state, *_list_secrets(connection, environ), *env_files]
        _check_secrets(folders, secrets)
        with check_state_directory(state):
            make_private_directory(state)
            make_private_directory(state / "workspace")
        if mcp := McpConfig.read(self.mcp_config) if self.mcp_config else None:
            mcp.check_files(WritableFolders(folders), environ)
        may_write = self._may_write() or (mcp and mcp.local_servers and self.folder)
        writable = WritableFolders(folders if may_write else [])
        for path in filter(None, (*secrets, connection.ca_file)):
            writable.check_path("A file with the listener's settings", Path(str(path)))
        self._check_inputs(writable, folder)
        harness = HARNESSES[self.harness](
            folder=folder,
            tools=self._list_tools(),
            mcp=mcp,
            folder_instructions=bool(self.folder_instructions),
            max_cost=self.max_cost,
            arguments=self.harness_arg,
            environ=environ,
            store=RecordStore(state / "conversations"),
            can_ask=inbox is not None,
            writable=writable,
            secret_paths=[path.resolve() for path in (*secrets, self.mcp_config) if path],
        )
        if hide_tokens:
            own = select_harness_variables(self.harness, environ, harness.find_needed_variables())
            harness = replace(harness, environ=own)
        harness.check()
        return HarnessHandler(harness, prompt, timeout_seconds, inbox)

    def add_review(
        self, handler: HarnessHandler, client: Client, environ: Mapping[str, str]
    ) -> HarnessHandler | PullRequestReviewer:
        """Wrap the handler for --review, whose Git gets `environ`. Otherwise, return it as it is."""
        if self.review is None:
            return handler
        environ = handler.harness.writable.clean_environment(environ, Path.cwd())
        return PullRequestReviewer(handler, client, self.review, self.trust, environ)

    def _check_max_cost(self) -> None:
        if self.max_cost is None:
            return
        if self.harness != "claude":
            raise OptionError(
                "--max-cost needs --harness claude, because Codex reports no cost. Limit a run"
                " with --timeout instead."
            )
        if not 0 < self.max_cost < math.inf:
            raise OptionError(
                f"--max-cost is {self.max_cost:g}. Use an amount above 0, such as 2.50."
            )
        if "--max-budget-usd" in dict(self._list_arguments()):
            raise OptionError("--harness-arg=--max-budget-usd overrides --max-cost. Remove it.")

    def _read_prompt(self) -> str:
        try:
            text = self.prompt_file.read_text("utf-8-sig") if self.prompt_file else self.prompt
        except (OSError, UnicodeDecodeError) as error:
            raise ConfigurationError(f"--prompt-file must be a UTF-8 text file: {error}") from error
        if text is None:  # --review has its own prompt.
            return ""
        if not text.strip():
            raise ConfigurationError("The prompt is empty. Say what to do with each event.")
        return text.strip()

    def _list_tools(self) -> list[str]:
        default = TOOLS[self.harness] if self.review else ""
        return (self.tools or default).replace(",", " ").split()

    def _list_arguments(self) -> list[tuple[str, str]]:
        return pair_arguments(self.harness_arg)

    def _may_write(self) -> bool:
        """Return True unless the options are known to let the harness change nothing."""
        arguments = ["=".join(pair) for pair in self._list_arguments()]
        if self.harness == "codex":
            return not all(map(_HARMLESS_ARGUMENT.match, arguments))
        return not {*self._list_tools()} <= {*READING_TOOLS} or not all(
            _HARMLESS_ARGUMENT.match(a) or a.startswith(("--allowed", "--add-dir"))
            for a in arguments
        )

    def _check_inputs(self, writable: WritableFolders, folder: Path) -> None:
        writable.check_python()
        if self.prompt_file:
            writable.check_path("--prompt-file", self.prompt_file)
        for flag, value in self._list_arguments():
            if (
                re.search(r"(config|file|plugin-dir|schema|^-c)$", flag)
                and "permissions." not in value
            ):
                writable.check_command(f"--harness-arg={flag}", shlex.quote(value), folder, {})
        for entry in os.get_exec_path():
            if writable.find(Path(entry)):
                log.warning("Leaving %r out of PATH, because the model may change it.", entry)


def _list_secrets(connection: ConnectionSettings, environ: Mapping[str, str]) -> list[Path]:
    """Return the files and folders with the credentials of the listener and of its programs."""
    paths = (
        state_root(connection.state_dir),
        connection.secret_file,
        *(harness.find_home(environ) for harness in HARNESSES.values()),
        Path.home() / ".claude.json",
        *map(environ.get, _SECRET_FILE_VARIABLES),
    )
    return [Path(path) for path in paths if path]


def _check_secrets(folders: list[Path], secrets: list[Path]) -> None:
    for folder in folders:
        for path in secrets:
            if path.resolve().is_relative_to(folder):
                raise ConfigurationError(
                    f"The harness's folder {folder} contains {path}, so a sender could read your"
                    " credentials. Choose a --folder that contains only the work."
                )
