"""The names and defaults of the quotas, and how their values are read and written."""

from __future__ import annotations

import re
from collections.abc import Mapping
from decimal import Decimal
from enum import StrEnum
from functools import lru_cache

import orjson

from restante.errors import QuotaExceeded, ValidationFailed


class Quota(StrEnum):
    """A quota, by the name that commands and errors use."""

    AGENTS = "agents"
    SERVICES = "services"
    PROJECTS = "projects"
    ROOMS = "rooms"
    SCHEDULES = "schedules"
    SOURCES = "sources"
    PENDING_EVENTS = "pending_events"
    STORED_BYTES = "stored_bytes"
    STREAMS = "streams"
    HELD_REQUESTS = "held_requests"
    REQUESTS_PER_SECOND = "requests_per_second"


QuotaLimits = Mapping[Quota, int | None]
"""Limits by quota. None means no limit."""

DEFAULT_LIMITS: QuotaLimits = {
    Quota.AGENTS: 100_000,
    Quota.SERVICES: 1_000,
    Quota.PROJECTS: 1_000,
    Quota.ROOMS: 10_000,
    Quota.SCHEDULES: 1_000,
    Quota.SOURCES: 1_000,
    Quota.PENDING_EVENTS: 1_000_000,
    Quota.STORED_BYTES: 50 * 1024**3,
    Quota.STREAMS: None,
    Quota.HELD_REQUESTS: 1_000,
    Quota.REQUESTS_PER_SECOND: None,
}
PER_PROCESS = (Quota.STREAMS, Quota.HELD_REQUESTS, Quota.REQUESTS_PER_SECOND)
"""The quotas that each server process counts for itself."""

UNLIMITED, DEFAULT = "unlimited", "default"
MAX_LIMIT = 2**53 - 1
"""The largest integer that every JSON parser reads exactly."""

_BINARY_UNITS = {"TiB": 1024**4, "GiB": 1024**3, "MiB": 1024**2, "KiB": 1024}
_DECIMAL_UNITS = {"TB": 1000**4, "GB": 1000**3, "MB": 1000**2, "kB": 1000, "B": 1}
_UNITS = {name.lower(): size for name, size in (_BINARY_UNITS | _DECIMAL_UNITS).items()}
_INTEGER = re.compile(r"[0-9]{1,20}|[0-9]{1,3}([,_][0-9]{3}){1,6}")
_SIZE = re.compile(rf"([0-9]{{1,20}}(?:\.[0-9]{{1,6}})?) ?({'|'.join(_UNITS)})")

_REMEDIES = {
    Quota.AGENTS: "Remove an agent",
    Quota.SERVICES: "Remove a service",
    Quota.PROJECTS: "Use an existing project",
    Quota.ROOMS: "Use an existing room",
    Quota.SCHEDULES: "Delete a schedule",
    Quota.SOURCES: "Delete an inbound webhook",
    Quota.PENDING_EVENTS: "Retry after events have been completed or cancelled",
    Quota.STORED_BYTES: "Retry after events have been completed or data has been deleted",
    Quota.STREAMS: "Close a stream or poll instead",
    Quota.HELD_REQUESTS: "Retry later or without waiting",
    Quota.REQUESTS_PER_SECOND: "Send requests more slowly",
}


@lru_cache(maxsize=1_024)
def decode_limits(stored: str | None) -> QuotaLimits:
    """Return all limits of a tenant, given its `quota_limits` column."""
    overrides = orjson.loads(stored or "{}")
    return {quota: overrides.get(quota, default) for quota, default in DEFAULT_LIMITS.items()}


def encode_limits(limits: QuotaLimits) -> str | None:
    """Return the `quota_limits` column, which holds only the limits that are not the default."""
    overrides = {str(q): limit for q, limit in limits.items() if limit != DEFAULT_LIMITS[q]}
    return orjson.dumps(overrides).decode() if overrides else None


def decode_amounts(stored: str | None) -> dict[str, int]:
    """Return the amounts by quota name in a `quota_usage` or `quota_bounds` column."""
    return orjson.loads(stored) if stored else {}


def encode_amounts(amounts: Mapping[str, int]) -> str:
    """Return the text of a `quota_usage` or `quota_bounds` column. Equal amounts give equal texts."""
    return orjson.dumps({str(name): amounts[name] for name in sorted(amounts)}).decode()


def parse_limit(quota: Quota, text: str) -> int | None:
    """Parse a limit as a person writes it, such as `5000`, `50GiB`, `unlimited` or `default`.

    Raises:
        ValidationFailed: The text is not a valid limit. The pointer is the quota's name.
    """
    cleaned = text.strip().lower()
    if cleaned in (UNLIMITED, DEFAULT):
        return DEFAULT_LIMITS[quota] if cleaned == DEFAULT else None
    value = -1
    if _INTEGER.fullmatch(cleaned):
        value = int(cleaned.replace(",", ""))
    elif quota is Quota.STORED_BYTES and (size := _SIZE.fullmatch(cleaned)):
        value = int(Decimal(size[1]) * _UNITS[size[2]])
    # A rate of 0 would stop the tenant, although it means no limit in the server's settings.
    minimum = 1 if quota is Quota.REQUESTS_PER_SECOND else 0
    if minimum <= value <= MAX_LIMIT:
        return value
    expected = (
        "a size below 8192TiB (such as 50GiB or 500MB)"
        if quota is Quota.STORED_BYTES
        else f"a whole number from {minimum} to {MAX_LIMIT}"
    )
    raise ValidationFailed.at(
        f"/{quota}", f"must be {expected}, {UNLIMITED} or {DEFAULT}, but is {text[:40]!r}"
    )


def format_limit(quota: Quota, limit: int | None) -> str:
    """Return a limit in a form that `parse_limit` reads back exactly."""
    if limit is None:
        return UNLIMITED
    if quota is not Quota.STORED_BYTES:
        return f"{limit:,}"
    units = (_BINARY_UNITS | _DECIMAL_UNITS).items()
    name, size = max((unit for unit in units if limit % unit[1] == 0), key=lambda unit: unit[1])
    return f"{limit // size} {name}" if limit else "0 B"


def format_usage(quota: Quota, used: int) -> str:
    """Return an amount for display. Sizes are rounded."""
    if quota is not Quota.STORED_BYTES:
        return f"{used:,}"
    for name, size in _BINARY_UNITS.items():
        if used >= size:
            return f"{used / size:.1f} {name}"
    return f"{used} B"


def build_error(quota: Quota, limit: int, retry_after_seconds: int | None = None) -> QuotaExceeded:
    """Return the error for a request that would exceed a quota."""
    scope = " per server process" if quota in PER_PROCESS else ""
    return QuotaExceeded(
        f"The request would exceed the tenant's {quota} quota of {format_limit(quota, limit)}"
        f"{scope}, so nothing was changed. {_REMEDIES[quota]}, or ask a platform admin to raise "
        "the quota.",
        quota=quota.value,
        limit=limit,
        retry_after_seconds=retry_after_seconds,
    )
