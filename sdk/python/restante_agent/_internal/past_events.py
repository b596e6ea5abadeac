"""Read the JSON that `restante event show --json` prints, for `make_delivery`."""

from __future__ import annotations

from collections.abc import Mapping
from itertools import dropwhile
from pathlib import Path
from typing import Any, NamedTuple

from restante_agent import _json

_FORMAT = "restante-event-1"
_REMEDY = "Pass a payload as a dict, or the whole output of `restante event show ID --json`."
_OWN_KEYS = {"event_id", "payload", "steps", "answers", "step_log"}
_EVENT_FIELDS = (
    *("event_id", "sequence_number", "project", "type", "title", "priority", "producer", "hops"),
    *("correlation_id", "causation_id", "reply_to", "ordering_key", "corrects", "traceparent"),
    *("schedule", "created_at", "available_at", "max_attempts"),
)
"""What a first attempt has in common with the past event."""


class PastEvent(NamedTuple):
    """The arguments of `make_delivery` that a past event supplies."""

    payload: Any
    fields: dict[str, Any]
    steps: dict[str, Any]
    answers: dict[str, Any]


def read_past_event(given: object, from_step: str | None) -> PastEvent | None:
    """Return a past event without the work from `from_step` onward, or None for a payload.

    Raises:
        ValueError: A text is no past event, or the event is incomplete or has no such step.

    """
    if isinstance(given, Path):
        given = given.read_bytes()
    if is_text := isinstance(given, str | bytes):
        given = _parse(given)
    if not (
        isinstance(given, Mapping) and given.get("format") == _FORMAT and given.keys() >= _OWN_KEYS
    ):
        if is_text:
            raise ValueError(f"The text is JSON, but not that of a past event. {_REMEDY}")
        if from_step is not None:
            raise ValueError("from_step needs the output of `restante event show ID --json`.")
        return None
    if given.get("incomplete"):  # Steps that are missing would silently run their functions.
        raise ValueError(f"The event {given['event_id']} cannot be run. {given['incomplete']}")
    dropped = set() if from_step is None else _find_later_work(given["step_log"], from_step)
    steps = {name: value for name, value in given["steps"].items() if ("step", name) not in dropped}
    return PastEvent(
        given["payload"],
        {name: given[name] for name in _EVENT_FIELDS if given.get(name) is not None},
        steps if from_step is None else {name: _drop_input(item) for name, item in steps.items()},
        {n: value for n, value in given["answers"].items() if ("question", n) not in dropped},
    )


def _drop_input(saved: Any) -> Any:
    """Let a test give a model's saved response another prompt. See `contrib.run_inputs`."""
    match saved:
        case {"result": result, "input": {"event": _, "prompt": _, "context": _}}:
            return {"result": result}
    return saved


def _parse(text: str | bytes) -> object:
    try:
        return _json.loads(text.removeprefix("\ufeff") if isinstance(text, str) else text)
    except ValueError as error:
        raise ValueError(f"The text is not valid JSON in Unicode ({error}). {_REMEDY}") from None


def _find_later_work(log: list[dict[str, Any]], from_step: str) -> set[tuple[str, str]]:
    """Return the kinds and names from a step onward. It starts with a question that it has asked."""
    names = [entry["name"] for entry in log if entry["kind"] in ("step", "failure")]
    if from_step not in names:
        choices = ", ".join(map(repr, dict.fromkeys(names)))
        remedy = f"Use one of: {choices}." if names else "It has saved none."
        raise ValueError(f"from_step is {from_step!r}, but the event has no such step. {remedy}")
    has_result = any(entry["kind"] == "step" and entry["name"] == from_step for entry in log)

    def is_start(entry: dict[str, Any]) -> bool:
        if entry["kind"] == "question":
            return from_step in (entry["step"], *entry.get("enclosing_steps", ()))
        return bool(entry["name"] == from_step and (entry["kind"] == "step" or not has_result))

    return {
        ("step", entry["saved_as"]) if "saved_as" in entry else (entry["kind"], entry["name"])
        for entry in dropwhile(lambda entry: not is_start(entry), log)
    }
