"""What Claude Code and Codex have in common: their options, and the outcome of a run."""

from __future__ import annotations

import json
import os
import re
import shutil
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cache, cached_property
from pathlib import Path
from typing import Any, ClassVar, TypeVar

from restante_agent._internal.logs import log
from restante_agent.errors import ConfigurationError
from restante_agent.runner.harnesses.instructions import FolderInstructions
from restante_agent.runner.harnesses.mcp_config import McpConfig
from restante_agent.runner.harnesses.process import HarnessProcess, Record
from restante_agent.runner.harnesses.writable import WritableFolders
from restante_agent.runner.listener.child_process import ChildProcess
from restante_agent.runner.listener.environment import cut_at_secret
from restante_agent.runner.listener.record_store import RecordStore

T = TypeVar("T")

READING_TOOLS = ("Read", "Grep", "Glob", "WebSearch", "WebFetch")
"""The tools of Claude Code that change no file."""
VERSION_TIMEOUT_SECONDS = 60.0
MAX_STEP_LENGTH = 120
EVENT_STATUSES = (400, 413, 422)
"""The HTTP statuses with which a provider rejects the content of a request."""
ACCOUNT_ERRORS = (
    "You have reached your specified|This organization has been disabled|Your credit balance"
    "|Budget has been exceeded|Invalid model name"
)
"""How messages begin that have status 400, but would be the same for any event."""


@dataclass(slots=True)
class Usage:
    """What one process has used, without the conversation's earlier runs. None means unknown."""

    turns: int | None = None
    input_tokens: int | None = None
    output_tokens: int | None = None
    cost_usd: float | None = None

    def add(self, name: str, *values: object) -> None:
        """Add to a field, and ignore the values that are not plausible numbers."""
        for value in values:
            if isinstance(value, int | float) and 0 <= value < 10**12:
                setattr(self, name, (getattr(self, name) or 0) + value)


@dataclass(slots=True)
class Run:
    """What one process of a harness has reported so far.

    Attributes:
        conversation_id: Set when the harness has started or resumed the conversation.
        has_output: Whether the model has written anything or called a tool.
        messages: The model's texts for this event, including those of interrupted runs.
        message_id: The ID of Claude Code's latest message, which has one record for each block.
        is_cut: Whether that message reached the output limit, so that the next one continues it.
        answer: Set when the run has succeeded.
        error: The harness's latest error, unless it has recovered. It is never the model's text.
        is_outage: Whether any other event would have met the same error.
        resets_at: When a usage limit ends, in Unix seconds.
        denied_tools: The tools of which a call was denied. The model chose these names.
        steps: One line for each tool call.
        held_message: Claude Code's input, until its MCP servers have connected.
        earlier_cost: What Claude Code's conversation had cost before this run.
        transcript_offset: How many bytes of Codex's transcript are read, or from earlier runs.
        call_names: The tools that Codex has called, by call ID.
        unmatched_steps: For each step, how much more often Codex's output has it than its transcript.

    """

    conversation_id: str | None = None
    has_output: bool = False
    messages: list[str] = field(default_factory=list)
    message_id: str | None = None
    is_cut: bool = False
    answer: str | None = None
    error: str | None = None
    is_outage: bool = False
    resets_at: float | None = None
    has_ended: bool = False
    offered_tools: list[str] = field(default_factory=list)
    denied_tools: set[str] = field(default_factory=set)
    steps: list[str] = field(default_factory=list)
    usage: Usage = field(default_factory=Usage)
    is_over_budget: bool = False
    held_message: str | None = None
    earlier_cost: float | None = None
    transcript_offset: int = 0
    call_names: dict[str, str] = field(default_factory=dict)
    unmatched_steps: Counter[str] = field(default_factory=Counter)

    def note_output(self) -> None:
        self.has_output, self.error, self.is_outage = True, None, False

    def note_error(self, text: str, *, is_outage: bool) -> None:
        # A provider's URL can contain a key, and an error can quote one.
        self.error = re.sub(r"https?://[^\s)]+|\bsk-[\w*-]+", "[hidden]", text)
        self.is_outage = is_outage

    def note_unconnected(self, servers: Iterable[tuple[str, object]]) -> None:
        """Record an outage, given the name of each MCP server and a reason that has no secret."""
        names = ", ".join(f"{name} ({reason})" for name, reason in servers)
        text = f"An MCP server did not connect: {names}. Check it and its entry in --mcp-config."
        self.note_error(text, is_outage=True)


@dataclass(frozen=True, slots=True)
class PermissionRequest:
    """A tool call that waits until either `allow` gets its input or `deny` gets a reason."""

    tool: str
    input: Record
    allow: Callable[[Record], None]
    deny: Callable[[str], None]
    effects: Record = field(default_factory=lambda: {"text": ""})
    """The question's `text` and any `diff`, which say what the input does not show."""


@dataclass(frozen=True, kw_only=True, repr=False)
class Harness(ABC):
    """An installed coding agent, with the local options that it runs with."""

    program: ClassVar[str]
    title: ClassVar[str]
    home_variable: ClassVar[str]
    min_version: ClassVar[tuple[int, ...]]
    """The oldest tested version. An older one may silently ignore a restriction."""
    transcript_pattern: ClassVar[str]
    """Matches a conversation's file in the home folder, with its ID in place of `{}`."""
    instruction_files: ClassVar[tuple[tuple[str, ...], ...]]
    """Groups of paths in the folder. The first group that has any text is loaded."""
    rule_folders: ClassVar[tuple[str, ...]] = ()
    skill_folders: ClassVar[tuple[str, ...]]

    folder: Path
    tools: Sequence[str]
    arguments: Sequence[str]
    environ: Mapping[str, str]
    store: RecordStore
    can_ask: bool
    writable: WritableFolders
    secret_paths: Sequence[Path]
    """The real paths of the files and folders that the model must not read."""
    mcp: McpConfig | None = None
    folder_instructions: bool = False
    max_cost: float | None = None

    @property
    def servers(self) -> dict[str, Record]:
        return self.mcp.servers if self.mcp else {}

    @classmethod
    def find_home(cls, environ: Mapping[str, str]) -> Path:
        """Return the folder with the user's settings, login and transcripts."""
        return Path(environ.get(cls.home_variable) or Path.home() / f".{cls.program}")

    def check(self) -> None:
        """Raise ConfigurationError if the harness is missing, too old or has invalid settings."""
        path = self.program_path
        environ = self.writable.clean_environment(self.environ, self.folder)
        self.writable.check_harness(Path(path), environ)
        try:
            child = ChildProcess([path, "--version"], environ, stdin=b"")
        except OSError as error:
            raise ConfigurationError(
                f"Cannot start {path} ({error.strerror}). Install {self.title} again."
            ) from error
        code = child.wait(VERSION_TIMEOUT_SECONDS)
        version = re.search(r"(\d+)\.(\d+)\.(\d+)", child.output_text)
        if code != 0 or version is None:
            raise ConfigurationError(
                f"`{path} --version` printed no version. Install {self.title} again."
            )
        if tuple(map(int, version.groups())) < self.min_version:
            raise ConfigurationError(
                f"{self.title} {version[0]} is too old. Update {path} to version"
                f" {'.'.join(map(str, self.min_version))} or newer."
            )
        self.build_settings()
        for file in sorted(self.load_instructions().skipped):
            log.warning(
                "--folder-instructions leaves out %r. It loads only Markdown files that are inside"
                " the folder, and that your rules let the model read.",
                str(file),
            )
        for file in self.find_guard_hooks() if self.tools or self.mcp else ():
            log.warning(
                "The listener runs no hooks, so those in %s cannot block a tool call. Use deny"
                " rules for what they protect.",
                file,
            )

    @cached_property
    def program_path(self) -> str:
        """The program as it was found at the start. Links stay, because an update changes them."""
        if (path := shutil.which(self.program)) is None:
            raise ConfigurationError(
                f"Cannot find the program {self.program!r}. Install {self.title}, or add its"
                " folder to PATH."
            )
        return str(Path(path).absolute())

    def load_instructions(self) -> FolderInstructions:
        """Read the folder's instructions, which are empty without --folder-instructions."""
        if not self.folder_instructions:
            return FolderInstructions(self.folder)
        found = FolderInstructions(self.folder, self.list_unreadable())
        for names in self.instruction_files:
            for name in () if found.text else names:
                found.add_files(name)
        for name in self.rule_folders:
            found.add_files(name)
        can_read = not {"default", "Read", "shell"}.isdisjoint(self.tools)
        for name in self.skill_folders:
            found.add_skills(name, can_read=can_read)
        if not found.text:
            raise ConfigurationError(
                f"--folder-instructions found nothing that it may load in {self.folder}. Add"
                f" {self.instruction_files[0][0]} there as a regular file, or remove the option."
            )
        return found

    def _start_process(self, argv: Sequence[str], environ: Mapping[str, str]) -> HarnessProcess:
        secrets = self.mcp.list_secrets() if self.mcp else []
        return HarnessProcess(argv, environ, self.folder, secrets)

    def describe_step(self, tool: object, target: object = None) -> str:
        """Return one short line about a tool call, with paths relative to the folder."""
        text = f"{tool} {target or ''}".replace(f"{self.folder}{os.sep}", "")
        text = re.sub(
            r"(https?://)(?:[^\s/]*@)?([^\s/?]*)\S*", r"\1\2", text[: 4 * MAX_STEP_LENGTH]
        )
        text = cut_at_secret("".join(filter(str.isprintable, " ".join(text.split()))))
        return text if len(text) <= MAX_STEP_LENGTH else f"{text[: MAX_STEP_LENGTH - 1]}…"

    def has_message(self, conversation_id: str, marker: str) -> bool:
        """Return whether a saved user message contains `marker`, and no summary has replaced it."""
        is_found = False
        try:
            for line in self._find_transcript(conversation_id).read_bytes().splitlines():
                match json.loads(line):
                    case {"subtype": "compact_boundary"} | {"type": "compacted"}:
                        is_found = False
                    case {"isCompactSummary": True}:
                        pass
                    case {"message": {"role": "user"}} | {"payload": {"role": "user"}}:
                        is_found = is_found or marker.encode() in line
        except (OSError, ValueError, RecursionError):
            return False
        return is_found

    def _find_transcript(self, conversation_id: str) -> Path:
        (path,) = self.find_home(self.environ).glob(self.transcript_pattern.format(conversation_id))
        return path

    def finish(self, run: Run, process: HarnessProcess) -> None:  # noqa: B027 - optional
        """Add to `run` what the output did not say, after the process has ended."""

    @abstractmethod
    def list_unreadable(self) -> list[str]:
        """Return glob patterns for at least the absolute paths that the user's rules hide."""

    @abstractmethod
    def find_needed_variables(self) -> set[str]:
        """Return glob patterns for the variables that the user's settings make the harness read."""

    @abstractmethod
    def explain_denial(self, tool: str) -> str:
        """Return a sentence that names the options that would allow a tool's calls."""

    @abstractmethod
    def find_guard_hooks(self) -> list[Path]:
        """Return the files with hooks that could block a call in the user's own harness."""

    @abstractmethod
    def build_settings(self) -> tuple[Record, dict[str, str]]:
        """Return the settings and the environment for a run, with all of the user's restrictions.

        Raises:
            ConfigurationError: A file is invalid, a restriction cannot be applied, or a setting
                names a file that the model may change.

        """

    @abstractmethod
    def start(
        self, run: Run, message: str, conversation_id: str | None, variables: Mapping[str, str]
    ) -> HarnessProcess:
        """Start a process with more environment variables, and send it the user's message."""

    @abstractmethod
    def read(self, record: Record, run: Run, process: HarnessProcess) -> PermissionRequest | None:
        """Update `run` from a line of output, and return the request that it contains, if any."""


@cache
def find_repositories(folder: Path) -> tuple[Path, ...]:
    """Return the roots of all repositories around a folder, and of their main checkouts.

    A run can create or change a `.git`, so the search happens once and does not stop at the first.
    """
    roots = []
    for root in (path for path in (folder, *folder.parents) if (path / ".git").exists()):
        roots.append(root)
        with suppress(OSError, ValueError):
            git = root / (root / ".git").read_text("utf-8").removeprefix("gitdir:").strip()
            roots.append((git / (git / "commondir").read_text("utf-8").strip()).resolve().parent)
    return tuple(roots)


def read_settings_file(path: Path, parse: Callable[[str], Any]) -> Record:
    """Return the settings in a file that may be missing or empty."""
    try:
        text = path.read_text(encoding="utf-8-sig")
        return dict(parse(text)) if text.strip() else {}
    except (FileNotFoundError, NotADirectoryError):
        return {}
    except (OSError, TypeError, ValueError, RecursionError) as error:
        # Without the file, events could go to another provider than the user chose.
        raise ConfigurationError(f"Cannot read {path} ({error}). Repair the file.") from error


def get_setting(settings: Record, name: str, kind: type[T], path: Path) -> T:
    """Return a setting from the file at `path`, or an empty value if it is not set."""
    if not isinstance(value := settings.get(name, kind()), kind):
        expected = {"dict": "an object", "list": "a list", "str": "a string"}[kind.__name__]
        raise ConfigurationError(f"`{name}` in {path} must be {expected}. Repair the file.")
    return value


def has_guard_hooks(settings: Record) -> bool:
    """Return whether settings have a hook that can block a tool call."""
    match settings.get("hooks"):
        case {"PreToolUse": [_, *_]} | {"PermissionRequest": [_, *_]}:
            return True
    return False
