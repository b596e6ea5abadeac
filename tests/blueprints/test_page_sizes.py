"""A request or a maintenance step loads no more large values than one page can hold."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeVar

import pytest
from sqlalchemy import event

from restante.context import PAGE_BYTES, PROGRESS_BYTES
from restante.ids import Prefix, decode_id
from restante.inbox.state import retention, timers
from tests.blueprints.console.support.browser import signed_in
from tests.support.world import Caller, World

pytestmark = pytest.mark.slow

T = TypeVar("T")
LARGE = {"text": "x" * 250_000}
COUNT = 24
"""So many large values are one and a half pages."""
ONE_PAGE = PAGE_BYTES + 300_000
"""A list may load the first item that does not fit."""
NO_LARGE_VALUE = 200_000
MONTH = 31 * 86_400


def loading_at_most(world: World, limit: int, work: Callable[[], T]) -> T:
    """Run `work`, and check how many bytes of binary columns it read from SQLite."""
    loaded = 0

    def count(_cursor: Any, row: tuple[Any, ...]) -> tuple[Any, ...]:
        nonlocal loaded
        loaded += sum(len(value) for value in row if type(value) is bytes)
        return row

    def watch(_connection: Any, cursor: Any, *_rest: Any) -> None:
        cursor.row_factory = count

    event.listen(world.state.database.engine, "before_cursor_execute", watch)
    try:
        result = work()
    finally:
        event.remove(world.state.database.engine, "before_cursor_execute", watch)
    assert 0 < loaded <= limit
    return result


def publish_large(agent: Caller, **fields: Any) -> list[str]:
    return [agent.publish(agent, payload=LARGE, **fields)[0]["event_id"] for _ in range(COUNT)]


def claim_all(agent: Caller) -> list[dict[str, Any]]:
    """Claim every event, and return the fields that settle each."""
    claims = []
    while events := agent.claim(limit=1000):
        claims += [{name: e[name] for name in ("event_id", "claim_generation")} for e in events]
    return claims


def settle(agent: Caller, verb: str, claims: list[dict[str, Any]], **fields: Any) -> None:
    response = agent.post("A/inbox/settle", {verb: [claim | fields for claim in claims]})
    assert all("problem" not in result for result in response.json["results"])


def test_room_posts(world: World, alice: Caller) -> None:
    room = alice.post("rooms", {"project": "main", "name": "r", "members": []}).json
    path = f"rooms/{room['room_id']}/posts"
    for content in ["small"] * 40 + [LARGE] * COUNT:
        assert alice.post(path, {"content": content}).status_code == 201
    first = loading_at_most(world, ONE_PAGE, lambda: alice.get(f"{path}?limit=1000")).json
    rest = alice.get(f"{path}?limit=1000&after={first['posts'][-1]['number']}").json
    assert [post["number"] for post in first["posts"] + rest["posts"]] == [*range(1, 41 + COUNT)]
    assert (first["has_more"], rest["has_more"]) == (True, False)


def test_live_claims(world: World, alice: Caller) -> None:
    publish_large(alice)
    claim_all(alice)
    assert loading_at_most(world, ONE_PAGE, lambda: alice.get("A/inbox/claims")).json["events"]


def test_lists_without_payloads_load_none(world: World, alice: Caller) -> None:
    publish_large(alice, correlation_id="c", delay_seconds=600)
    browser = signed_in(world)
    for request in (
        lambda: alice.get("events?correlation_id=c&limit=1000"),
        lambda: browser.get("/events?correlation_id=c&status=scheduled"),
        lambda: browser.get(f"/inboxes/{alice.id}?status=scheduled"),
    ):
        assert "evt_" in loading_at_most(world, NO_LARGE_VALUE, request).text


def test_repeating_or_superseding_loads_no_payload(world: World, alice: Caller) -> None:
    fields = {"delay_seconds": 600, "supersedes_key": "s"}
    alice.publish(alice, payload=LARGE, idempotency_key="k", **fields)
    for more in ({"payload": LARGE, "idempotency_key": "k"}, {}):
        loading_at_most(world, NO_LARGE_VALUE, lambda m=more: alice.publish(alice, **fields, **m))


def test_progress_counts_towards_the_size_of_a_claim(alice: Caller) -> None:
    item = {"project": "main", "type": "t", "payload": {"text": "x" * 20_000}}
    alice.post("A/events", {"events": [item] * 200})
    claims = claim_all(alice)
    settle(alice, "renew", claims, progress={"text": "y" * 4_000})
    settle(alice, "release", claims)
    assert len(alice.claim(limit=1000)) == PAGE_BYTES // (20_011 + PROGRESS_BYTES)


def test_steps_count_towards_the_size_of_a_claim(world: World, alice: Caller) -> None:
    alice.post("A/events", {"events": [{"project": "main", "type": "t", "payload": {}}] * COUNT})
    claims = claim_all(alice)
    settle(alice, "renew", claims, step={"name": "large", "result": LARGE})
    step = {"name": "small", "result": 1}
    loading_at_most(world, NO_LARGE_VALUE, lambda: settle(alice, "renew", claims, step=step))
    loading_at_most(world, ONE_PAGE, lambda: alice.get("A/inbox/claims"))
    settle(alice, "release", claims)
    assert len(alice.claim(limit=1000)) == PAGE_BYTES // 250_000


def test_errors_count_towards_the_size_of_a_quarantine_page(world: World, alice: Caller) -> None:
    root = world.service("acme", "root", ["tenant:quarantine:read"])
    item = {"project": "main", "type": "t", "payload": {"text": "x" * 40_000}}
    alice.post("A/events", {"events": [item] * 100})
    settle(alice, "reject", claim_all(alice), reason="€" * 2_000)
    first = root.get("admin/quarantine?limit=1000").json
    rest = root.get(f"admin/quarantine?limit=1000&page_token={first['next_page_token']}").json
    assert len(first["events"]) <= PAGE_BYTES // 46_000
    assert len(first["events"] + rest["events"]) == 100


def test_scheduled_events_become_due_a_page_at_a_time(world: World, alice: Caller) -> None:
    ids = publish_large(alice, delay_seconds=60)
    world.pass_time(61)
    inbox, run = decode_id(Prefix.AGENT, alice.id) or b"", world.state.database.run
    loading_at_most(
        world, ONE_PAGE, lambda: run(lambda s: timers._append_scheduled(s, inbox, nowait=False))
    )
    ids += publish_large(alice, delay_seconds=60)
    world.pass_time(61)
    assert run(lambda s: timers.run_due(s, inbox)) > 16
    assert [claim["event_id"] for claim in claim_all(alice)] == ids


def test_results_are_archived_a_page_at_a_time(world: World, alice: Caller) -> None:
    for _ in range(COUNT):
        alice.publish(alice)
    claims = claim_all(alice)
    settle(alice, "ack", claims, result=LARGE)
    world.pass_time(MONTH)
    inbox, run = decode_id(Prefix.AGENT, alice.id) or b"", world.state.database.run
    run(lambda s: retention.advance_oldest_cursor(s, inbox))
    first = loading_at_most(world, ONE_PAGE, lambda: run(lambda s: retention.archive(s, inbox)))
    assert first + run(lambda s: retention.archive(s, inbox)) == COUNT
    loading_at_most(world, NO_LARGE_VALUE, lambda: settle(alice, "ack", claims))
