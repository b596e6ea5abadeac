"""Find what a tool has changed in its run's context. A replay skips the tool, and would lose that."""

from __future__ import annotations

import dataclasses
from collections import deque
from collections.abc import Collection, Hashable, Mapping, Sequence
from datetime import date, time, timedelta
from enum import Enum
from functools import cached_property, lru_cache
from heapq import heappop, heappush
from itertools import islice
from numbers import Number
from pathlib import PurePath
from types import NoneType, SimpleNamespace
from typing import Any, NamedTuple
from uuid import UUID

MAX_VALUES = 10_000
_MAX_LISTED = 10
_SCALARS = (NoneType, str, bytes, Number, date, time, timedelta, Enum, PurePath, UUID)
_COMMON_SCALARS = frozenset({NoneType, str, bool, int, float})
"""Most values have one of these types. `isinstance` is slow, because `Number` is abstract."""
_COLLECTIONS = (dict, list, tuple, deque, set, frozenset)

Path = tuple[Hashable, ...]
Values = dict[Path, object]


@dataclasses.dataclass(slots=True)
class _Container:
    """Stands for a value whose items have their own paths. Only a list or a set has a `length`."""

    length: int | None
    is_whole: bool = dataclasses.field(default=False, compare=False)


class _Layout(NamedTuple):
    """What all instances of a class have in common. Finding that costs more than reading one."""

    is_record: bool
    is_client: bool
    slots: list[str]
    cached_properties: list[str]


def read_values(context: object) -> Values:
    """Return a context's values by their paths. Small containers come first, because of the limit."""
    values: Values = {}
    waiting: list[tuple[int, int, Path, _Container, Collection[Any]]] = []
    seen: set[int] = set()

    def add(path: Path, value: object) -> None:
        if (items := _get_items(value, is_context=not path)) is None:
            values[path] = value
            return
        values[path] = container = _Container(None if isinstance(items, dict) else len(items))
        if id(value) not in seen:
            seen.add(id(value))
            heappush(waiting, (len(items), len(values), path, container, items))

    add((), context)
    while waiting and len(values) < MAX_VALUES:
        size, _, path, container, items = heappop(waiting)
        room = MAX_VALUES - len(values)
        container.is_whole = size <= room
        for key, item in list(islice(_pair_with_keys(items), room)):
            if isinstance(key, str) and key.startswith("_"):
                continue
            if type(item) in _COMMON_SCALARS:
                values[*path, key] = item
            else:
                add((*path, key), item)
    return values


def find_changes(before: Values, after: Values) -> dict[str, str]:
    """Return the names of the changed fields, each with the field that `list_lost` looks for.

    A replay does not have a new key, so it looks for that key's container.
    """
    if list(before) == list(after) and all(map(_is_same, before.values(), after.values())):
        return {}  # This is the usual case, and it needs no lookup of a path.

    def is_changed(path: Path) -> bool:
        if path in before and path in after:
            return not _is_same(before[path], after[path])
        container = (after if path in before else before).get(path[:-1])
        return isinstance(container, _Container) and container.is_whole

    changed = filter(is_changed, before | after)
    return {_name(path): _name(path if path in before else path[:-1]) for path in changed}


def list_lost(changes: Mapping[str, str], context: object) -> list[str]:
    """Return those of the changed fields that a context still has."""
    values = read_values(context)
    names = set(map(_name, values)) if isinstance(values[()], _Container) else set()
    return [field for field, container in changes.items() if container in names]


def describe_changes(fields: Sequence[str], tools: Sequence[str], step: str) -> str:
    """Return why a run is refused, and what to do."""
    names = ", ".join(repr(field[:60]) if field else "its items" for field in fields[:_MAX_LISTED])
    return (
        f"The run's context has changed in {names}, while these tools ran:"
        f" {', '.join(tools[:_MAX_LISTED])}. A replay skips a saved tool, and would lose that change."
        " Return the value from the tool, or keep it in your database. Start the name of a cache or"
        " a counter with an underscore. A redrive goes on once the context no longer has such a field."
        f" Otherwise, send the event again from the step {step!r}, which runs that tool a second time."
    )


def list_scalars(values: Values) -> list[list[str]]:
    """Return the plain values in a form that is the same in every process."""
    return sorted(
        [*map(str, path), str(value)]
        for path, value in values.items()
        if isinstance(value, _SCALARS)
    )


def _get_items(value: Any, *, is_context: bool) -> Collection[Any] | None:
    """Return the items or the attributes of plain data, or None for a scalar or another object."""
    if isinstance(value, _SCALARS):
        return None
    if isinstance(value, _COLLECTIONS):
        return value
    kind: type = type(value)
    layout = _inspect_class(kind)
    if not (layout.is_record or (is_context and not layout.is_client)):
        return None
    attributes = {name: getattr(value, name, None) for name in layout.slots}
    attributes |= getattr(value, "__dict__", {}) | (attributes.get("__pydantic_extra__") or {})
    for name in layout.cached_properties:
        attributes.pop(name, None)
    return attributes


@lru_cache
def _inspect_class(kind: type) -> _Layout:
    is_model = hasattr(kind, "__pydantic_fields__")
    members = {name: item for base in reversed(kind.__mro__) for name, item in vars(base).items()}
    return _Layout(
        is_record=is_model or dataclasses.is_dataclass(kind) or kind is SimpleNamespace,
        is_client=any(callable(getattr(kind, name, None)) for name in ("close", "aclose")),
        slots=[name for base in kind.__mro__ for name in vars(base).get("__slots__", ())],
        cached_properties=[
            name for name, item in members.items() if isinstance(item, cached_property)
        ],
    )


def _pair_with_keys(items: Collection[Any]) -> Any:
    if isinstance(items, dict):
        return items.items()
    if isinstance(items, set | frozenset):
        return (((item,), None) for item in items.copy())
    return enumerate(items)


def _is_same(old: object, new: object) -> bool:
    """Compare plain values. Any other object, such as a connection, only has to stay in its place."""
    if old is new:
        return True
    return type(old) is type(new) and isinstance(old, (_Container, *_SCALARS)) and old == new


def _name(path: Path) -> str:
    """Return a path up to its first list or set."""
    end = next((index for index, key in enumerate(path) if not isinstance(key, str)), len(path))
    return ".".join(map(str, path[:end]))
