"""What a hook can find out about the session of the harness that started it."""

from __future__ import annotations

import json
import os
import re
import select
import sys
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import IO
from uuid import UUID

from restante_agent.errors import ConfigurationError

_OWN_COMMAND = re.compile(r"restante[-_]agent\S* (wake|mcp)\b")


def is_headless_claude(environ: Mapping[str, str]) -> bool:
    """Return whether the hook runs under `claude -p` or an SDK, which wait for hooks to end."""
    return environ.get("CLAUDE_CODE_ENTRYPOINT", "").startswith("sdk")


def find_codex_thread(hook_input: bytes) -> UUID | None:
    """Return the thread in a Codex hook's JSON input, or None if it takes no queued messages.

    That is the case for `codex exec` and for a session without a transcript.

    Raises:
        ConfigurationError: The input does not come from a Codex hook.

    """
    try:
        fields = json.loads(hook_input)
        thread, transcript = UUID(fields["session_id"]), fields["transcript_path"]
    except (ValueError, KeyError, TypeError, AttributeError):
        raise ConfigurationError(
            "The input has no session_id and transcript_path. Use --hook codex only in a Codex hook."
        ) from None
    if transcript is None:
        return None
    try:
        with Path(transcript).open("rb") as file:
            source = json.loads(file.readline())["payload"]["source"]
    except (OSError, ValueError, KeyError, TypeError):
        return thread  # Codex does not promise this format. Assume an interactive session.
    return None if source == "exec" else thread


class Caller:
    """The process that started this one and reads `output`. With `is_parent`, its exit counts."""

    def __init__(self, output: IO[str], *, is_parent: bool) -> None:
        self._output = output
        self._has_parent_exited = _watch_parent() if is_parent else lambda: False

    def is_gone(self) -> bool:
        """Return whether the parent has exited, or nothing reads the output any more.

        A harness runs a hook through a shell, which survives if the harness is killed. The closed
        pipe shows that anyway.
        """
        if self._has_parent_exited():
            return True
        if sys.platform != "win32" and hasattr(select, "poll"):
            poll = select.poll()
            poll.register(self._output, select.POLLOUT)
            return any(events & (select.POLLHUP | select.POLLERR) for _, events in poll.poll(0))
        return False


def _watch_parent() -> Callable[[], bool]:
    """Return a function that says whether the parent process has exited."""
    if sys.platform != "win32":
        parent = os.getppid()
        return lambda: os.getppid() != parent
    import psutil  # noqa: PLC0415 - slow to import, and needed only on Windows

    # On Windows, an orphan keeps its parent's ID. Shells and launchers stay between the harness and
    # this process, and each of them repeats this command.
    ancestors = []
    with suppress(psutil.Error):
        for ancestor in psutil.Process().parents():
            ancestors.append(ancestor)
            if not _OWN_COMMAND.search(" ".join(ancestor.cmdline())):
                break
    return lambda: not all(ancestor.is_running() for ancestor in ancestors)
