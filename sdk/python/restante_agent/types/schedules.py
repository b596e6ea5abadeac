"""Schedules, which publish an event repeatedly."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from restante_agent.types.decoding import ApiObject


@dataclass(frozen=True, slots=True, kw_only=True)
class CreatedSchedule(ApiObject):
    """A new schedule, and the time of its first occurrence."""

    schedule_id: str
    next_at: datetime


@dataclass(frozen=True, slots=True, kw_only=True)
class DeletedSchedule:
    """A schedule that no longer exists."""

    schedule_id: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Schedule(ApiObject):
    """A cron expression and the event that it publishes.

    Attributes:
        next_at: The next occurrence. It is None while paused, and in the past while delayed.
        paused_reason: Why the schedule paused itself. It is None if a caller paused it.
        delayed_reason: Why the occurrence at `next_at` is not published yet, such as a full inbox.
        event: The publication as JSON. `Client.schedules` omits it.

    """

    schedule_id: str
    name: str
    cron: str
    timezone: str
    coalesce: bool
    project: str
    type: str
    paused: bool
    paused_reason: str | None = None
    next_at: datetime | None = None
    delayed_reason: str | None = None
    last_published_at: datetime | None = None
    created_by: str | None = None
    created_at: datetime | None = None
    event: Mapping[str, Any] | None = None
