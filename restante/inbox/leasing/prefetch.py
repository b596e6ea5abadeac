"""Decide which events a worker may claim before it can start them (docs/explanation/prefetching.md)."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import takewhile

from restante.lifecycle import EventRow


def trim_prefetched(rows: Sequence[EventRow], limit: int) -> Sequence[EventRow]:
    """Return the first `limit` events, and the following ones up to the first that must not wait."""
    started, following = rows[:limit], rows[limit:]
    if not following or any(map(_is_at_risk, started)):
        return started
    return [*started, *takewhile(_can_wait, following)]


def _is_at_risk(row: EventRow) -> bool:
    """Return whether the claim is a retry or the last attempt.

    A crash costs an attempt for every event that a worker holds, even if it has not started or is
    only waiting for its ack to be sent. That must happen at most once, and never quarantine it.
    """
    return row.attempts > 0 or row.attempt_limit == 1


def _can_wait(row: EventRow) -> bool:
    # Assignments and tasks take a claim to mean that the work has started.
    return not (_is_at_risk(row) or row.is_assignment or row.has_task)
