"""The tools for the agent's memory, which persists between sessions."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from blueprints.mcp.tools import arguments, errors
from blueprints.mcp.tools.context import ToolContext
from blueprints.mcp.tools.leases import load_event
from blueprints.mcp.tools.results import Result, build_source
from blueprints.model_text.untrusted import Untrusted
from restante.errors import NotFound, VersionConflict
from restante.permissions.scopes import ScopeAction


def memory_get(
    context: ToolContext,
    key: arguments.MemoryKey | None = None,
    lease: str | None = None,
    project: arguments.Project = None,
    after: arguments.After = 0,
    limit: arguments.Limit = 50,
) -> Result:
    """Read a key of your memory, which outlasts this session. Without `key`, list keys and values."""
    project = _find_project(context, project, lease)
    if key is None:
        return _list_entries(context, project, after, limit)
    path = {"project": project or context.choose_project(ScopeAction.READ), "key": key}
    try:
        entries = [context.call("agents.get_memory_key", path).content]
    except NotFound:
        entries = []
    version, missing = (entries[0]["version"], "") if entries else (0, "The key does not exist. ")
    return {
        "project": path["project"],
        "version": version,
        "untrusted_content": _describe_entries(entries, path),
        "next": f"{missing}To set the value, call memory_put with if_version={version}.",
    }


def _list_entries(context: ToolContext, project: str | None, after: int, limit: int) -> Result:
    query = {"projects": project, "after_revision": after or None, "limit": limit}
    page = context.call("agents.list_memory_changes", query=query).content
    given = {"project": project, "after": after, "limit": limit}
    last = "There are no more keys." if after or page["entries"] else "Your memory has no keys."
    more = f"Call memory_get with after={page['memory_revision']} for more keys."
    return {
        "memory_revision": page["memory_revision"],
        "untrusted_content": _describe_entries(page["entries"], given),
        "next": more if page["has_more"] else last,
    }


def memory_put(
    context: ToolContext,
    key: arguments.MemoryKey,
    value: arguments.MemoryValue = None,
    lease: str | None = None,
    project: arguments.Project = None,
    if_version: arguments.Version = None,
) -> Result:
    """Save or delete a key of your memory."""
    project = _find_project(context, project, lease)
    path = {"project": project or context.choose_project(ScopeAction.MEMORY), "key": key}
    headers, version = {}, 0
    if if_version is not None:
        headers = {"If-Match": f'"{if_version}"'} if if_version else {"If-None-Match": "*"}
    try:
        if value is None:
            with suppress(NotFound):
                context.call("agents.delete_memory_key", path, headers=headers)
        else:
            put = context.call(
                "agents.set_memory_key", path, body={"value": value}, headers=headers
            )
            version = put.content["version"]
    except VersionConflict as error:
        raise errors.ToolFailure(
            errors.describe_version_conflict(error, key, if_version), errors.VERSION_STEP
        ) from None
    step = f"The key is {'saved' if version else 'deleted'}."
    return {"project": path["project"], "version": version, "next": step}


def _find_project(context: ToolContext, project: str | None, lease: str | None) -> str | None:
    """Return the project that a call names, directly or through a lease."""
    context.require_inbox()
    event = {} if lease is None else load_event(context, lease)
    return project or event.get("project")


def _describe_entries(entries: Sequence[dict[str, Any]], given: dict[str, Any]) -> Untrusted | None:
    """Put keys inside the untrusted block too, because the writer of a value chooses its key."""
    rows = [
        {name: entry[name] for name in ("project", "key", "version")}
        | ({"deleted": True} if entry["deleted"] else {"value": entry["value"]})
        for entry in entries
    ]
    return Untrusted.of(rows, source=build_source("memory_get", given)) if rows else None
