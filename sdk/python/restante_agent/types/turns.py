"""Turns, which settle an event, write memory and publish in one transaction."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from restante_agent.types.claims import (
    AckResult,
    HandlerOutcome,
    Reject,
    Release,
    ReleaseResult,
)
from restante_agent.types.memory import MemoryEntry, MemoryWrite
from restante_agent.types.publication_forms import (
    PublicationLike,
)
from restante_agent.types.publishing import PublishedEvent


@dataclass(unsafe_hash=True)
class Turn(HandlerOutcome):
    """A handler result that settles the event, publishes and writes memory in one transaction.

    Attributes:
        ack: The result, or an `Ack`. Give at most one of `ack`, `release` and `reject`.
        memory: Values by key in the event's project (None deletes a key), or `MemoryWrite`s.

    """

    ack: Any = None
    release: Release | None = None
    reject: Reject | None = None
    publish: Sequence[PublicationLike] = ()
    memory: Mapping[str, Any] | Sequence[MemoryWrite] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class TurnResult:
    """The response to a turn, by part. `replayed` is true if the call was a repeat."""

    ack: tuple[AckResult, ...] = ()
    release: tuple[ReleaseResult, ...] = ()
    reject: tuple[ReleaseResult, ...] = ()
    memory: tuple[MemoryEntry, ...] = ()
    publish: tuple[PublishedEvent, ...] = ()
    replayed: bool = False
    raw: Mapping[str, Any] = field(default_factory=dict, repr=False, compare=False)
