"""The project that a tool's call is about."""

from __future__ import annotations

from collections.abc import Sequence

from restante_agent.mcp.advice import ToolFailure


def project_of(named: str | None, served: Sequence[str] | None) -> str:
    """The one that is named, else the only one that is served; among several none is guessed."""
    if named is not None:
        return named
    if served is not None and len(served) == 1:
        return served[0]
    raise ToolFailure(
        "The project argument is required, because the MCP server has no single default project.",
        "Call the same tool with project.",
    )
