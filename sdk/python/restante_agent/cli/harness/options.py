"""The options of `listen --harness`, and the checks that run before the first claim."""

from __future__ import annotations

import logging
import os
import re
import shlex
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, fields
from pathlib import Path
from typing import Any, Self

import click

from restante_agent.cli.env_file import get_env_files
from restante_agent.cli.harness.approvals import ApprovalInbox
from restante_agent.cli.harness.base import READING_TOOLS, Harness
from restante_agent.cli.harness.claude import ClaudeCode
from restante_agent.cli.harness.codex import Codex
from restante_agent.cli.harness.handler import HarnessHandler
from restante_agent.cli.harness.store import RecordStore
from restante_agent.cli.harness.writable import WritableFolders
from restante_agent.cli.options import Connection
from restante_agent.client import Client
from restante_agent.errors import TRANSIENT_ERRORS, ConfigurationError
from restante_agent.files import make_private_directory
from restante_agent.storage import check_state_directory, state_directory

log = logging.getLogger("restante_agent")

TIMEOUT_SECONDS = 30 * 60
APPROVAL_TIMEOUT_SECONDS = 12 * 60 * 60
MAX_APPROVAL_TIMEOUT_SECONDS = 20 * 60 * 60  # A claim ends after 24 hours.
_HARNESSES: dict[str, type[Harness]] = {"claude": ClaudeCode, "codex": Codex}
_FOLDER_FLAGS = ("--add-dir", "--cd", "-C")
_HARMLESS_ARGUMENT = re.compile(
    r"(-m|--(model|fallback-model|effort|max-[\w-]+|disallowed[\w-]+))=|(-c|--config)=model\w*="
)
_OPTIONS = (
    click.option(
        "--harness",
        type=click.Choice(list(_HARNESSES)),
        help="Run your installed Claude Code or Codex, and store its answer as the result.",
    ),
    click.option("--prompt", help="Instructions for the harness. The event follows them."),
    click.option(
        "--prompt-file",
        type=click.Path(exists=True, dir_okay=False, path_type=Path),
        help="File that contains the prompt.",
    ),
    click.option(
        "--folder",
        type=click.Path(exists=True, file_okay=False, resolve_path=True, path_type=Path),
        help="Folder that the harness works in. Default: an empty folder.",
    ),
    click.option(
        "--tools",
        metavar="LIST",
        help="Tools of the harness, such as Read,Grep,Edit for Claude Code or shell for Codex. "
        "Default: none.",
    ),
    click.option(
        "--harness-arg",
        multiple=True,
        metavar="ARG",
        help="Extra argument for the harness, as in --harness-arg=--model=sonnet. Can be repeated.",
    ),
    click.option(
        "--approvals",
        metavar="INBOX",
        help="Ask a person in this question inbox when Claude Code needs permission. By default, "
        "permission is denied.",
    ),
    click.option(
        "--approval-timeout",
        type=click.IntRange(1, MAX_APPROVAL_TIMEOUT_SECONDS),
        metavar="SECONDS",
        help="How long a person has to answer. Default: 12 hours.",
    ),
)


def harness_options(command: Callable[..., None]) -> Callable[..., None]:
    """Add the options that `HarnessOptions.take` reads."""
    for option in reversed(_OPTIONS):
        command = option(command)
    return command


@dataclass(frozen=True, slots=True)
class HarnessOptions:
    """The values of --harness and of the options that need it."""

    harness: str
    prompt: str | None
    prompt_file: Path | None
    folder: Path | None
    tools: str | None
    harness_arg: tuple[str, ...]
    approvals: str | None
    approval_timeout: int | None

    @classmethod
    def take(cls, options: dict[str, Any]) -> Self | None:
        """Remove these options from a command's arguments. Return None without --harness."""
        values = {field.name: options.pop(field.name) for field in fields(cls)}
        if values["harness"]:
            return cls(**values)
        for name, value in values.items():
            if value not in (None, ()):
                raise click.UsageError(f"--{name.replace('_', '-')} needs --harness.")
        return None

    def __post_init__(self) -> None:
        if (self.prompt is None) == (self.prompt_file is None):
            raise click.UsageError("--harness needs either --prompt TEXT or --prompt-file FILE.")
        if self.approvals is not None and self.harness != "claude":
            raise click.UsageError(
                "--approvals needs --harness claude, because `codex exec` cannot ask for permission."
            )
        if self.approvals is not None and not self.tools:
            raise click.UsageError("--approvals needs tools to approve, as in --tools Read,Edit.")
        if self.approval_timeout and self.approvals is None:
            raise click.UsageError("--approval-timeout needs --approvals.")

    def build_handler(
        self,
        connection: Connection,
        client: Client,
        environ: Mapping[str, str],
        timeout_seconds: float | None,
    ) -> HarnessHandler:
        """Return the handler. Raises ConfigurationError if it could not handle any event."""
        prompt = self._read_prompt()
        base_url = client.session.base_url
        state = state_directory(base_url, client.agent_id, connection.state_dir).resolve()
        env_files = get_env_files(click.get_current_context())
        homes = [harness.find_home(environ) for harness in _HARNESSES.values()]
        folder = self.folder or state / "workspace"
        added = [folder / value for flag, value in self._list_arguments() if flag in _FOLDER_FLAGS]
        folders = [folder, *(path.resolve() for path in added)]
        secrets = [path for path in (state, connection.secret_file, *env_files, *homes) if path]
        _check_secrets(folders, secrets)
        with check_state_directory(state):
            make_private_directory(state)
            make_private_directory(state / "workspace")
        writable = WritableFolders(folders if self._may_write() else [])
        for path in filter(None, (*secrets, connection.state_dir, connection.ca_file)):
            writable.check_path("A file with the listener's settings", Path(str(path)))
        self._check_inputs(writable, folder)
        harness = _HARNESSES[self.harness](
            folder=folder,
            tools=self._list_tools(),
            arguments=self.harness_arg,
            environ=environ,
            store=RecordStore(state / "conversations"),
            can_ask=self.approvals is not None,
            writable=writable,
        )
        harness.check()
        inbox = None
        if self.approvals is not None:
            seconds = self.approval_timeout or APPROVAL_TIMEOUT_SECONDS
            inbox = ApprovalInbox(client, self.approvals, seconds)
            # A service can start before the network does. Each run checks again.
            with suppress(*TRANSIENT_ERRORS):
                inbox.find()
        return HarnessHandler(harness, prompt, timeout_seconds or TIMEOUT_SECONDS, inbox)

    def _read_prompt(self) -> str:
        try:
            text = self.prompt_file.read_text("utf-8-sig") if self.prompt_file else self.prompt
        except (OSError, UnicodeDecodeError) as error:
            raise ConfigurationError(f"--prompt-file must be a UTF-8 text file: {error}") from error
        if not text or text.isspace():
            raise ConfigurationError("The prompt is empty. Say what to do with each event.")
        return text.strip()

    def _list_tools(self) -> list[str]:
        return (self.tools or "").replace(",", " ").split()

    def _list_arguments(self) -> list[tuple[str, str]]:
        """Return each --harness-arg as a flag and a value. A lone value gets the flag before it."""
        flag, pairs = "", []
        for argument in self.harness_arg:
            value = argument
            if argument.startswith("-"):
                flag, _, value = argument.partition("=")
            pairs.append((flag, value))
        return pairs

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


def _check_secrets(folders: list[Path], secrets: list[Path]) -> None:
    for folder in folders:
        for path in secrets:
            if path.resolve().is_relative_to(folder):
                raise ConfigurationError(
                    f"The harness's folder {folder} contains {path}, so a sender could read your"
                    " credentials. Choose a --folder that contains only the work."
                )
