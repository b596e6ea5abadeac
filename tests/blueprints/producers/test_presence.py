"""Tests for the pending count in a publish response."""

from __future__ import annotations

from typing import Any

import pytest

from tests.support.world import Caller, World


@pytest.mark.parametrize("last", [{"delay_seconds": 600}, {"idempotency_key": "k"}], ids=str)
def test_scheduled_and_repeated_events_do_not_change_the_pending_count(
    world: World, alice: Caller, bob: Caller, last: dict[str, Any]
) -> None:
    world.state.presence_cache._clock = lambda: 0.0
    plain = {"recipients": [alice.id], "project": "main", "type": "note", "payload": {}}

    def pending(*events: dict[str, Any]) -> set[int]:
        response = bob.post("events", {"events": events})
        return {event["presence"]["pending"] for event in response.json["events"]}

    assert pending(plain | {"idempotency_key": "k"}, *[plain] * 149) == {150}
    assert pending(*[plain] * 20, plain | last) == {170}
    assert pending(plain | last) == {170}
    assert pending(plain) == {171}


def test_repeat_returns_the_same_event_with_the_current_count(alice: Caller, bob: Caller) -> None:
    body = {"recipients": [alice.id], "project": "main", "type": "note", "payload": {}}
    first, _, again = (
        bob.post("events", body, headers={"Idempotency-Key": key}).json["events"][0]
        for key in ("one", "another", "one")
    )
    assert [reported.pop("presence")["pending"] for reported in (first, again)] == [1, 2]
    assert again == first
