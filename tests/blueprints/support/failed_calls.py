"""Build the records in which the SDKs save the calls of steps that did not return."""

from __future__ import annotations

from typing import Any

PREFIX = "restante:caught-errors-"
TIMEOUT = {"cancelled": True}
RETRY = {"retry": ["review"]}


def build_error(message: str = "No stock.") -> dict[str, Any]:
    """Return the entry of a Python exception."""
    return {"message": message, "classes": [["shop", "StockError"], ["builtins", "Exception"]]}


def build_record(number: int, calls: Any = None) -> dict[str, Any]:
    """Return the `step` of a renewal that saves entries by the names of their steps."""
    result = {"ship": [build_error()]} if calls is None else calls
    return {"name": f"{PREFIX}{number}", "result": result}
