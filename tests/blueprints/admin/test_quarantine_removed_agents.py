"""Tests for quarantined events of removed agents."""

from __future__ import annotations

from tests.blueprints.support.events import quarantine_events
from tests.blueprints.support.route_requests import ADMIN
from tests.support.world import Caller, World


def test_removed_agents_events_can_be_discarded_but_not_redriven(
    world: World, alice: Caller, bob: Caller, triager: Caller
) -> None:
    ids = quarantine_events(alice, bob, "x")
    admin_service = world.service("acme", "boss", ["tenant:agents:write"])
    assert admin_service.post(f"{ADMIN}/agents/{alice.id}/remove", {}).status_code == 200
    for more in ({}, {"force": True}):
        body = {"filter": {}, "dry_run": True, **more}
        counted = triager.post(f"{ADMIN}/quarantine/redrive", body).json
        assert (counted["matched"], counted["removed"], counted["total"]) == (1, 1, 0)
    amend = {"event_ids": ids, "reason": "r", "amend": {"payload": {}}}
    response = triager.post(f"{ADMIN}/quarantine/redrive", amend)
    assert response.status_code == 422
    assert "Discard the event" in response.json["errors"][0]["detail"]
    counted = triager.post(f"{ADMIN}/quarantine/discard", {"filter": {}, "dry_run": True}).json
    assert (counted["total"], counted["removed"]) == (1, None)
