"""Write an agent's memory through the API."""

from __future__ import annotations

from typing import Any
from urllib.parse import quote

from tests.support.world import Caller


def put_memory(caller: Caller, key: str, value: Any, **kwargs: Any) -> Any:
    return caller.call("PUT", f"A/memory/main/{quote(key)}", json={"value": value}, **kwargs)
