"""The circuit breaker of a callback.

A failed delivery opens the circuit. After a pause, one delivery probes the receiver.
"""

from __future__ import annotations

from collections.abc import Mapping
from enum import StrEnum

from restante.models.callbacks import Circuit


class CircuitEvent(StrEnum):
    """An input to the circuit breaker."""

    LEASED = "turn"  # A relay leased the callback, so any backoff has ended.
    ANSWERED = "answered"
    FAILED = "failed"  # Any failure that counts against the endpoint.
    IDLE = "idle"  # The lease ended because no event was due.


CIRCUIT_TRANSITIONS: Mapping[tuple[Circuit, CircuitEvent], Circuit] = {
    (Circuit.CLOSED, CircuitEvent.LEASED): Circuit.CLOSED,
    (Circuit.CLOSED, CircuitEvent.ANSWERED): Circuit.CLOSED,
    (Circuit.CLOSED, CircuitEvent.FAILED): Circuit.OPEN,
    (Circuit.CLOSED, CircuitEvent.IDLE): Circuit.CLOSED,
    (Circuit.OPEN, CircuitEvent.LEASED): Circuit.HALF_OPEN,
    # The previous relay was killed before it recorded the probe's result.
    (Circuit.HALF_OPEN, CircuitEvent.LEASED): Circuit.HALF_OPEN,
    (Circuit.HALF_OPEN, CircuitEvent.ANSWERED): Circuit.CLOSED,
    (Circuit.HALF_OPEN, CircuitEvent.FAILED): Circuit.OPEN,
    (Circuit.HALF_OPEN, CircuitEvent.IDLE): Circuit.OPEN,
}
"""The possible transitions. A failure ends the lease, so an open circuit receives no results."""

SLOW_SECONDS = 2.0
"""A receiver that takes this long counts as degraded."""


def is_degraded(circuit: Circuit, last_seconds: float | None) -> bool:
    """Return whether the receiver is failing or slow, so that its next delivery may take long."""
    return circuit is not Circuit.CLOSED or (last_seconds or 0.0) >= SLOW_SECONDS
