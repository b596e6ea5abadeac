"""Test that long polls end on a new event, timeout, revocation or drain."""

from __future__ import annotations

import socket
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from types import SimpleNamespace
from typing import Any

import pytest
from sqlalchemy import delete, update
from sqlalchemy.pool import QueuePool
from werkzeug.test import TestResponse

from blueprints.api_common import long_polling
from restante.ids import Prefix, decode_id
from restante.inbox.leasing import claim
from restante.inbox.reading import read
from restante.models.accounts import GrantedScope
from restante.models.auth import Credential
from restante.notifications.hub import Subscription
from tests.blueprints.support.waits import replace_waits
from tests.support.waiting import PATIENCE_SECONDS, wait_until
from tests.support.world import Caller, World, verbs

pytestmark = pytest.mark.quick


@pytest.fixture
def settings() -> dict[str, object]:
    return {"heartbeat_seconds": 0.1}


@pytest.fixture
def threads() -> Iterator[ThreadPoolExecutor]:
    with ThreadPoolExecutor(4) as pool:
        yield pool


@pytest.fixture
def frozen_clock(monkeypatch: pytest.MonkeyPatch) -> None:
    """Freeze the clock so that long polls never time out."""
    monkeypatch.setattr(long_polling, "time", SimpleNamespace(monotonic=lambda: 0.0))


@pytest.fixture
def waits(monkeypatch: pytest.MonkeyPatch) -> list[float | None]:
    """Record the requested wait times without waiting."""
    requested: list[float | None] = []
    monkeypatch.setattr(Subscription, "wait", lambda _, seconds=None: requested.append(seconds))
    return requested


StartLongPoll = Callable[..., "Future[TestResponse]"]


@pytest.fixture
def start_long_poll(
    world: World, threads: ThreadPoolExecutor, frozen_clock: None
) -> Iterator[StartLongPoll]:
    """Return a function that starts a request in a thread and waits until it subscribes."""

    def start(caller: Caller, method: str, path: str, **given: object) -> Future[TestResponse]:
        raw = decode_id(Prefix.AGENT, caller.id)
        before = len(world.state.hub.get_subscriptions(raw or b""))
        apart = Caller(world.app.test_client(), caller.id, caller.secret, caller.token)
        future = threads.submit(apart.call, method, path, **given)
        wait_until(
            lambda: future.done() or len(world.state.hub.get_subscriptions(raw or b"")) > before,
            "the call is held",
        )
        return future

    yield start
    world.state.hub.drain()


def test_claim_waits_for_a_publish(
    world: World, alice: Caller, bob: Caller, start_long_poll: StartLongPoll
) -> None:
    call = start_long_poll(alice, "POST", "A/inbox/claim", json={"wait_seconds": 20})
    bob.publish(alice, project="main")
    response = call.result(timeout=PATIENCE_SECONDS)
    assert [e["sequence_number"] for e in response.json["events"]] == [1]
    raw = decode_id(Prefix.AGENT, alice.id)
    assert world.state.hub.get_subscriptions(raw or b"") == ()


def test_read_waits_for_a_publish(
    alice: Caller, bob: Caller, start_long_poll: StartLongPoll
) -> None:
    call = start_long_poll(alice, "GET", "A/inbox?wait_seconds=20")
    bob.publish(alice)
    assert [e["sequence_number"] for e in call.result(timeout=PATIENCE_SECONDS).json["events"]] == [
        1
    ]


def test_long_poll_returns_at_once_if_events_are_claimable(
    alice: Caller, bob: Caller, waits: list[float | None]
) -> None:
    bob.publish(alice)
    # nothing after the cursor, but something can be claimed
    page = alice.get("A/inbox?after_cursor=1&wait_seconds=30").json
    assert (page["events"], page["claimable"]) == ([], 1)
    assert len(alice.claim(wait_seconds=30)) == 1
    assert not waits


def test_empty_page_with_more_to_read_does_not_wait(
    world: World, ci: Caller, monkeypatch: pytest.MonkeyPatch, waits: list[float | None]
) -> None:
    monkeypatch.setattr(read, "PAGE_EXAMINED", 3)
    carol = world.agent("acme", "carol", verbs("main") + verbs("other"))
    for _ in range(4):
        ci.publish(carol, project="other")
    narrow = world.narrowed(carol, verbs("main", "read"))
    page = narrow.get("A/inbox?wait_seconds=20").json
    assert (page["events"], page["next_cursor"], page["has_more"]) == ([], 3, True)
    assert not waits


def test_new_agent_gets_a_short_poll_interval(alice: Caller) -> None:
    assert 800 <= alice.get("A/inbox").json["next_poll_ms"] <= 1200
    assert 800 <= alice.post("A/inbox/claim", {}).json["next_poll_ms"] <= 1200


def test_long_poll_ends_at_its_timeout(
    alice: Caller, waits: list[float | None], monkeypatch: pytest.MonkeyPatch
) -> None:
    clock = SimpleNamespace(monotonic=lambda: sum(filter(None, waits)))
    monkeypatch.setattr(long_polling, "time", clock)
    response = alice.post("A/inbox/claim", {"wait_seconds": 1})
    assert (response.status_code, response.json["events"]) == (200, [])
    assert sum(filter(None, waits)) == pytest.approx(1)


@pytest.fixture
def connection(alice: Caller) -> Iterator[socket.socket]:
    """Return the client's end of the connection that all of Alice's requests appear to use."""
    server_side, client_side = socket.socketpair()
    with server_side, client_side:
        alice.client.environ_base["gunicorn.socket"] = server_side
        yield client_side


def test_long_poll_only_settles_if_its_client_left_before_it_began(
    alice: Caller, bob: Caller, connection: socket.socket
) -> None:
    bob.publish(alice)
    ack = {"event_id": alice.claim()[0]["event_id"], "claim_generation": 1}
    bob.publish(alice)
    connection.close()
    response = alice.post("A/inbox/claim", {"ack": [ack], "wait_seconds": 20}).json
    assert (response["results"][0]["status"], response["events"]) == ("completed", [])
    assert "reason" not in response
    assert [event["claim_generation"] for event in alice.claim()] == [1]


def test_long_poll_reads_nothing_for_a_client_that_has_left(
    alice: Caller, bob: Caller, connection: socket.socket, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An event that was read is not escalated."""

    def leave_and_publish(*_: object) -> None:
        connection.close()
        bob.publish(alice)

    monkeypatch.setattr(Subscription, "wait", leave_and_publish)
    assert alice.get("A/inbox?wait_seconds=20").json["events"] == []


@pytest.mark.usefixtures("frozen_clock")
@pytest.mark.parametrize("settings", [{"heartbeat_seconds": 20}])
def test_long_poll_soon_retries_an_event_that_another_claim_had_locked(
    alice: Caller, bob: Caller, waits: list[float | None], monkeypatch: pytest.MonkeyPatch
) -> None:
    lock_next = claim.lock_next

    def skip_all_at_first(*args: Any) -> dict[bytes, Any]:
        return {inbox: rows if waits else [] for inbox, rows in lock_next(*args).items()}

    monkeypatch.setattr(claim, "lock_next", skip_all_at_first)
    bob.publish(alice)
    assert (len(alice.claim(wait_seconds=30)), waits) == (1, [1])


def test_long_poll_holds_no_database_connection(
    world: World, alice: Caller, start_long_poll: StartLongPoll
) -> None:
    calls = [
        start_long_poll(alice, "POST", "A/inbox/claim", json={"wait_seconds": 20}) for _ in range(3)
    ]
    pool = world.state.database.engine.pool
    assert isinstance(pool, QueuePool)
    wait_until(lambda: pool.checkedout() == 0, "no connection is in use")
    assert not any(call.done() for call in calls)
    world.state.hub.drain()
    assert [call.result(timeout=PATIENCE_SECONDS).json["events"] for call in calls] == [[], [], []]


def test_drain_ends_long_polls_with_empty_responses(
    world: World, alice: Caller, start_long_poll: StartLongPoll
) -> None:
    claiming = start_long_poll(alice, "POST", "A/inbox/claim", json={"wait_seconds": 30})
    reading = start_long_poll(alice, "GET", "A/inbox?wait_seconds=30")
    world.state.hub.drain()
    for call in (claiming, reading):
        response = call.result(timeout=PATIENCE_SECONDS)
        assert (response.status_code, response.json["events"]) == (200, [])
        assert "next_poll_ms" in response.json
    # Later requests do not wait.
    assert alice.post("A/inbox/claim", {"wait_seconds": 30}).json["events"] == []


def test_revoked_credential_ends_long_poll_with_401(
    world: World, alice: Caller, start_long_poll: StartLongPoll
) -> None:
    call = start_long_poll(alice, "POST", "A/inbox/claim", json={"wait_seconds": 30})
    raw = decode_id(Prefix.AGENT, alice.id)
    world.state.database.run(
        lambda s: s.execute(
            update(Credential)
            .where(Credential.principal_id == raw)
            .values(revoked_at=Credential.created_at)
        )
    )
    response = call.result(timeout=PATIENCE_SECONDS)
    assert (response.status_code, response.json["type"]) == (401, "/problems/unauthenticated")


def test_removed_grant_ends_long_poll_with_401(
    world: World, alice: Caller, start_long_poll: StartLongPoll
) -> None:
    call = start_long_poll(alice, "POST", "A/inbox/claim", json={"wait_seconds": 30})
    raw = decode_id(Prefix.AGENT, alice.id)
    world.state.database.run(
        lambda s: s.execute(delete(GrantedScope).where(GrantedScope.principal_id == raw))
    )
    response = call.result(timeout=PATIENCE_SECONDS)
    assert (response.status_code, response.json["type"]) == (401, "/problems/unauthenticated")
    assert alice.get("A/inbox").status_code == 403


def test_two_waiting_claims_each_get_one_event(
    alice: Caller, bob: Caller, start_long_poll: StartLongPoll
) -> None:
    calls = [
        start_long_poll(alice, "POST", "A/inbox/claim", json={"wait_seconds": 20, "limit": 1})
        for _ in range(2)
    ]
    for _ in range(2):
        bob.publish(alice)
    got = [
        e["sequence_number"]
        for call in calls
        for e in call.result(timeout=PATIENCE_SECONDS).json["events"]
    ]
    assert sorted(got) == [1, 2]


def test_publish_between_query_and_wait_is_not_missed(
    world: World,
    alice: Caller,
    bob: Caller,
    threads: ThreadPoolExecutor,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    looked, go_on = threading.Event(), threading.Event()
    wait = Subscription.wait

    def paused(self: Subscription, timeout_seconds: float | None = None) -> bool:
        looked.set()
        assert go_on.wait(PATIENCE_SECONDS)
        return wait(self, timeout_seconds)

    monkeypatch.setattr(Subscription, "wait", paused)
    call = threads.submit(alice.post, "A/inbox/claim", {"wait_seconds": 20})
    assert looked.wait(PATIENCE_SECONDS)
    Caller(world.app.test_client(), bob.id, bob.secret, bob.token).publish(alice)
    go_on.set()
    assert len(call.result(timeout=PATIENCE_SECONDS).json["events"]) == 1


def test_long_poll_is_notified_of_events_in_a_regained_project(
    world: World, ci: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    grants = verbs("main") + verbs("other")
    agent = world.agent("acme", "both", grants)
    admin = world.service("acme", "admin", ["tenant:grants:write"])
    set_grants = partial(admin.call_json, "PUT", f"admin/agents/{agent.id}/grants")
    set_grants(grants=verbs("main"))
    assert agent.claim() == []
    script = replace_waits(world, monkeypatch)
    response = script.get(
        agent,
        "A/inbox",
        partial(set_grants, grants=grants),
        partial(ci.publish, agent, project="other"),
    )
    assert [event["project"] for event in response.json["events"]] == ["other"]
    assert script.notified[1:] == [True]
