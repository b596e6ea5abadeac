"""The hash behind `idempotency_key` is the same in every process and for every spelling of a body."""

from __future__ import annotations

import os
import subprocess
import sys
from dataclasses import fields, replace
from datetime import datetime
from typing import Any

import pytest

from restante.inbox.events.publication import Publication

PLAIN = Publication(recipients=(b"r",), project="p", type="t", payload=b"{}")
OTHER_VALUES: dict[str, Any] = {
    "loop_message": "A loop.",
    "facts": "x",
    "project": "q",
    "type": "u",
    "payload": b'{"a":1}',
    "title": "x",
    "priority": 1,
    "correlation_id": "x",
    "reply_to": b"x",
    "ordering_key": "x",
    "available_at": datetime(2030, 1, 1),
    "delay_seconds": 0,
    "expires_at": datetime(2030, 1, 1),
    "expires_in_seconds": 1,
    "max_attempts": 1,
    "backoff": (1, 2),
    "corrects": b"x",
    "supersedes_key": "x",
    "report": frozenset({"expired"}),
    "occurrence": (b"x", datetime(2030, 1, 1)),
}
NOT_COMPARED: dict[str, Any] = {
    "recipients": (b"other",),
    "idempotency_key": "k",
    "causation_id": "x",
    "payload_type_checked": True,
    "traceparent": "00-trace",
}
PRINT_HASH = """
from restante.inbox import Publication
report = frozenset({"quarantined", "expired", "cancelled"})
print(Publication(recipients=(), project="p", type="t", payload=b"{}", report=report).body_hash())
"""


@pytest.mark.slow
def test_hash_does_not_depend_on_the_hash_seed_of_the_process() -> None:
    hashes = {
        subprocess.check_output(
            [sys.executable, "-c", PRINT_HASH], env={**os.environ, "PYTHONHASHSEED": str(seed)}
        )
        for seed in range(4)
    }
    assert len(hashes) == 1


def test_every_field_of_the_body_changes_the_hash() -> None:
    assert OTHER_VALUES.keys() | NOT_COMPARED.keys() == {field.name for field in fields(PLAIN)}
    changed = [replace(PLAIN, **{name: value}) for name, value in OTHER_VALUES.items()]
    assert len({one.body_hash() for one in [PLAIN, *changed]}) == len(changed) + 1
    assert replace(PLAIN, **NOT_COMPARED).body_hash() == PLAIN.body_hash()


@pytest.mark.parametrize(
    ("name", "whole", "decimal"),
    [("delay_seconds", 5, 5.0), ("expires_in_seconds", 5, 5.0), ("backoff", (1, 2), (1.0, 2.0))],
)
def test_equal_numbers_have_the_same_hash(name: str, whole: object, decimal: object) -> None:
    assert (
        replace(PLAIN, **{name: whole}).body_hash() == replace(PLAIN, **{name: decimal}).body_hash()
    )


def test_hash_is_stable_between_releases() -> None:
    """Stored idempotency keys stop matching if this value changes."""
    assert (
        PLAIN.body_hash().hex()
        == "4ca455d7d92e6051436027871ec356537812c19d9122cae6a5e8b2268b86fd59"
    )
