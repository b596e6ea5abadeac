"""A saved response counts only for the input that it answered.

Runs of one agent are told apart by their order. If a list changes between two runs of a handler, one
customer would otherwise get the reply to another. So each response is saved with its run's input:

    event    The event's ID, or "" in a unit test. A copy of the event may try another input.
    prompt   The digest of the prompt and the history.
    context  The digest of the context's plain values.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterable
from typing import Any

from pydantic_core import to_jsonable_python

from restante_agent.contrib.context_changes import list_scalars, read_values
from restante_agent.job.delivery import RunningDelivery

Input = dict[str, str]


def describe_input(delivery: RunningDelivery, prompt: object, context: object) -> Input:
    """Return the input of a run that starts now."""
    return {
        "event": "" if delivery.job.state.store.is_test else delivery.event.event_id,
        "prompt": _hash(prompt),
        "context": _hash(list_scalars(read_values(context))),
    }


def find_difference(saved: Input, present: Input, other_runs: Iterable[Input]) -> str | None:
    """Return the part of a run's input that keeps it from using a saved response, or None.

    A context can have a time or a new ID, so it counts only where nothing else tells two runs apart.
    """
    if saved["prompt"] != present["prompt"]:
        return "prompt or history"
    if saved["context"] != present["context"] and any(
        other["prompt"] == saved["prompt"] and other["context"] != saved["context"]
        for other in other_runs
    ):
        return "context"
    return None


def _hash(value: Any) -> str:
    plain = to_jsonable_python(value, bytes_mode="hex", fallback=lambda item: type(item).__name__)
    return hashlib.sha256(json.dumps(plain, sort_keys=True).encode()).hexdigest()[:32]
