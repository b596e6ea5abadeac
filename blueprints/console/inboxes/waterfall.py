"""Lay out when each message of a conversation waited and when it was processed."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta

from restante.reporting.conversations import Message

_MIN_BAR_PERCENT = 0.6


@dataclass(frozen=True, slots=True)
class Bar:
    """A period. `kind` is `waiting` or `processing`, and the numbers are percent of the full width."""

    kind: str
    x: float
    width: float


@dataclass(frozen=True, slots=True)
class Waterfall:
    """The bars of each message, in the order of the messages, and the time that the width stands for."""

    rows: list[list[Bar]]
    span: timedelta


def build_waterfall(messages: Sequence[Message], now: datetime) -> Waterfall:
    """Place the messages between the first publish and the last end. An open message ends at `now`."""
    origin = min(message.event.created_at for message in messages)
    end = max(message.ended_at or now for message in messages)
    span = max(end - origin, timedelta(milliseconds=1))

    def place(kind: str, start: datetime, length: timedelta) -> Bar:
        width = min(100, max(_MIN_BAR_PERCENT, 100 * (length / span)))
        x = max(0, min(100 * ((start - origin) / span), 100 - width))
        return Bar(kind, round(x, 2), round(width, 2))

    rows = []
    for message in messages:
        bars = [place("waiting", message.available_at, message.measure_wait(now))]
        if message.started_at and (processing := message.measure_processing(now)) is not None:
            bars.append(place("processing", message.started_at, processing))
        rows.append(bars)
    return Waterfall(rows, span)
