"""Test that the console names the usual causes of `lease_expired`."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from restante.inbox.events import retries
from tests.blueprints.console.support.browser import visit
from tests.blueprints.support.events import quarantine_events
from tests.support.world import Caller, World

HINT = "a lease that was not renewed, or an acknowledgement that the server refused"


def test_each_page_with_the_error_names_its_causes_once(
    world: World, alice: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    # A random retry delay could end before the retry list is read.
    monkeypatch.setattr(retries, "SHORT_BACKOFF", (900.0, 900.0))
    monkeypatch.setattr(retries, "random", SimpleNamespace(random=lambda: 1.0))
    ids = [
        alice.publish(alice, max_attempts=attempts, correlation_id=f"c{attempts}")[0]["event_id"]
        for attempts in (1, 1, 5, 5)
    ]
    alice.claim(limit=4, lease_seconds=10)
    world.pass_time(11)
    alice.get("A/inbox")
    signature = alice.get(f"A/inbox/{ids[0]}").json["failure_signature"]
    for path in (
        f"/events/{ids[0]}",
        f"/events/{ids[2]}",
        f"/events?selected={ids[0]}",
        f"/inboxes/{alice.id}?status=pending&retrying=yes",
        "/quarantine",
        "/quarantine/events",
        f"/quarantine/causes/{signature}",
        f"/quarantine/redrive?failure_signature={signature}",
    ):
        assert visit(world, path).page.text.count(HINT) == 1, path
    assert HINT in visit(world, "/conversations?correlation_id=c1").page.text


def test_other_errors_get_no_hint(world: World, alice: Caller) -> None:
    (event_id,) = quarantine_events(alice, alice, "x")
    for path in (f"/events/{event_id}", "/quarantine", "/quarantine/events"):
        assert HINT not in visit(world, path).page.text
