"""A claim says how many positions of its ordering key were skipped just before it."""

from __future__ import annotations

import pytest

from tests.blueprints.support.asks import WHY, run_timers, start
from tests.blueprints.support.events import try_settle
from tests.support.world import Caller, World

pytestmark = [pytest.mark.quick, pytest.mark.usefixtures("database")]


def test_gap_counts_quarantined_cancelled_and_expired_events(
    world: World, alice: Caller, ci: Caller
) -> None:
    first = start(ci, alice, ordering_key="k")
    (cancelled,) = ci.publish(alice, ordering_key="k")
    ci.publish(alice, ordering_key="k", expires_in_seconds=1)
    ci.publish(alice, ordering_key="k")
    ci.post(f"events/{cancelled['event_id']}/cancel", WHY)
    run_timers(world, 2)
    try_settle(alice, first, "reject", **WHY)
    for action in ("release", "ack"):
        (event,) = alice.claim()
        assert (event["ordering_sequence"], event["ordering_gap"]) == (4, 3)
        try_settle(alice, event, action)
    assert "ordering_gap" not in first | start(ci, alice, ordering_key="k")


def test_gap_is_kept_while_the_key_is_empty(alice: Caller, ci: Caller) -> None:
    try_settle(alice, start(ci, alice, ordering_key="k"), "ack")
    try_settle(alice, start(ci, alice, ordering_key="k"), "reject", **WHY)
    assert start(ci, alice, ordering_key="k")["ordering_gap"] == 1
