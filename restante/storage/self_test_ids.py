"""Ids of the temporary rows that `restante doctor` tests an installation with.

One id serves as the tenant, project, agent and credential of a test. It has a prefix that no UUIDv7
has, followed by its expiry time. Lists, metrics and the audit log recognise it without a lookup and
leave it out.
"""

from __future__ import annotations

import os
from datetime import UTC, datetime
from typing import Any

from sqlalchemy import ColumnElement

_PREFIX = b"\x00doc"
_FIRST, _LAST = _PREFIX + bytes(12), _PREFIX + b"\xff" * 12


def new_self_test_id(expires_at: datetime) -> bytes:
    """Return a new id whose rows may be deleted after `expires_at` (naive UTC)."""
    return _with_time(expires_at) + os.urandom(7)


def is_self_test(raw_id: bytes | None) -> bool:
    """Return whether the id belongs to a self-test."""
    return raw_id is not None and raw_id.startswith(_PREFIX)


def not_self_test(column: ColumnElement[Any]) -> ColumnElement[bool]:
    """Return the SQL condition that excludes the ids of self-tests."""
    return ~column.between(_FIRST, _LAST)


def expired_self_test(column: ColumnElement[Any], now: datetime) -> ColumnElement[bool]:
    """Return the SQL condition that selects the ids of self-tests that have expired by `now`."""
    return column.between(_FIRST, _with_time(now) + bytes(7))


def _with_time(moment: datetime) -> bytes:
    return _PREFIX + int(moment.replace(tzinfo=UTC).timestamp()).to_bytes(5, "big")
