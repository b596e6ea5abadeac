"""Convert a step's error to JSON, and that JSON to the copy that later runs get."""

from __future__ import annotations

import inspect
import sys
from asyncio import CancelledError
from collections.abc import Mapping, Sequence
from contextlib import suppress
from enum import Enum
from functools import partial, reduce
from typing import Any, NoReturn

from restante_agent import _json

_MAX_PARTS = 20
"""How many causes and members of groups a copy has."""
_MARK = "_is_partial_copy"
_PYDANTIC_METHODS = ("errors", "error_count", "json")


class LackingAttributeError(AttributeError):
    """A handler has read an attribute of an error that its copy does not have."""


def describe_error(
    error: BaseException, max_length: int, parts: int = _MAX_PARTS
) -> dict[str, Any]:
    """Return an error's classes, its text, its cause, and its attributes that are small JSON values."""
    text = ""
    with suppress(Exception):  # Its `__str__` is the handler's code.
        text = str(error)[:max_length].encode(errors="replace").decode()
    if isinstance(error, BaseExceptionGroup) and parts > 1:
        members = error.exceptions[: parts - 1]
        share = (parts - 1) // len(members)
        described = [
            describe_error(member, max_length // len(members), share) for member in members
        ]
        return {"message": text, "members": described}
    classes = [_name_class(kind) for kind in type(error).__mro__[:-2]]
    entry = {"classes": classes, "message": text, **_describe_attributes(error, max_length)}
    if error.__cause__ is not None and parts > 1:
        entry["cause"] = describe_error(error.__cause__, max_length // 4, parts // 4)
    return entry


def rebuild_error(described: Mapping[str, Any]) -> BaseException:
    """Return an error of the nearest class that is loaded and can be created without arguments."""
    if members := described.get("members"):
        title = described["message"].rpartition(" (")[0]
        return BaseExceptionGroup(title, list(map(rebuild_error, members)))
    for index, (module, name) in enumerate(described.get("classes", ())):
        with suppress(Exception):
            if issubclass(base := _find_class(module, name, BaseException), BaseException):
                return _build_copy(base, described, is_base=index > 0)
    return _build_copy(Exception, {"message": described["message"]}, is_base=True)


def is_copy(error: BaseException) -> bool:
    """Return whether `rebuild_error` has made an error that is no group."""
    return _MARK in vars(type(error))


def is_partial(error: BaseException) -> bool:
    """Return whether a copy, or a part of it, lacks the class or an attribute of its original."""
    return any(getattr(part, _MARK, False) for part in list_causes(error))


def list_causes(error: object, links: Sequence[str] = ("__cause__",)) -> list[object]:
    """Return an error and those that it leads to, through groups and the attributes `links`."""
    found, seen = [error], {id(error)}
    for item in found:
        linked = [getattr(item, link, None) for link in links]
        if isinstance(item, TimeoutError) and isinstance(item.__context__, CancelledError):
            linked.append(item.__context__)  # In Python 3.11.2, `asyncio.timeout` sets no cause.
        with suppress(Exception):  # Only an exception group has members.
            linked += item.exceptions  # type: ignore[attr-defined]
        for other in linked:
            if isinstance(other, BaseException) and id(other) not in seen:
                seen.add(id(other))
                found.append(other)
    return found


def _describe_attributes(error: BaseException, room: int) -> dict[str, Any]:
    """Return the `fields` that fit into `room`, the classes of its `enums`, and what it `lacks`."""
    described: dict[str, Any] = {"fields": {}, "lacks": []}
    for name, given in _list_attributes(error).items():
        if name == "args" and len(given) == 1 and given[0] is str(error):
            continue  # The copy gets its text as its argument.
        value = given.value if isinstance(given, Enum) else given
        if (size := _measure(value)) is None or size > room:
            described["lacks"] += [name] if name != "args" else []
            continue
        described["fields"][name], room = _json.copy(value), room - size
        if value is not given:
            described.setdefault("enums", {})[name] = _name_class(type(given))
        elif name != "args" and repr(described["fields"][name]) != repr(value):
            described["partial"] = True  # For example, a tuple has become a list.
    return described


def _name_class(kind: type) -> list[str]:
    return [kind.__module__, kind.__qualname__]


def _list_attributes(error: BaseException) -> dict[str, Any]:
    """Return the attributes of an error, including slots such as `errno`."""
    slots = (
        name
        for kind in type(error).__mro__
        for name, member in vars(kind).items()
        if inspect.ismemberdescriptor(member) and not name.startswith("__")
    )
    filled = {name: value for name in slots if (value := getattr(error, name, None)) is not None}
    return {"args": error.args, **filled, **vars(error)}


def _measure(value: Any) -> int | None:
    """Return the size of a value's JSON, or None if the value would come back as something else."""
    with suppress(Exception):  # Comparing is the handler's code.
        text = _json.dumps(_json.to_json_value(value, ""))
        if _json.loads(text) == (list(value) if isinstance(value, tuple) else value):
            return len(text)
    return None


def _find_class(module: str, name: str, root: type) -> Any:
    """Return a loaded subclass of `root`. A script's classes have another module once it is imported."""
    with suppress(KeyError, AttributeError):
        return reduce(getattr, name.split("."), sys.modules[module])
    kinds = [root]
    for kind in kinds:  # A class that a function defines has no other name. The latest comes first.
        modules = {module, kind.__module__}
        is_near = len(modules) == 1 or "__main__" in modules
        if kind.__qualname__ == name and is_near and _MARK not in vars(kind):
            return kind
        kinds += reversed(kind.__subclasses__())
    raise LookupError(name)


def _build_copy(base: Any, described: Mapping[str, Any], *, is_base: bool) -> BaseException:
    message, is_pydantic = described["message"], hasattr(base, "from_exception_data")
    lacks = [*described.get("lacks", ()), *_PYDANTIC_METHODS * is_pydantic]
    fields = {"args": [message], **_json.copy(described.get("fields", {}))}
    for name, place in described.get("enums", {}).items():
        try:
            fields[name] = _find_class(place[0], place[1], Enum)(fields[name])
        except (LookupError, ValueError):
            lacks.append(name)
    members = {name: property(partial(_refuse, name)) for name in lacks}
    own = {_MARK: is_base or bool(lacks) or "partial" in described, "__str__": lambda _: message}
    kind: Any = type(base.__name__, (base,), members | own)
    error: BaseException = kind.from_exception_data("", []) if is_pydantic else kind.__new__(kind)
    for field, value in fields.items():
        with suppress(AttributeError):  # Some slots are read-only.
            object.__setattr__(error, field, value)
    if cause := described.get("cause"):
        object.__setattr__(error, "__cause__", rebuild_error(cause))
    return error


def _refuse(attribute: str, error: BaseException) -> NoReturn:
    raise LackingAttributeError(
        f"This {type(error).__name__} is the copy of a step's error from an earlier run, and lacks"
        f" the attribute {attribute!r}, which is no small JSON value. Catch the original inside the"
        " step's function, and return what the handler needs."
    )
