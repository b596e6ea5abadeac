"""Decode JSON objects into the response types."""

from __future__ import annotations

import dataclasses
import types
import typing
from collections.abc import Callable, Iterator, Mapping
from datetime import datetime
from functools import cache
from typing import Any, ClassVar, Generic, TypeVar, overload

from restante_agent import _json
from restante_agent.errors import UnexpectedResponse

T = TypeVar("T")
Decoder = Callable[[Any], Any]


@dataclasses.dataclass(frozen=True, slots=True, kw_only=True)
class ApiObject:
    """A response, or a part of one. `raw` is the JSON object as the server sent it."""

    raw: Mapping[str, Any] = dataclasses.field(default_factory=dict, repr=False, compare=False)


class ListResult(ApiObject, Generic[T]):
    """A response that holds one list. Like that list, it is false if it is empty."""

    __slots__ = ()
    _list_field: ClassVar[str] = "events"

    @property
    def _items(self) -> tuple[T, ...]:
        return tuple(getattr(self, self._list_field))

    def __iter__(self) -> Iterator[T]:
        return iter(self._items)

    def __len__(self) -> int:
        return len(self._items)

    @overload
    def __getitem__(self, index: int) -> T: ...
    @overload
    def __getitem__(self, index: slice) -> tuple[T, ...]: ...
    def __getitem__(self, index: int | slice) -> T | tuple[T, ...]:
        return self._items[index]


def decode(kind: type[T], fields: Any, extra: Mapping[str, Any] | None = None) -> T:
    """Build a dataclass with slots from a JSON object. Values in `extra` take precedence.

    Raises:
        UnexpectedResponse: A required field is missing, or a field has the wrong type.

    """
    if type(fields) is not dict and not isinstance(fields, Mapping):
        raise UnexpectedResponse(f"{kind.__name__} must be an object, not {_type_name(fields)}.")
    # A worker decodes every event. Filling the slots is much faster than a frozen `__init__`.
    instance = object.__new__(kind)
    target: Any = kind
    for name, store, default, plain_types, convert in _get_field_decoders(target):
        value = fields.get(name, dataclasses.MISSING)
        if extra and name in extra:
            value = extra[name]
        elif type(value) in plain_types:
            pass
        elif name == "raw":
            value = fields
        elif value is not dataclasses.MISSING:
            try:
                value = convert(value)
            except (TypeError, ValueError) as error:
                raise UnexpectedResponse(f"{kind.__name__}.{name}: {error}") from error
        elif (value := default) is dataclasses.MISSING:
            raise UnexpectedResponse(f"The response has no field {name!r} in {kind.__name__}.")
        store(instance, value)
    return instance


@cache
def _get_field_decoders(kind: Any) -> list[tuple[str, Any, Any, set[type], Decoder]]:
    """Return each field's name, setter, default, types that need no conversion, and converter."""
    hints = typing.get_type_hints(kind)
    return [
        (
            field.name,
            getattr(kind, field.name).__set__,
            field.default,
            _get_plain_types(hints[field.name]),
            _build_decoder(hints[field.name]),
        )
        for field in dataclasses.fields(kind)
    ]


def _get_plain_types(hint: Any) -> set[type]:
    is_union = typing.get_origin(hint) in (types.UnionType, typing.Union)
    allowed = typing.get_args(hint) if is_union else (hint,)
    return {kind for kind in (str, int, bool, type(None)) if kind in allowed}


def _build_decoder(hint: Any) -> Decoder:
    origin, arguments = typing.get_origin(hint), typing.get_args(hint)
    if hint is Any:
        return lambda value: value
    if origin in (types.UnionType, typing.Union):
        inner = _build_decoder(next(a for a in arguments if a is not type(None)))
        return lambda value: None if value is None else inner(value)
    if origin is tuple:
        item = _build_decoder(arguments[0])
        return lambda value: tuple(item(v) for v in _expect(list, value))
    if dataclasses.is_dataclass(hint) and isinstance(hint, type):
        return lambda value: decode(hint, value)
    if hint is datetime:
        return lambda value: _json.parse_timestamp(_expect(str, value))
    if hint is float:
        return lambda value: float(_number(value))
    if hint is int:
        return _integer
    if origin is not None and issubclass(origin, Mapping):
        return _build_mapping_decoder(arguments[1])
    return lambda value: _expect(hint, value)


def _build_mapping_decoder(hint: Any) -> Decoder:
    if not dataclasses.is_dataclass(hint):
        return lambda value: _expect(dict, value)
    item = _build_decoder(hint)
    return lambda value: {key: item(v) for key, v in _expect(dict, value).items()}


def _expect(kind: type[T], value: Any) -> T:
    if not isinstance(value, kind):
        raise TypeError(f"expected {kind.__name__}, got {_type_name(value)}")
    return value


def _number(value: Any) -> int | float:
    if isinstance(value, bool) or not isinstance(value, int | float):
        raise TypeError(f"expected a number, got {_type_name(value)}")
    return value


def _integer(value: Any) -> int:
    number = _number(value)
    if number != int(number):
        raise TypeError("expected an integer, got a fraction")
    return int(number)


def _type_name(value: Any) -> str:
    return "null" if value is None else type(value).__name__
