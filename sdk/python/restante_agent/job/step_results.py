"""Convert a step's result to JSON and back, without changing it on the way."""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from functools import lru_cache, partial
from itertools import product
from typing import TYPE_CHECKING, Any

from restante_agent import _json, errors
from restante_agent._internal.logs import log
from restante_agent.job.failures import MAX_ROWS, PREFIX
from restante_agent.types import Step
from restante_agent.types.outcomes import Action, Reject

if TYPE_CHECKING:
    from pydantic import TypeAdapter

MAX_STEPS, MAX_BYTES = 1_000, 8 * 1024 * 1024

_INVALID_TYPE = re.compile(r" has type (\w+), which JSON cannot represent;[^;]*$")
_RETURN_JSON = (
    "Return dicts, lists, valid Unicode strings, finite numbers, dataclasses or Pydantic models, nested"
    f" at most {_json.MAX_DEPTH} levels deep. The agent's log has the details."
)


class _NotReversibleError(ValueError):
    """A value cannot be rebuilt from its JSON."""


class ResultFormat:
    """The form in which one step saves and returns its result.

    The event's sender can read the errors, so they name only the step and types.

    Raises:
        TypeError: Pydantic is missing, or cannot validate `result_type`.

    """

    def __init__(self, name: str, result_type: Any = None) -> None:
        self._name = name
        self._type_name = (
            result_type.__name__ if isinstance(result_type, type) else str(result_type)
        )
        try:
            self._adapter = None if result_type is None else _make_adapter(result_type)
        except ImportError as error:
            message = "result_type needs Pydantic 2. Install it with: pip install 'pydantic>=2'"
            raise TypeError(message) from error
        except Exception as error:
            message = (
                f"The step {name!r} cannot validate the result_type {self._type_name}: {error}"
            )
            raise TypeError(message) from error

    def validate(self, result: Any) -> Any:
        """Return a new result as the step's type. Raises ValueError if it does not fit."""
        if self._adapter is None or isinstance(result, Action):
            return result
        try:
            return self._adapter.validate_python(result)
        except Exception as error:  # A validator is the handler's code.
            message = f"The result of the step {self._name!r} is not a valid {self._type_name}."
            raise ValueError(message) from error

    def dump(self, result: Any) -> Any:
        """Return a validated result as plain JSON. Raises Reject if that would change it."""
        start = f"step_invalid: The result of the step {self._name!r}"
        if isinstance(result, Action):  # As a dict, it would complete the event if it is returned.
            raise Reject(
                f"step_invalid: The step {self._name!r} returned {type(result).__name__}, which is an"
                " outcome and cannot be saved. Return it from the handler, outside the step."
            )
        try:
            if self._adapter is not None:
                result = _dump_typed(self._adapter, result)
            return _json.to_json_value(result, "result", convert_object=_dump_object)
        except _NotReversibleError as error:
            raise Reject(
                f"{start} has a value of type {error} that cannot be rebuilt from its JSON, for"
                " example because of a secret, an excluded field or a subclass of the declared type."
                " Return only the data that you need."
            ) from error
        except ValueError as error:
            log.warning("A step's result is not JSON step=%s error=%s", self._name, error)
            found = _INVALID_TYPE.search(str(error))
            detail = f", because it has a value of type {found[1]}" if found else ""
            raise Reject(f"{start} is not JSON{detail}. {_RETURN_JSON}") from error

    def load(self, saved: Any) -> Any:
        """Return a copy of a saved result, as the step's type. Raises Reject if it does not fit."""
        if self._adapter is None:
            return _json.copy(saved)
        try:
            return self._adapter.validate_json(_json.dumps(saved))
        except Exception as error:
            raise Reject(
                f"step_invalid: The saved result of the step {self._name!r} is not a valid"
                f" {self._type_name}. Make the type accept it, or give the step a new name. Then"
                " redrive the event."
            ) from error


def describe_refusal(step: Step, error: errors.ApiError) -> Reject:
    """Return the rejection for a refused step. It omits the server's text, which can quote the result."""
    name = step["name"]
    if name.startswith(PREFIX):
        return Reject(
            f"too_many_failures: The event cannot save more failed calls. It has room for {MAX_ROWS:,}"
            f" saves of them, within the {MAX_BYTES >> 20} MiB of its steps. Retry inside a step's"
            " function, or split the work into several events."
        )
    if isinstance(error, errors.PayloadTooLarge):
        cause = (
            "a proxy refuses a request of that size"
            if error.slug == errors.PROXY_LIMIT
            else f"all steps, questions and answers of an event must fit into {MAX_BYTES >> 20} MiB"
        )
        return Reject(
            f"step_too_large: The result of the step {name!r} has"
            f" {len(_json.dumps(step['result']))} bytes, but {cause}. Return less, or store the"
            " result elsewhere and return its URL."
        )
    details = error.errors if isinstance(error, errors.ValidationFailed) else ()
    if any(item.get("pointer") == "/step/name" for item in details):
        return describe_step_limit(name)
    return Reject(
        f"step_invalid: The server refused the result of the step {name!r}. Return JSON with less"
        " nesting and smaller numbers, or store the result elsewhere and return its URL."
    )


def describe_changed_error(name: str, following: str) -> Reject:
    """Return the rejection for a run that treats the copy of an error unlike its original."""
    return Reject(
        f"error_changed: After the error of the step {name!r}, an earlier run has called the step"
        f" {following!r}, but this run has not. It has only a copy of that error, which lacks the"
        " class or an attribute. Make the handler take the same branch, and redrive the event. For"
        " new events, catch the error inside the step's function."
    )


def describe_step_limit(name: str) -> Reject:
    """Return the rejection for a step beyond `MAX_STEPS`."""
    return Reject(
        f"step_invalid: The step {name!r} is one too many, because an event can have at most"
        f" {MAX_STEPS:,} steps. Do more work in each step, or split the work into several events."
    )


@lru_cache(maxsize=256)
def _make_adapter(kind: Any) -> TypeAdapter[Any]:
    from pydantic import TypeAdapter  # noqa: PLC0415 - an optional dependency

    return TypeAdapter(kind)


def _dump_object(value: Any, path: str) -> Any:
    """Convert an object like any other result, unless it is a model that would lose a value."""
    plain = _json.dump_object(value, path)
    kind: Any = type(value)
    if hasattr(kind, "model_validate_json"):
        return _dump_typed(_make_adapter(kind), value)
    if hasattr(kind, "parse_raw"):  # Pydantic 1
        dumps = [partial(value.json, by_alias=by_alias) for by_alias in (False, True)]
        return _find_reversible(value, dumps, kind.parse_raw)
    return plain


def _dump_typed(adapter: TypeAdapter[Any], value: Any) -> Any:
    config = getattr(value, "model_config", {})
    reads_names = bool(config.get("populate_by_name") or config.get("validate_by_name"))
    dumps = [
        partial(adapter.dump_json, value, by_alias=by_alias, round_trip=round_trip)
        for round_trip, by_alias in product((False, True), (not reads_names, reads_names))
    ]
    return _find_reversible(value, dumps, adapter.validate_json)


def _find_reversible(
    value: Any, dumps: Iterable[Callable[[], bytes | str]], load: Callable[[Any], Any]
) -> Any:
    """Return the first form of a value's JSON from which `load` rebuilds it."""
    for dump in dumps:
        with suppress(Exception):  # Validators and serializers are the handler's code.
            if _is_same(value, load(text := dump())):
                return _json.loads(text)
    raise _NotReversibleError(type(value).__name__)


def _is_same(value: Any, rebuilt: Any, *, in_model: bool = False) -> bool:
    """Compare two values, without private attributes. Outside models, a value may become its JSON."""
    if (fields := _get_fields(value)) is not None and type(rebuilt) is type(value):
        return _is_same(fields, _get_fields(rebuilt), in_model=True)
    if (
        isinstance(value, Mapping)
        and isinstance(rebuilt, Mapping)
        and value.keys() == rebuilt.keys()
    ):
        return all(_is_same(value[key], rebuilt[key], in_model=in_model) for key in value)
    if isinstance(value, list | tuple) and type(rebuilt) is type(value):
        pairs = zip(value, rebuilt, strict=True)
        return all(_is_same(*pair, in_model=in_model) for pair in pairs)
    return bool(value == rebuilt or (not in_model and _json.to_json_value(value, "") == rebuilt))


def _get_fields(value: Any) -> dict[str, Any] | None:
    if dataclasses.is_dataclass(type(value)):
        return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    is_model = hasattr(type(value), "parse_raw") or hasattr(type(value), "model_validate_json")
    if not is_model:
        return None
    names = getattr(type(value), "model_fields", None) or vars(value)
    extras = getattr(value, "model_extra", None) or {}
    return {name: getattr(value, name) for name in names} | extras
