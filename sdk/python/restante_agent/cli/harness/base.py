"""What Claude Code and Codex have in common: their options, and the outcome of a run."""

from __future__ import annotations

import json
import logging
import re
import shutil
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path
from typing import Any, ClassVar, TypeVar

from restante_agent.cli.child_process import ChildProcess
from restante_agent.cli.harness.process import HarnessProcess, Record
from restante_agent.cli.harness.store import RecordStore
from restante_agent.cli.harness.writable import WritableFolders
from restante_agent.errors import ConfigurationError

log = logging.getLogger("restante_agent")

T = TypeVar("T")

READING_TOOLS = ("Read", "Grep", "Glob", "WebSearch", "WebFetch")
"""The tools of Claude Code that change no file."""
VERSION_TIMEOUT_SECONDS = 60.0
EVENT_STATUSES = (400, 413, 422)
"""The HTTP statuses with which a provider rejects the content of a request."""
ACCOUNT_ERRORS = (
    "You have reached your specified|This organization has been disabled|Your credit balance"
    "|Budget has been exceeded|Invalid model name"
)
"""How messages begin that have status 400, but would be the same for any event."""


@dataclass(slots=True)
class Run:
    """What one process of a harness has reported so far.

    Attributes:
        conversation_id: Set when the harness has started or resumed the conversation.
        has_output: Whether the model has written anything or called a tool.
        answer: Set when the run has succeeded.
        error: The harness's latest error, unless it has recovered. It is never the model's text.
        is_outage: Whether any other event would have met the same error.
        resets_at: When a usage limit ends, in Unix seconds.
        denied_tools: The tools of which a call was denied. The model chose these names.

    """

    conversation_id: str | None = None
    has_output: bool = False
    last_message: str = ""
    answer: str | None = None
    error: str | None = None
    is_outage: bool = False
    resets_at: float | None = None
    has_ended: bool = False
    offered_tools: list[str] = field(default_factory=list)
    denied_tools: set[str] = field(default_factory=set)

    def note_output(self) -> None:
        self.has_output, self.error, self.is_outage = True, None, False

    def note_error(self, text: str, *, is_outage: bool) -> None:
        # A provider's URL can contain a key, and an error can quote one.
        self.error = re.sub(r"https?://[^\s)]+|\bsk-[\w*-]+", "[hidden]", text)
        self.is_outage = is_outage


@dataclass(frozen=True, slots=True)
class PermissionRequest:
    """A tool call that waits until either `allow` gets its input or `deny` gets a reason."""

    tool: str
    input: Record
    allow: Callable[[Record], None]
    deny: Callable[[str], None]
    effects: tuple[str, ...] = ()
    """Sentences for the question, about what the input does not show."""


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

    folder: Path
    tools: Sequence[str]
    arguments: Sequence[str]
    environ: Mapping[str, str]
    store: RecordStore
    can_ask: bool
    writable: WritableFolders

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
        for file in self.find_guard_hooks() if self.tools else ():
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

    def has_message(self, conversation_id: str, marker: str) -> bool:
        """Return whether a saved user message contains `marker`, and no summary has replaced it."""
        is_found = False
        try:
            for line in self._read_transcript(conversation_id):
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

    def _read_transcript(self, conversation_id: str) -> Iterator[bytes]:
        (path,) = self.find_home(self.environ).glob(self.transcript_pattern.format(conversation_id))
        with path.open("rb") as lines:
            yield from lines

    def find_denied_tools(self, run: Run) -> set[str]:
        """Return the tools of which a call was denied, after the process has ended."""
        return run.denied_tools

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
        self, message: str, conversation_id: str | None, variables: Mapping[str, str]
    ) -> HarnessProcess:
        """Start a process with more environment variables, and send it the user's message."""

    @abstractmethod
    def read(self, record: Record, run: Run, process: HarnessProcess) -> PermissionRequest | None:
        """Update `run` from a line of output, and return the request that it contains, if any."""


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
