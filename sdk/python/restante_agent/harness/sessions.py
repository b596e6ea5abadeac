"""What a hook can find out about the session of the harness that started it."""

from __future__ import annotations

import json
import os
import select
import sys
from collections.abc import Mapping
from pathlib import Path
from uuid import UUID

from restante_agent.errors import ConfigurationError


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
    """The process that started this one. With `is_parent`, its exit counts as gone."""

    def __init__(self, *, is_parent: bool) -> None:
        self._parent = os.getppid() if is_parent else None

    def is_gone(self) -> bool:
        """Return whether the parent has exited, or nothing reads stderr any more.

        A harness runs a hook through a shell, which survives if the harness is killed. The closed
        pipe shows that anyway.
        """
        if self._parent not in (None, os.getppid()):
            return True
        if sys.platform == "win32":
            return False
        poll = select.poll()
        poll.register(2, select.POLLOUT)
        return any(events & (select.POLLHUP | select.POLLERR) for _, events in poll.poll(0))
