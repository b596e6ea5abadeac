"""Run SDK calls against the in-process application."""

from __future__ import annotations

import sqlite3
import types
from collections.abc import Coroutine, Generator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from restante_agent._internal.http import Response
from restante_agent.client import AsyncApi
from restante_agent.errors import RestanteError, parse_error
from restante_agent.memory import MemoryView
from restante_agent.protocol.session import ApiSession
from restante_agent.resources.base import Call
from restante_agent.worker.journal import Position
from tests.support.world import Caller


@dataclass
class SimulatedProcess:
    """The state of one simulated agent process."""

    view: MemoryView = field(default_factory=MemoryView)
    position: Position | None = None
    # The sync in progress and its next call.
    syncing: Coroutine[Call[Any], Any, Any] | None = None
    asks: Call[Any] | None = None


class SteppingClient(AsyncApi):
    """Suspends at every call and yields it, so that a test decides when and how it is sent."""

    def __init__(self, session: ApiSession) -> None:
        self.session = session

    @types.coroutine
    def perform(self, call: Call[Any]) -> Generator[Call[Any], Any, Any]:
        return (yield call)

    def subscribe(self, **_: Any) -> Any:
        raise NotImplementedError


def carry(call: Call[Any], caller: Caller, *, limit: int | None = None) -> Any:
    """Send a call and return its result. `limit` is the state and memory page size."""
    request = call.request
    query = dict(request.query)
    if limit is not None and request.path.endswith(("/state", "/memory")):
        query["limit"] = str(limit)
    found = caller.call(
        request.method,
        request.path,
        query_string=query,
        json=request.body,
        headers=dict(request.headers),
    )
    headers = {name.lower(): value for name, value in found.headers.items()}
    if found.status_code >= 400:
        raise parse_error(found.status_code, headers, found.data)
    return call.parse(Response(status=found.status_code, headers=headers, content=found.data))


def play(
    script: Coroutine[Call[Any], Any, Any], caller: Caller, *, limit: int | None = None
) -> Any:
    """Run a coroutine, sending each call that it yields, and return its result."""
    try:
        call = script.send(None)
        while True:
            try:
                response = carry(call, caller, limit=limit)
            except RestanteError as error:
                call = script.throw(error)
            else:
                call = script.send(response)
    except StopIteration as end:
        return end.value


def copy(source: Path, target: Path) -> None:
    """Copy one SQLite database over another."""
    with sqlite3.connect(source) as one, sqlite3.connect(target) as other:
        one.backup(other)
    one.close()
    other.close()
