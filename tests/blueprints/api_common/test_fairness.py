"""Test that requests use the scheduler: connections, turns, memory and long polls."""

from __future__ import annotations

import threading
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import replace
from typing import Any
from unittest.mock import Mock

import pytest
from sqlalchemy import select
from sqlalchemy.orm import Session

from blueprints.agents import claim
from blueprints.api_common.admission import SETTLEMENT_ENDPOINTS
from restante.ids import Prefix, decode_id
from restante.inbox.state.append import lock_inboxes
from restante.models.inbox import OrderingKey
from restante.notifications.polls import MAX_CONCURRENT_ATTEMPTS
from restante.semaphore import FairSemaphore, Owner
from restante_server.fairness import scheduler
from restante_server.fairness.scheduler import MAX_RUNNING, Queue
from tests.blueprints.support.sources import build_body, create_sender, post_delivery
from tests.support.factories import EnrolledTenant
from tests.support.waiting import PATIENCE_SECONDS, wait_until
from tests.support.world import Caller, World, verbs


@pytest.fixture
def noisy(world: World, monkeypatch: pytest.MonkeyPatch) -> Caller:
    """Return an agent of its own tenant. No request waits, so one that would gets 503."""
    world.tenant("noisy", "main")
    monkeypatch.setattr(scheduler, "MAX_WAIT_SECONDS", 0)
    return world.agent("noisy", "agent", verbs("main", "read", "claim", "publish"))


def test_tenant_without_a_turn_gets_503_but_can_settle(
    world: World, noisy: Caller, alice: Caller
) -> None:
    noisy.publish(noisy)
    (event,) = noisy.claim()
    shared, tenant_id = world.state.scheduler, world.tenants["noisy"]
    for member in range(MAX_RUNNING):
        shared.permits[Queue.NORMAL].acquire(Owner(tenant_id, member), timeout=0)

    refused = noisy.get("A/inbox")
    assert (refused.status_code, refused.json["type"]) == (503, "/problems/overloaded")
    assert int(refused.headers["Retry-After"]) >= 1
    assert alice.get("A/inbox").status_code == 200
    generation = {"claim_generation": event["claim_generation"]}
    assert noisy.post(f"A/inbox/{event['event_id']}/ack", generation).status_code == 200
    assert b'request_queue_timeouts_total{queue="normal"}' in world.state.metrics.render()


def test_only_refused_token_requests_count_as_a_flood(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    account = EnrolledTenant(world.state.database, world.tenants["acme"]).agent(*verbs("main"))
    unseen = Caller(world.client, account.public_id, account.client_secret)
    monkeypatch.setattr(scheduler.Ticket, "delay_anonymous_flood", delay := Mock())
    assert (unseen.request_token().status_code, delay.call_count) == (200, 0)
    stale = replace(unseen, secret="wrong")
    assert (stale.request_token().status_code, delay.call_count) == (401, 1)
    unseen.client.options("/oauth/token")
    assert delay.call_count == 2


def test_stuck_tenant_leaves_connections_for_others(
    world: World, noisy: Caller, alice: Caller
) -> None:
    connections = world.state.scheduler.connections = FairSemaphore(10)
    for member in range(10):
        connections.acquire(Owner(world.tenants["noisy"], member), timeout=0)
    assert noisy.get("A/inbox").status_code == 503
    assert noisy.post("A/inbox/claim", {}).status_code == 503
    alice.publish(alice)
    assert len(alice.claim()) == 1


def test_requests_return_their_turns_and_memory(world: World, noisy: Caller) -> None:
    shared, text = world.state.scheduler, "x" * 200_000
    noisy.publish(noisy, payload={"text": text})
    assert noisy.post("events", {"unknown": text}).status_code == 422
    assert noisy.post("events", data=text, content_type="text/plain").status_code == 415
    assert replace(noisy, token="a.b.c").get("A/inbox").status_code == 401
    assert noisy.claim()[0]["payload"]["text"] == text
    pools = shared.request_memory, shared.response_memory, shared.connections
    assert not any(pool._used for pool in (*pools, *shared.permits.values()))


def test_settlement_endpoints_exist(world: World) -> None:
    assert world.app.view_functions.keys() >= SETTLEMENT_ENDPOINTS


def test_one_event_does_not_make_every_held_poll_query(
    world: World, alice: Caller, bob: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    count, attempts, hub = 4 * MAX_CONCURRENT_ATTEMPTS, [], world.state.hub
    run_exchange, raw_id = claim.run_exchange, decode_id(Prefix.AGENT, alice.id)

    may_attempt = threading.Event()
    may_attempt.set()

    def count_attempt(*args: object) -> object:
        attempts.append(args)
        may_attempt.wait(PATIENCE_SECONDS)
        return run_exchange(*args)

    def count_held() -> int:
        return sum(group.size for group in list(hub.polls._groups.values()))

    monkeypatch.setattr(claim, "run_exchange", count_attempt)
    with ThreadPoolExecutor(count) as threads:
        try:
            polls = []
            for number in range(1, count + 1):
                caller = replace(alice, client=world.app.test_client())
                polls.append(threads.submit(caller.claim, wait_seconds=30))
                wait_until(lambda number=number: count_held() == number, "the poll is held")
            attempts.clear()
            may_attempt.clear()  # As under gevent, all polls are notified before one runs.
            bob.publish(alice)
            may_attempt.set()
            wait_until(lambda: any(poll.done() for poll in polls), "a poll has the event")
            wait_until(
                lambda: not any(s.notified for s in hub.get_subscriptions(raw_id)),
                "all polls have woken",
            )
        finally:
            hub.drain()
    assert sum(len(poll.result()) for poll in polls) == 1
    assert len(attempts) <= 2 * MAX_CONCURRENT_ATTEMPTS + 1


@pytest.mark.servers_only
@pytest.mark.usefixtures("database")
def test_publish_to_a_locked_inbox_holds_no_turn(world: World, alice: Caller, bob: Caller) -> None:
    state = world.state

    def publish_while_locked(session: Session) -> Future[Any]:
        lock_inboxes(session, {decode_id(Prefix.AGENT, alice.id)})
        publish = threads.submit(bob.publish, alice)
        queues = state.group_committer._queues
        wait_until(lambda: any(inbox for _, inbox, _ in list(queues)), "the publish is postponed")
        wait_until(lambda: state.scheduler.connections._used, "it waits for the lock")
        assert not state.scheduler.permits[Queue.NORMAL]._used
        return publish

    with ThreadPoolExecutor(1) as threads:
        state.database.run(publish_while_locked).result()
    assert len(alice.claim()) == 1


def test_anonymous_requests_of_one_ipv6_host_start_round_as_one(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    owners, acquire_permit = set[Owner](), scheduler.Ticket.acquire_permit

    def record(ticket: scheduler.Ticket) -> None:
        owners.add(ticket.owner)
        acquire_permit(ticket)

    monkeypatch.setattr(scheduler.Ticket, "acquire_permit", record)
    for address in (
        "2001:db8::1",
        "2001:db8::2",
        "2001:db8:0:1::1",
        "192.0.2.1",
        "::ffff:192.0.2.1",
    ):
        world.client.get("/sign-in", environ_base={"REMOTE_ADDR": address})
    assert len(owners) == 3


@pytest.mark.servers_only
@pytest.mark.usefixtures("database")
@pytest.mark.parametrize("route", ["webhook", "large webhook", "assignment", "cancel", "removal"])
def test_requests_that_wait_for_an_inbox_hold_no_turn_and_share_a_connection(
    world: World, alice: Caller, bob: Caller, monkeypatch: pytest.MonkeyPatch, route: str
) -> None:
    shared, sender, count = (
        world.state.scheduler,
        create_sender(world),
        1 if route == "removal" else 12,
    )
    admin = world.service("acme", "boss", ["tenant:agents:write"])
    events = [bob.publish(alice, ordering_key="k")[0]["event_id"] for _ in range(count)]
    tickets, use_connection = set[scheduler.Ticket](), scheduler.Ticket.use_connection

    def record(ticket: scheduler.Ticket) -> Any:
        tickets.add(ticket)
        return use_connection(ticket)

    def send(number: int) -> Any:
        caller = replace(admin if route == "removal" else bob, client=world.app.test_client())
        if route == "assignment":
            work = {"project": "main", "candidates": [alice.id], "payload": {"type": "t"}}
            return caller.post("assignments", work)
        if route == "cancel":
            return caller.post(f"events/{events[number]}/cancel", {"reason": "obsolete"})
        if route == "removal":
            return caller.post(f"admin/agents/{alice.id}/remove")
        return sender.send(build_body(number).ljust(100_000 if "large" in route else 0))

    def send_while_locked(session: Session) -> list[Future[Any]]:
        lock_inboxes(session, {decode_id(Prefix.AGENT, alice.id)})
        session.execute(select(OrderingKey.__table__).with_for_update())
        sent = []
        for number in range(count):
            sent.append(threads.submit(send, number))
            wait_until(
                lambda: sum(not t.needs_permit for t in list(tickets)) == len(sent),
                "the request waits",
            )
        assert not any(pool._used for pool in shared.permits.values())
        assert shared.connections._used <= 1
        bob.publish(bob)
        assert len(bob.claim()) == 1
        return sent

    monkeypatch.setattr(scheduler.Ticket, "use_connection", record)
    with ThreadPoolExecutor(count) as threads:
        for request in world.state.database.run(send_while_locked):
            assert request.result().status_code < 300, request.result().text


@pytest.mark.servers_only
@pytest.mark.usefixtures("database")
@pytest.mark.parametrize("scheme", ["github", "token"])
def test_simultaneous_first_deliveries_to_a_locked_inbox_do_not_deadlock(
    world: World, alice: Caller, monkeypatch: pytest.MonkeyPatch, scheme: str
) -> None:
    sender, count, waiting = create_sender(world, scheme), 12, []
    headers = {"Authorization": "{token}"}

    def send(number: int) -> object:
        if scheme == "token":
            return post_delivery(sender, {"number": number}, headers)
        return sender.send(build_body(number)).json["outcome"]

    def send_while_locked(session: Session) -> list[Future[Any]]:
        lock_inboxes(session, {decode_id(Prefix.AGENT, alice.id)})
        sent = [threads.submit(send, number) for number in range(count)]
        wait_until(lambda: len(waiting) == count or any(f.done() for f in sent), "all to wait")
        return sent

    database, backoffs = world.state.database, []
    monkeypatch.setattr(database, "_on_postponed", lambda: waiting.append(scheduler.leave_queue()))
    monkeypatch.setattr(database, "_sleep", backoffs.append)
    with ThreadPoolExecutor(count) as threads:
        assert {request.result() for request in database.run(send_while_locked)} == {"accepted"}
    assert not backoffs
