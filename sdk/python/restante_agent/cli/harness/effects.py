"""Making sure that an approved tool call does what its question showed."""

from __future__ import annotations

import json
import os
import re
import shlex
from contextlib import suppress
from dataclasses import replace
from pathlib import Path

from restante_agent.cli.harness.base import READING_TOOLS, PermissionRequest
from restante_agent.cli.harness.process import Record

_PATH_FIELDS = ("file_path", "notebook_path", "path")
_CHANGED = "The files changed while this call waited for approval. Check them, and call again."


def bind_to_effects(request: PermissionRequest, folder: Path) -> PermissionRequest | None:
    """Return the request with its effects, or deny it if its path stands for another file.

    The new request's `allow` checks again, because hours can pass and all events share the folder.
    """
    if reason := _check_paths(request.tool, request.input, folder):
        request.deny(reason)
        return None
    effects = _describe_effects(request, folder)

    def allow(tool_input: Record) -> None:
        if reason := _check_paths(request.tool, tool_input, folder):
            request.deny(reason)
        elif _describe_effects(request, folder) != effects:
            request.deny(_CHANGED)
        else:
            request.allow(tool_input)

    return replace(request, allow=allow, effects=effects)


def _check_paths(tool: str, tool_input: Record, folder: Path) -> str | None:
    """Return the reason to deny a call, unless each of its paths is the file's only real name."""
    for text in filter(None, map(tool_input.get, _PATH_FIELDS)):
        # Claude Code trims a path and expands `~`.
        real = _resolve(folder / os.path.expanduser(str(text).strip()))  # noqa: PTH111 - it accepts an unknown user
        if real != folder / str(text):
            return f"This path leads to {real}. To ask for approval, call again with that path."
        with suppress(OSError):
            if tool not in READING_TOOLS and real.is_file() and real.stat().st_nlink > 1:
                return "This file is a hard link, so the call could also change another file."
    return None


def _describe_effects(request: PermissionRequest, folder: Path) -> tuple[str, ...]:
    """Return sentences about what the call's input does not show."""
    with suppress(OSError, ValueError):
        match request.input:
            case {"file_path": str(name)} if request.tool == "Write":
                size = (folder / name).stat().st_size
                return (f"The call replaces an existing file of {size:,} bytes.",)
            case {"file_path": str(name), "old_string": str(old), "replace_all": True}:
                count = (folder / name).read_text("utf-8", "replace").count(old)
                return (f"The call replaces every match in the file ({count:,}).",)
            case {"command": str(command)}:
                return _describe_links(command, folder)
    return ()


def _describe_links(command: str, folder: Path) -> tuple[str, ...]:
    words = re.split(r"""[\s;&|<>()`'"=]+""", command)
    with suppress(ValueError):
        words += shlex.split(command)
    paths = {word: folder / word for word in words if (folder / word).is_relative_to(folder)}
    return tuple(
        f"Through a symbolic link, {json.dumps(word)} leads to {json.dumps(str(real))}."
        for word, path in paths.items()
        if (real := _resolve(path)) != Path(os.path.normpath(path))
    )


def _resolve(path: Path) -> Path:
    with suppress(OSError, ValueError):
        return Path(os.path.realpath(path))
    return path
