"""Test that bodies with too many fields and items are rejected before validation."""

from __future__ import annotations

import pytest

from tests.blueprints.support.events import JSON, publication
from tests.blueprints.support.problems import pointers
from tests.support.world import Caller


@pytest.mark.parametrize(
    ("path", "body"),
    [
        ("turn", b"{" + b",".join(b'"%x":0' % number for number in range(50_001)) + b"}"),
        ("turn", b'{"publish":[' + b"{}," * 50_000 + b"{}]}"),
        ("settle", b'{"ack":[' + b'{"result":{}},' * 30_000 + b"{}]}"),
        ("settle", b'{"ack":' + b"[" * 900 + b"{}," * 50_000 + b"{}" + b"]" * 900 + b"}"),
    ],
    ids=["members", "items", "both", "far down"],
)
def test_body_with_too_many_items_is_rejected_before_validation(
    alice: Caller, path: str, body: bytes
) -> None:
    """Reporting an error for each item of an 8 MiB body would need a gigabyte of memory."""
    response = alice.post(f"A/inbox/{path}", data=body, content_type=JSON)
    assert pointers(response) == [""]
    (fault,) = response.json["errors"]
    assert fault["detail"].startswith("The request has more than 50,000 fields and array items")


def test_payload_items_do_not_count_towards_the_limit(alice: Caller) -> None:
    body = publication(alice, payload={"type": "t", "items": [0] * 60_000})
    assert alice.post("events", body).status_code == 201
