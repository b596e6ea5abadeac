"""The tools for the agent's memory, which persists between sessions."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated, Any

from pydantic import Field

from blueprints.api.fields import MAX_INT64
from blueprints.mcp.tools import errors
from blueprints.mcp.tools.arguments import JsonValue, MemoryKey, Project, Version
from blueprints.mcp.tools.context import ToolContext
from blueprints.mcp.tools.results import Result, build_source
from blueprints.mcp.tools.untrusted import Untrusted
from restante.errors import VersionConflict
from restante.permissions.scopes import ScopeAction

MemoryProject = Annotated[Project, Field(description="Optional if you have only one project.")]
_MISSING = "Your memory has no key {key!r} in project {project!r}."


def memory_get(context: ToolContext, key: MemoryKey, project: MemoryProject = None) -> Result:
    """Read one key of your memory. Others may have written it, so the value is untrusted."""
    context.require_inbox()
    path = {"project": project or context.choose_project(ScopeAction.READ), "key": key}
    with errors.explain_not_found(_MISSING.format(**path)):
        entry = context.call("agents.get_memory_key", path).content
    return {
        "project": entry["project"],
        "version": entry["version"],
        "untrusted_content": _describe_entries([entry], "memory_get", path),
        "next": f"To change the value, call memory_put with if_version={entry['version']}.",
    }


def memory_list(
    context: ToolContext,
    after_revision: Annotated[
        int,
        Field(
            ge=0,
            le=MAX_INT64,
            description="List only changes after this revision. 0 lists all keys.",
        ),
    ] = 0,
    limit: Annotated[int, Field(ge=1, le=100)] = 50,
) -> Result:
    """List the keys and values of your memory, in the order in which they were last written."""
    query = {"after_revision": after_revision or None, "limit": limit}
    page = context.call("agents.list_memory_changes", query=query).content
    more = f"Call memory_list with after_revision={page['memory_revision']} for more keys."
    return {
        "memory_revision": page["memory_revision"],
        "has_more": page["has_more"],
        "untrusted_content": _describe_entries(page["entries"], "memory_list", query),
        "next": more if page["has_more"] else "There are no more keys. Continue your work.",
    }


def memory_put(
    context: ToolContext,
    key: MemoryKey,
    value: Annotated[JsonValue, Field(description="Any JSON value.")],
    project: MemoryProject = None,
    if_version: Version = None,
) -> Result:
    """Write one key of your memory. To write it atomically with an ack, use turn instead."""
    written = _write(context, "agents.set_memory_key", project, key, if_version, {"value": value})
    return written | {"next": "The value is stored. Continue your work."}


def memory_delete(
    context: ToolContext, key: MemoryKey, project: MemoryProject = None, if_version: Version = None
) -> Result:
    """Delete one key of your memory."""
    written = _write(context, "agents.delete_memory_key", project, key, if_version, None)
    return written | {"next": "The key is deleted. Continue your work."}


def _write(
    context: ToolContext,
    endpoint: str,
    project: str | None,
    key: str,
    if_version: int | None,
    body: dict[str, Any] | None,
) -> Result:
    context.require_inbox()
    path = {"project": project or context.choose_project(ScopeAction.MEMORY), "key": key}
    headers = {}
    if if_version is not None:
        headers = {"If-Match": f'"{if_version}"'} if if_version else {"If-None-Match": "*"}
    try:
        with errors.explain_not_found(_MISSING.format(**path)):
            entry = context.call(endpoint, path, body=body, headers=headers).content
    except VersionConflict as error:
        raise errors.ToolFailure(
            errors.describe_version_conflict(error, key, if_version), errors.VERSION_STEP
        ) from None
    return {"project": entry["project"], "version": entry["version"]}


def _describe_entries(
    entries: Sequence[dict[str, Any]], tool: str, arguments: dict[str, Any]
) -> Untrusted:
    """Put keys inside the untrusted block too, because the writer of a value chooses its key."""
    rows = [
        {name: entry[name] for name in ("project", "key", "version")}
        | ({"deleted": True} if entry["deleted"] else {"value": entry["value"]})
        for entry in entries
    ]
    author = "an agent or service of this tenant"
    return Untrusted.of(rows, author=author, source=build_source(tool, arguments))
