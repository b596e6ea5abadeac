"""Test the number of SQL statements of frequent requests. Each includes one that confirms the caller."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from tests.blueprints.support.world import Caller, World

pytestmark = pytest.mark.usefixtures("database")


@pytest.mark.parametrize("batch", [1, 20])
def test_statement_count_does_not_grow_with_batch_size(
    world: World, alice: Caller, bob: Caller, record_statements: Callable[[], Any], batch: int
) -> None:
    message = {"project": "main", "payload": {"type": "t"}}
    bob.publish(alice)
    alice.claim()
    with record_statements() as publishing:
        created = bob.post(f"/api/v1/agents/{alice.id}/events", {"events": [message] * batch})
    assert created.status_code == 201
    with record_statements() as reading:
        alice.get("A/inbox?limit=50")
    with record_statements() as claiming:
        events = alice.claim(limit=batch)
    named = [{"event_id": e["event_id"], "claim_generation": 1} for e in events]
    with record_statements() as acking:
        settled = alice.post("A/inbox/settle", {"ack": named})
    assert [r["status"] for r in settled.json["results"]] == ["completed"] * batch
    with record_statements() as claiming_nothing:
        assert alice.claim() == []
    assert len(publishing) <= 9, publishing
    assert len(reading) <= 5, reading
    assert len(claiming) <= 7, claiming
    assert len(acking) <= 5, acking
    assert len(claiming_nothing) <= 2, claiming_nothing


def test_claim_id_adds_one_statement(
    alice: Caller, bob: Caller, record_statements: Callable[[], Any]
) -> None:
    bob.publish(alice)
    alice.claim(limit=1)
    bob.publish(alice)
    with record_statements() as claiming:
        assert len(alice.claim(claim_id="a-claim-with-a-name")) == 1
    assert len(claiming) <= 8, claiming


def test_rejected_requests_only_confirm_the_caller(
    alice: Caller, record_statements: Callable[[], Any]
) -> None:
    """Only the first denial of each kind in a minute writes an audit entry."""
    alice.claim()
    alice.get("/api/v1/agents/agt_other/inbox")
    alice.get("A/inbox?projects=other")
    with record_statements() as refused:
        assert alice.post("A/inbox/claim", {"limit": 0}).status_code == 422
        assert (
            alice.post("A/inbox/claim", data=b"{", content_type="application/json").status_code
            == 400
        )
        assert alice.get("/api/v1/agents/agt_other/inbox").status_code == 404
        assert alice.get("A/inbox?projects=other").status_code == 403
        assert alice.get("A/inbox/evt_nonsense").status_code == 404
        assert alice.get("/problems/stale-claim").status_code == 200
    assert len(refused) == 5
    assert all("restante_revoked_token" in statement for statement in refused)
