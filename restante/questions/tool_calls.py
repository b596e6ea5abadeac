"""Describe the tool call in a `tool.approval` question, from the proposal that will be run."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import PurePosixPath, PureWindowsPath
from typing import Any, NamedTuple

MAX_TARGET_LENGTH = 120
_PATH_FIELDS = ("file_path", "notebook_path", "path")
_ACTIONS = {
    "Bash": ("run", "a command", ""),
    "Edit": ("edit", "a file", "file_path"),
    "Glob": ("search", "files", "path"),
    "Grep": ("search", "files", "path"),
    "NotebookEdit": ("edit", "a notebook", "notebook_path"),
    "Read": ("read", "a file", "file_path"),
    "WebFetch": ("fetch", "a URL", "url"),
    "WebSearch": ("search", "the web", ""),
    "Write": ("write", "a file", "file_path"),
}
"""For each tool, a verb, its object, and the argument that can take the object's place."""


class CallSentence(NamedTuple):
    """The words after "wants to". `target` is untrusted, and shows all of the argument `field`."""

    action: str
    target: str = ""
    field: str = ""


@dataclass(frozen=True, slots=True)
class ToolCall:
    """A call that the agent `asker` wants to make in `folder`. A model chose the arguments."""

    asker: str
    tool: str
    folder: str
    arguments: Mapping[str, Any]
    diff: str | None = None
    """The change to the real file, which the listener computed."""

    @property
    def sentence(self) -> CallSentence:
        """The call in a few words. A long target is left out, because a part of it could mislead."""
        if self.tool.startswith("mcp__"):
            return CallSentence("use the MCP tool", self.tool[5:].replace("__", ": ", 1))
        if self.tool not in _ACTIONS:
            return CallSentence("use the tool", self.tool)
        verb, noun, field = _ACTIONS[self.tool]
        target = self._get_text(field) if field else ""
        if target and field in _PATH_FIELDS:
            target = self._make_relative(target) or target
        if 0 < len(target) <= MAX_TARGET_LENGTH and target.isprintable():
            return CallSentence(verb, target, field)
        return CallSentence(f"{verb} {noun}")

    @property
    def is_built_in(self) -> bool:
        """Whether the tool is one of a coding agent's own, whose arguments are code and paths."""
        return self.tool in _ACTIONS

    @property
    def changes_file(self) -> bool:
        """Whether the tool is one for which a listener computes the `diff`."""
        return self.tool in ("Edit", "NotebookEdit", "Write")

    @property
    def leaves_folder(self) -> bool:
        """Whether a path argument is not plainly inside the folder."""
        return not all(self._make_relative(self._get_text(field)) for field in _PATH_FIELDS)

    def _get_text(self, field: str) -> str:
        return value if isinstance(value := self.arguments.get(field), str) else ""

    def _make_relative(self, text: str) -> str | None:
        folder = (PurePosixPath if self.folder.startswith("/") else PureWindowsPath)(self.folder)
        path = folder / text
        # Claude Code trims a path and expands `~`. `relative_to` is slow for very deep paths.
        if text[:1].isspace() or text.startswith("~") or ".." in path.parts:
            return None
        start, rest = path.parts[: len(folder.parts)], path.parts[len(folder.parts) :]
        return ("/".join(rest) or ".") if start == folder.parts else None
