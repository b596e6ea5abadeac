"""Tests that a request cannot set the producer that the server records."""

from __future__ import annotations

import pytest

from tests.blueprints.support.problems import pointers
from tests.support.world import Caller

FORGED = {"kind": "service", "id": "svc_" + "0" * 32, "name": "root", "signed": True}


@pytest.mark.slow
@pytest.mark.parametrize(
    "member",
    ["producer", "signed", "tenant", "tenant_id", "authenticated_by", "created_at", "event_id"],
)
def test_server_set_fields_in_the_body_return_422(alice: Caller, member: str) -> None:
    body = {"project": "main", "type": "t", "payload": {}, member: FORGED}
    assert pointers(alice.post("A/events", body)) == [f"/{member}"]
    assert alice.claim() == []


def test_payload_cannot_set_the_producer(alice: Caller) -> None:
    payload = {"type": "t", "producer": FORGED, "signed": True}
    alice.publish(alice, payload=payload, type="t")
    (event,) = alice.claim()
    assert event["payload"] == payload
    assert event["producer"]["id"] == alice.id
    assert (event["producer"]["kind"], event["producer"]["signed"]) == ("agent", False)


def test_headers_cannot_set_the_producer(alice: Caller) -> None:
    body = {"recipients": [alice.id], "project": "main", "type": "t", "payload": {}}
    headers = {"X-Restante-Producer": "svc_1", "Signature-Agent": "root", "X-Signed": "true"}
    assert alice.post("events", body, headers=headers).status_code == 201
    (event,) = alice.claim()
    assert (event["producer"]["id"], event["producer"]["signed"]) == (alice.id, False)
