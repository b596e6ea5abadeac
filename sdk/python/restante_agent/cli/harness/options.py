"""The options of `listen --harness`, and the checks that run before the first claim."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, fields
from pathlib import Path
from typing import Any, Self

import click

from restante_agent.cli.env_file import get_env_files
from restante_agent.cli.harness.approvals import ApprovalInbox
from restante_agent.cli.harness.base import Harness
from restante_agent.cli.harness.claude import ClaudeCode
from restante_agent.cli.harness.codex import Codex
from restante_agent.cli.harness.handler import HarnessHandler
from restante_agent.cli.harness.store import RecordStore
from restante_agent.cli.options import Connection
from restante_agent.client import Client
from restante_agent.errors import TRANSIENT_ERRORS, ConfigurationError
from restante_agent.files import make_private_directory
from restante_agent.storage import check_state_directory, state_directory

TIMEOUT_SECONDS = 30 * 60
APPROVAL_TIMEOUT_SECONDS = 12 * 60 * 60
MAX_APPROVAL_TIMEOUT_SECONDS = 20 * 60 * 60  # A claim ends after 24 hours.
_HARNESSES: dict[str, type[Harness]] = {"claude": ClaudeCode, "codex": Codex}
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
        self._check_folder(state, connection.secret_file, *env_files, *homes)
        with check_state_directory(state):
            make_private_directory(state)
            make_private_directory(state / "workspace")
        harness = _HARNESSES[self.harness](
            folder=self.folder or state / "workspace",
            tools=(self.tools or "").replace(",", " ").split(),
            arguments=self.harness_arg,
            environ=environ,
            store=RecordStore(state / "conversations"),
            can_ask=self.approvals is not None,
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

    def _check_folder(self, *secrets: Path | None) -> None:
        for path in secrets:
            if self.folder and path and path.resolve().is_relative_to(self.folder):
                raise ConfigurationError(
                    f"--folder {self.folder} contains {path}, so a sender could read your"
                    " credentials. Choose a folder that contains only the work."
                )
