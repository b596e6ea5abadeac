"""Read and write an agent's memory."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from restante_agent._internal.http import Request
from restante_agent.errors import NotFound
from restante_agent.resources.base import (
    DEFAULT_PROJECT,
    Call,
    build_get,
    build_parser,
    get_scope,
    quote_segment,
)
from restante_agent.resources.endpoints import Mode, Resource, endpoint
from restante_agent.types import MemoryChanges, MemoryEntry

_NO_DEFAULT: Any = object()


class Memory(Resource[Mode]):
    """The agent's key-value memory."""

    @endpoint
    def get(
        self, key: str, *, default: Any = _NO_DEFAULT, project: str | None = None
    ) -> Call[MemoryEntry]:
        """Return an entry of the agent's own memory.

        >>> client.memory.get("count", default=0).value

        Args:
            key: The key.
            default: If the key does not exist, return an entry with this value and version 0.
            project: The key's project. The default is the handled event's, or else the agent's.

        Raises:
            NotFound: The key does not exist, and there is no `default`.

        """

        def build_default(error: NotFound) -> MemoryEntry | None:
            # Only the error for a missing key names the project.
            if default is _NO_DEFAULT or (slug := error.member("project")) is None:
                return None
            return MemoryEntry(project=slug, key=key, value=default, version=0)

        request = build_get(self._key_path(None, self.session.choose_project(project), key))
        return Call(request, build_parser(MemoryEntry), if_missing=build_default)

    @endpoint
    def put(
        self,
        key: str,
        value: Any,
        *,
        project: str | None = None,
        if_version: int | None = None,
        agent_id: str | None = None,
        notify: bool = False,
    ) -> Call[MemoryEntry]:
        """Set a memory key and return the new entry.

        >>> client.memory.put("count", 1).version

        Args:
            key: The key.
            value: Any JSON value of up to 256 KiB. None stores null and does not delete the key.
            project: The key's project. The default is the handled event's, or else this client's.
            if_version: Write only if the key is at this version. 0 means that it must not exist.
            agent_id: The name or ID of another agent to write to, with the ``peer_memory`` grant.
            notify: Send the agent an event, even for a write to its own memory.

        Raises:
            VersionConflict: The key is at another version. After a retry, that may be your write.

        """
        return self._write(
            "PUT", project, key, {"value": value}, if_version, agent_id, notify=notify
        )

    @endpoint
    def patch(
        self,
        key: str,
        merge: Mapping[str, Any],
        *,
        project: str | None = None,
        if_version: int | None = None,
        agent_id: str | None = None,
        notify: bool = False,
    ) -> Call[MemoryEntry]:
        """Apply a JSON merge patch (RFC 7396) to a key. The options are those of `memory.put`.

        Raises:
            VersionConflict: The key is at another version. After a retry, that may be your write.
            PayloadTooLarge: The patch or the merged value exceeds 256 KiB.

        """
        return self._write(
            "PATCH", project, key, {"merge": merge}, if_version, agent_id, notify=notify
        )

    @endpoint
    def delete(
        self,
        key: str,
        *,
        project: str | None = None,
        if_version: int | None = None,
        agent_id: str | None = None,
        notify: bool = False,
    ) -> Call[MemoryEntry]:
        """Delete a key, or raise NotFound. The options are those of `memory.put`."""
        return self._write("DELETE", project, key, None, if_version, agent_id, notify=notify)

    @endpoint
    def list(
        self,
        after_revision: int | None = None,
        *,
        limit: int | None = None,
        projects: Sequence[str] | None = None,
    ) -> Call[MemoryChanges]:
        """Return a page of the keys that changed after a revision, including deleted keys.

        Raises:
            RevisionGone: The revision is too old. Fetch the state again.

        """
        path = self._path("memory")
        request = build_get(path, after_revision=after_revision, limit=limit, projects=projects)
        return Call(request, build_parser(MemoryChanges))

    def _key_path(self, agent_id: str | None, project: str | None, key: str) -> str:
        slug = quote_segment(DEFAULT_PROJECT if project is None else project, "project")
        return self._path(f"memory/{slug}/{quote_segment(key, 'key')}", agent_id)

    def _write(
        self,
        method: str,
        project: str | None,
        key: str,
        body: Mapping[str, Any] | None,
        if_version: int | None,
        agent_id: str | None,
        *,
        notify: bool,
    ) -> Call[MemoryEntry]:
        project = self.session.choose_project(project)
        headers: dict[str, str] = {}
        if if_version is not None:
            headers = {"if-match": f'"{if_version}"'} if if_version else {"if-none-match": "*"}
        owner = agent_id or self.session.agent_id
        is_own = owner in ("me", self.session.credentials.principal_id)
        # The response has the value only if the token may read it.
        own_scope = f"{get_scope(project, 'memory')} {get_scope(project, 'read')}?"
        request = Request(
            method=method,
            path=self._key_path(agent_id, project, key),
            query=(("notify", "true"),) if notify else (),
            body=body,
            headers=headers,
            scope=own_scope if is_own else get_scope(project, "peer_memory"),
        )
        return Call(request, build_parser(MemoryEntry))
