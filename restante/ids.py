"""Generate and encode ids.

An id is a UUIDv7 (RFC 9562, section 5.7). It is stored as 16 bytes, and appears in the API as a
prefix and 32 hex digits.

`restante doctor` tests an installation with temporary rows. One self-test id serves as the tenant,
project, agent and credential of such a test. It starts with bytes that no UUIDv7 has, followed by
its expiry time, so lists, metrics and the audit log can exclude it without a lookup.
"""

from __future__ import annotations

import os
import struct
import threading
import time
from datetime import UTC, datetime
from enum import StrEnum
from typing import Any

from sqlalchemy import ColumnElement, SQLColumnExpression

from restante.errors import NotFound


class Prefix(StrEnum):
    """The part of a public id before the underscore, which gives the type of resource."""

    TENANT = "ten"
    PROJECT = "prj"
    AGENT = "agt"
    SERVICE = "svc"
    EVENT = "evt"
    CALLBACK = "cb"
    ATTEMPT = "att"
    SOURCE = "src"
    KEY = "key"
    MEMBER = "opr"
    ASSIGNMENT = "asg"
    ROOM = "room"
    SCHEDULE = "sch"
    POST = "post"
    AUDIT = "aud"
    SESSION = "ses"
    PASSKEY = "psk"
    TASK = "tsk"
    CONTEXT = "ctx"
    MESSAGE = "msg"
    ARTIFACT = "art"
    JOB = "job"
    CLIENT = "cli"


_UUID_LAYOUT = struct.Struct(">IHHQ")  # Time (high), time (low), version, variant.


class _IdGenerator:
    """A generator of strictly increasing ids, so that a request's events sort in their given order."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._last = 0

    def next(self, count: int) -> list[bytes]:
        milliseconds, rest = divmod(time.time_ns(), 1_000_000)
        ticks = milliseconds << 12 | rest * 4096 // 1_000_000
        with self._lock:
            first = max(ticks, self._last + 1)
            self._last = first + count - 1
        tails = struct.unpack(f">{count}Q", os.urandom(8 * count))
        return [
            _UUID_LAYOUT.pack(
                tick >> 28,
                tick >> 12 & 0xFFFF,
                0x7000 | tick & 0xFFF,
                tail & 0x3FFF_FFFF_FFFF_FFFF | 0x8000_0000_0000_0000,
            )
            for tick, tail in enumerate(tails, first)
        ]


_generator = _IdGenerator()


def new_id() -> bytes:
    """Return a new UUIDv7 that is greater than all earlier ones from this process."""
    return _generator.next(1)[0]


def new_ids(count: int) -> list[bytes]:
    """Return `count` ascending ids. For 100 ids, this is five times as fast as `new_id`."""
    return _generator.next(count)


def read_id_time(raw: bytes) -> float:
    """Return the Unix time at which an id was created, by the clock of the host that created it."""
    return int.from_bytes(raw[:6]) / 1000


def encode_id(prefix: Prefix, raw: bytes) -> str:
    """Return the public form of an id, such as `evt_` followed by 32 hex digits."""
    return prefix + "_" + raw.hex()


class PublicIdProperty:
    """An attribute that computes the public form of the id in another attribute."""

    def __init__(self, prefix: Prefix, attribute: str = "id") -> None:
        self._prefix, self._attribute = prefix, attribute

    def __get__(self, instance: object, owner: type | None = None) -> str:
        return encode_id(self._prefix, getattr(instance, self._attribute))


def decode_id(prefix: Prefix, text: str) -> bytes | None:
    """Return the 16 bytes of a public id, or None if it is malformed or has another prefix."""
    head, _, digits = text.partition("_")
    if head != prefix or len(digits) != 32:
        return None
    try:
        raw = bytes.fromhex(digits)
    except ValueError:
        return None
    return raw if raw.hex() == digits else None


def parse_id(prefix: Prefix, public_id: str) -> bytes:
    """Decode a public id, or raise NotFound if it is malformed."""
    raw_id = decode_id(prefix, public_id)
    if raw_id is None:
        raise NotFound
    return raw_id


_SELF_TEST_PREFIX = b"\x00doc"
_FIRST, _LAST = _SELF_TEST_PREFIX + bytes(12), _SELF_TEST_PREFIX + b"\xff" * 12


def new_self_test_id(expires_at: datetime) -> bytes:
    """Return a new id whose rows may be deleted after `expires_at` (naive UTC)."""
    return _self_test_prefix_at(expires_at) + os.urandom(7)


def is_self_test(raw_id: bytes | None) -> bool:
    """Return whether the id belongs to a self-test."""
    return raw_id is not None and raw_id.startswith(_SELF_TEST_PREFIX)


def not_self_test(column: SQLColumnExpression[Any]) -> ColumnElement[bool]:
    """Return the SQL condition that excludes the ids of self-tests."""
    return ~column.between(_FIRST, _LAST)


def expired_self_test(column: SQLColumnExpression[Any], now: datetime) -> ColumnElement[bool]:
    """Return the SQL condition that selects the ids of self-tests that have expired by `now`."""
    return column.between(_FIRST, _self_test_prefix_at(now) + bytes(7))


def _self_test_prefix_at(moment: datetime) -> bytes:
    return _SELF_TEST_PREFIX + int(moment.replace(tzinfo=UTC).timestamp()).to_bytes(5, "big")
