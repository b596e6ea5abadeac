"""What Claude Code and Codex have in common: their options, and the outcome of a run."""

from __future__ import annotations

import json
import re
import shutil
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, ClassVar

from restante_agent.cli.child_process import ChildProcess
from restante_agent.cli.harness.process import HarnessProcess, Record
from restante_agent.cli.harness.store import RecordStore
from restante_agent.errors import ConfigurationError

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

    """

    conversation_id: str | None = None
    has_output: bool = False
    last_message: str = ""
    answer: str | None = None
    error: str | None = None
    is_outage: bool = False
    resets_at: float | None = None
    has_ended: bool = False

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

    @classmethod
    def find_home(cls, environ: Mapping[str, str]) -> Path:
        """Return the folder with the user's settings, login and transcripts."""
        return Path(environ.get(cls.home_variable) or Path.home() / f".{cls.program}")

    def check(self) -> None:
        """Raise ConfigurationError if the harness is missing, too old or has invalid settings."""
        path = self.find_program()
        try:
            child = ChildProcess([path, "--version"], self.environ, stdin=b"")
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
        self.read_user_settings()

    def find_program(self) -> str:
        """Return an absolute path, so that a file in the folder cannot replace the program."""
        if (path := shutil.which(self.program)) is None:
            raise ConfigurationError(
                f"Cannot find the program {self.program!r}. Install {self.title}, or add its"
                " folder to PATH."
            )
        return str(Path(path).absolute())

    def has_message(self, conversation_id: str, marker: str) -> bool:
        """Return whether a saved user message contains `marker`, and no summary has replaced it."""
        is_found, pattern = False, self.transcript_pattern.format(conversation_id)
        try:
            (path,) = self.find_home(self.environ).glob(pattern)
            with path.open("rb") as lines:
                for line in lines:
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

    @abstractmethod
    def read_user_settings(self) -> Record:
        """Return the user's own settings. Raises ConfigurationError if they are invalid."""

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
    except FileNotFoundError:
        return {}
    except (OSError, TypeError, ValueError) as error:
        # Without the file, events could go to another provider than the user chose.
        raise ConfigurationError(f"Cannot read {path} ({error}). Repair the file.") from error
