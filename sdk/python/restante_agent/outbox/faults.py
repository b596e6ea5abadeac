"""A relay's connections to Restante and to the database, with faults for the leak test."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager
from dataclasses import dataclass, replace
from enum import Enum, auto
from typing import Any, Self

from restante_agent.errors import IntermediaryError, Unreachable
from restante_agent.outbox.database import Database
from restante_agent.outbox.sender import Publisher
from restante_agent.resources.base import Call


class Fault(Enum):
    """An interruption of one request."""

    CRASH_BEFORE_REQUEST = auto()
    CRASH_BEFORE_RESPONSE = auto()
    LOST_RESPONSE = auto()


class Crash(BaseException):
    """The simulated death of a relay's process."""


class CrashableDatabase(Database):
    """A database that runs no statement after a crash, so that the relay cannot clean up."""

    has_crashed = False

    def _connect(self) -> AbstractContextManager[Any]:  # type: ignore[override]  # It is not a generator.
        if self.has_crashed:
            raise Crash
        return super()._connect()


@dataclass(frozen=True)
class FaultyPublisher:
    """A client whose requests fail on purpose.

    Attributes:
        faults: The fault for each of the next requests, or None to let one succeed.
        blocked: A simulated proxy answers 403 to each request that contains these bytes.

    """

    client: Publisher
    database: CrashableDatabase
    faults: Iterator[Fault | None]
    blocked: bytes | None

    def with_options(self, *, max_retries: int, timeout: float) -> Self:
        client = self.client.with_options(max_retries=max_retries, timeout=timeout)
        return replace(self, client=client)

    def forget_tokens(self) -> None:
        self.client.forget_tokens()

    def perform(self, call: Call[None]) -> None:
        if self.blocked is not None and self.blocked in (call.request.content or b""):
            raise IntermediaryError("The leak test has refused this request.", status=403)
        fault = next(self.faults, None)
        if fault is not Fault.CRASH_BEFORE_REQUEST:
            self.client.perform(call)
        if fault is Fault.LOST_RESPONSE:
            raise Unreachable("The leak test has dropped this response.")
        if fault is not None:
            self.database.has_crashed = True
            raise Crash
