"""The project that a tool's call is about."""

from __future__ import annotations

from collections.abc import Sequence

from mcp.server.mcpserver.exceptions import ToolError


def project_of(named: str | None, served: Sequence[str] | None) -> str:
    """The one that is named, else the only one that is served; among several none is guessed."""
    if named is not None:
        return named
    if served is not None and len(served) == 1:
        return served[0]
    raise ToolError("In which project? Next: the same tool with project.")
