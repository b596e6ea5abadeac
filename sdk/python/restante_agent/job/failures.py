"""Repeat the errors of steps that a handler has caught before it asked a question.

An answer runs the handler again. If such a step then called its function and succeeded, the handler
would skip the question, and could do what a person has declined. So the errors are saved, as a step
of the SDK's own, and the same calls raise them again.
"""

from __future__ import annotations

import sys
from collections import defaultdict
from collections.abc import Collection, Mapping
from contextlib import suppress
from functools import reduce
from typing import Any

from restante_agent import _json
from restante_agent.types import SavedAnswer, Step

_PREFIX = "restante:caught-errors-"
_MAX_TEXT_LENGTH = 10_000


class CaughtErrors:
    """The errors of each step's calls, in this run and as the event has saved them."""

    def __init__(self, steps: Mapping[str, Any]) -> None:
        self._count = 0
        self._saved: dict[str, list[Any]] = {}
        self._raised: dict[str, list[Exception]] = defaultdict(list)
        while changes := steps.get(f"{_PREFIX}{self._count + 1}"):
            self._apply(changes)

    def raise_saved(self, name: str) -> None:
        """Raise the saved error of this call of a step, if it has one."""
        for described in self._saved.get(name, [])[len(self._raised.get(name, ())) :]:
            raise rebuild_error(described)

    def record(self, name: str, error: Exception) -> None:
        """Note that a call of a step has raised `error`."""
        self._raised[name].append(error)

    def keep(self, finished: Collection[str]) -> Step | None:
        """Return the step to save before a question, or None if no unfinished step has a new error."""
        changes = {
            name: [*saved, *map(describe_error, raised[len(saved) :])]
            for name, raised in list(self._raised.items())
            if name not in finished and len(raised) > len(saved := self._saved.get(name, []))
        }
        return self._apply(changes)

    def forget(self, uncaught: Collection[object], answers: Collection[SavedAnswer]) -> Step | None:
        """Return the step that lets a retry repeat the calls whose errors have left the handler."""
        if not all(map(_permits_retry, answers)):
            return None
        changes = {
            name: saved[:index]
            for name, saved in self._saved.items()
            for index, error in enumerate(self._raised.get(name, [])[: len(saved)])
            if any(error is other for other in uncaught)
        }
        return self._apply(changes)

    def _apply(self, changes: dict[str, Any]) -> Step | None:
        if not changes:
            return None
        self._saved, self._count = self._saved | changes, self._count + 1
        return Step(name=f"{_PREFIX}{self._count}", result=changes)


def _permits_retry(answer: SavedAnswer) -> bool:
    if answer.status != "completed" or answer.question is None:
        return False
    return answer.answered_by is None or answer.result["decision"] in ("accept", "edit")


def describe_error(error: Exception) -> dict[str, Any]:
    """Return an error's classes, its text, and its attributes that are small JSON values."""
    fields = {}
    for name in ("args", "errno", *vars(error)):
        with suppress(AttributeError, ValueError):
            value = _json.to_json_value(getattr(error, name), name)
            if len(_json.dumps(value)) <= _MAX_TEXT_LENGTH:
                fields[name] = value
    text = str(error)[:_MAX_TEXT_LENGTH].encode(errors="replace").decode()
    classes = [[kind.__module__, kind.__qualname__] for kind in type(error).__mro__]
    return {"classes": classes, "message": text, "fields": fields}


def rebuild_error(described: Mapping[str, Any]) -> Exception:
    """Return an error of the nearest class that is loaded and can be created without arguments."""
    for module, name in described.get("classes", ()):
        with suppress(Exception):
            base: Any = reduce(getattr, name.split("."), sys.modules[module])
            if issubclass(base, Exception):
                kind: Any = type(
                    base.__name__, (base,), {"__str__": lambda _: described["message"]}
                )
                error: Exception = kind.__new__(kind)
                for field, value in _json.copy(described["fields"]).items():
                    setattr(error, field, value)
                return error
    return Exception(described["message"])
