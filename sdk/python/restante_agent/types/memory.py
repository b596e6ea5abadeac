"""The entries of an agent's memory, and changes to them."""

from __future__ import annotations

from dataclasses import KW_ONLY, dataclass
from datetime import datetime
from typing import Any

from restante_agent.types.decoding import ApiObject, ListResult


@dataclass(frozen=True, slots=True, kw_only=True)
class MemoryEntry(ApiObject):
    """A memory key and its value. If `deleted` is true, this version deleted the key.

    Versions are unique within an agent's memory, and a higher version is always newer.
    """

    project: str
    key: str
    version: int
    value: Any = None
    deleted: bool = False
    updated_at: datetime | None = None

    def with_value(self, value: Any) -> MemoryWrite:
        """Return a write for a `Turn`, which fails if the key has changed since it was read."""
        return MemoryWrite(self.key, value, if_version=self.version, project=self.project)


@dataclass(frozen=True, slots=True, kw_only=True)
class MemoryChanges(ListResult[MemoryEntry]):
    """Changed keys, oldest write first. Request the next page after `memory_revision`."""

    _list_field = "entries"

    entries: tuple[MemoryEntry, ...]
    memory_revision: int
    has_more: bool = False


@dataclass(frozen=True, slots=True)
class MemoryWrite:
    """A memory write in a turn. A `value` of None deletes the key.

    With `if_version`, the key must be at that version. 0 means that the key must not exist.
    The default `project` is the handled event's, or else the agent's.
    """

    key: str
    value: Any
    _: KW_ONLY
    if_version: int | None = None
    project: str | None = None

    def as_json(self) -> dict[str, Any]:
        """Return the write as it appears in the request body."""
        options = {"project": self.project, "if_version": self.if_version}
        given = {name: value for name, value in options.items() if value is not None}
        return {"key": self.key, "value": self.value, **given}
