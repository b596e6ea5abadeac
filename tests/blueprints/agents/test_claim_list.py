"""`GET A/inbox/claims` is paged by count and by size."""

from __future__ import annotations

import pytest

from restante.context import PAGE_BYTES
from tests.support.world import Caller

pytestmark = [pytest.mark.quick, pytest.mark.usefixtures("database")]


def pages(agent: Caller, query: str) -> list[list[str]]:
    """Return the event ids of each page, following `next_page_token` to the end."""
    found, suffix = [], ""
    while True:
        response = agent.get(f"A/inbox/claims?{query}{suffix}")
        assert len(response.data) <= PAGE_BYTES
        found.append([event["event_id"] for event in response.json["events"]])
        if response.json["next_page_token"] is None:
            return found
        suffix = f"&page_token={response.json['next_page_token']}"


def test_pages_follow_the_claim_order(alice: Caller, bob: Caller) -> None:
    a, b, c, d = (bob.publish(alice, priority=p)[0]["event_id"] for p in (0, 5, 0, 5))
    alice.claim()
    assert pages(alice, "limit=1") == [[b], [d], [a], [c]]
    assert pages(alice, "limit=3") == [[b, d, a], [c]]
    assert pages(alice, "limit=4") == pages(alice, "") == [[b, d, a, c]]


def test_settling_a_page_does_not_skip_claims(alice: Caller, bob: Caller) -> None:
    first, second = (bob.publish(alice)[0]["event_id"] for _ in range(2))
    alice.claim()
    token = alice.get("A/inbox/claims?limit=1").json["next_page_token"]
    alice.post(f"A/inbox/{first}/ack", {"claim_generation": 1})
    assert pages(alice, f"page_token={token}") == [[second]]


def test_page_ends_at_4_mib(alice: Caller, bob: Caller) -> None:
    ids = [bob.publish(alice, payload={"x": "y" * 250_000})[0]["event_id"] for _ in range(20)]
    while alice.claim(limit=100):
        pass
    assert pages(alice, "limit=1000") == [ids[:16], ids[16:]]


def test_token_is_valid_only_for_its_own_list(alice: Caller, bob: Caller) -> None:
    bob.publish(alice)
    bob.publish(alice)
    alice.claim(consumer="one")
    token = alice.get("A/inbox/claims?limit=1&consumer=one").json["next_page_token"]
    for caller, query in ((alice, ""), (alice, "consumer=two"), (bob, "consumer=one")):
        response = caller.get(f"A/inbox/claims?page_token={token}&{query}")
        assert response.json["type"] == "/problems/page-token-invalid"
