"""Tests for single-use stream tickets, on each database."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from datetime import datetime
from typing import Any

import pytest
from sqlalchemy import Executable, delete, func, insert, select, update
from werkzeug.test import TestResponse

from restante.models.accounts import Client, GrantedScope
from restante.models.auth import Credential, RevokedToken, ServerKey
from restante.models.notifications import SubscribeTicket
from tests.support.jobs import make_job
from tests.support.world import Caller, World, verbs

pytestmark = [pytest.mark.quick, pytest.mark.usefixtures("database")]


def create_ticket(caller: Caller) -> str:
    created = caller.post("A/subscribe-tickets")
    assert created.status_code == 201, created.text
    return str(created.json["ticket"])


def open_stream(caller: Caller, query: str, **kwargs: Any) -> TestResponse:
    """Open a stream without a token, as a browser does."""
    return caller.client.get(caller.address(f"A/subscribe?{query}"), **kwargs)


def count_tickets(world: World) -> int:
    count = select(func.count()).select_from(SubscribeTicket)
    return int(world.state.database.run(lambda s: s.execute(count).scalar_one()))


def comparable_error(response: TestResponse) -> dict[str, Any]:
    """Return an error response without its request-specific fields."""
    return {
        **{k: v for k, v in response.json.items() if k not in ("request_id", "instance")},
        "challenge": response.headers.get("WWW-Authenticate"),
    }


def test_ticket_opens_one_stream(world: World, alice: Caller) -> None:
    created = alice.post("A/subscribe-tickets", {})
    assert created.status_code == 201
    assert created.json.keys() == {"ticket", "expires_in_seconds"}
    assert created.json["expires_in_seconds"] == 30
    assert created.headers["Cache-Control"] == "no-store"
    ticket = created.json["ticket"]
    stream = open_stream(alice, f"ticket={ticket}")
    assert (stream.status_code, stream.mimetype) == (200, "text/event-stream")
    assert b"event: ready" in next(iter(stream.response))
    assert len(world.state.streams) == 1
    again = open_stream(alice, f"ticket={ticket}")
    assert (again.status_code, again.json["type"]) == (401, "/problems/unauthenticated")
    assert count_tickets(world) == 0
    stream.close()


def test_only_the_ticket_hash_is_stored(world: World, alice: Caller) -> None:
    ticket = create_ticket(alice)
    rows = world.state.database.run(lambda s: s.execute(select(SubscribeTicket.__table__)).all())
    assert len(rows) == 1
    assert ticket not in repr(rows)
    assert ticket.removeprefix("rstt_").encode() not in rows[0].ticket_hash


def test_invalid_tickets_get_identical_401_responses(world: World, alice: Caller) -> None:
    world.tenant("rival", "main")
    rival, bob = (
        world.agent("rival", "alice", verbs("main")),
        world.agent("acme", "bob", verbs("main")),
    )
    spent = create_ticket(alice)
    open_stream(alice, f"ticket={spent}").close()
    over = create_ticket(alice)
    world.pass_time(31)
    theirs, neighbours = create_ticket(rival), create_ticket(bob)
    malformed = [
        "",
        "x",
        "rstt_",
        "%00",
        "%C3%A9",
        "a" * 3000,
        theirs[:-1],
        theirs + "A",
        alice.token,
    ]
    bodies = [
        comparable_error(open_stream(alice, f"ticket={ticket}"))
        for ticket in (spent, over, theirs, neighbours, *malformed)
    ]
    assert bodies[0]["status"] == 401
    assert all(body == bodies[0] for body in bodies)
    # An unknown agent gets the same response, and no ticket above was consumed.
    nobody = world.client.get(f"/api/v1/agents/agt_nonsense/subscribe?ticket={theirs}")
    assert comparable_error(nobody) == bodies[0]
    for caller, ticket in ((rival, theirs), (bob, neighbours)):
        stream = open_stream(caller, f"ticket={ticket}")
        assert stream.status_code == 200
        stream.close()


def test_ticket_together_with_a_token_returns_400(world: World, alice: Caller) -> None:
    ticket = create_ticket(alice)
    for response in (
        alice.get(f"A/subscribe?ticket={ticket}"),
        alice.get("A/subscribe?ticket=nonsense"),
        open_stream(alice, f"ticket={ticket}&access_token={alice.token}"),
        open_stream(alice, f"ticket={ticket}", headers={"Authorization": "Basic YTpi"}),
    ):
        assert (response.status_code, response.json["type"]) == (
            400,
            "/problems/ambiguous-credentials",
        )
    assert count_tickets(world) == 1


def test_token_in_the_query_string_returns_401(alice: Caller) -> None:
    for name in ("access_token", "token", "bearer"):
        assert open_stream(alice, f"{name}={alice.token}").status_code == 401


def test_failed_or_head_request_does_not_consume_the_ticket(world: World, alice: Caller) -> None:
    ticket = create_ticket(alice)
    assert open_stream(alice, f"ticket={ticket}&after_cursor=x").status_code == 422
    assert open_stream(alice, f"ticket={ticket}&ticket={ticket}").status_code == 422
    head = world.client.head(alice.address(f"A/subscribe?ticket={ticket}"))
    assert (head.status_code, head.mimetype) == (200, "text/event-stream")
    world.state.streams.limit = 0
    assert open_stream(alice, f"ticket={ticket}").status_code == 503
    world.state.streams.limit = 10
    stream = open_stream(alice, f"ticket={ticket}&after_cursor=0")
    assert stream.status_code == 200
    stream.close()
    assert len(world.state.streams) == 0


@pytest.mark.all_databases
def test_concurrent_use_of_a_ticket_opens_one_stream(world: World, alice: Caller) -> None:
    def subscribe(ticket: str) -> int:
        response = world.app.test_client().get(alice.address(f"A/subscribe?ticket={ticket}"))
        response.close()
        return response.status_code

    with ThreadPoolExecutor(4) as pool:
        for _ in range(5):
            statuses = sorted(pool.map(subscribe, [create_ticket(alice)] * 4))
            assert statuses == [200, 401, 401, 401]
    assert len(world.state.streams) == 0


def withdraw(world: World, statement: Executable) -> None:
    """Run `statement` in a transaction of its own."""
    world.state.database.run(lambda s: s.execute(statement))


@pytest.mark.parametrize("what", ["disabled", "credential", "token", "grant", "key"])
def test_ticket_is_invalid_once_its_token_loses_access(
    world: World, alice: Caller, what: str
) -> None:
    ticket = create_ticket(alice)
    claims = world.state.authenticator.identify(alice.token).claims
    now = datetime(2030, 1, 1)
    statement: dict[str, Executable] = {
        "disabled": update(Client).values(status="disabled"),
        "credential": update(Credential).values(revoked_at=now),
        "token": insert(RevokedToken).values(
            principal_id=claims.principal_id, token_id=claims.token_id, expires_at=now
        ),
        "grant": delete(GrantedScope),
        "key": delete(ServerKey),
    }
    withdraw(world, statement[what])
    response = open_stream(alice, f"ticket={ticket}")
    assert response.status_code == (403 if what == "grant" else 401)
    assert len(world.state.streams) == 0


def test_ticket_needs_the_read_scope(world: World, alice: Caller) -> None:
    narrow = world.narrowed(alice, verbs("main", "claim"))
    assert narrow.post("A/subscribe-tickets").status_code == 403


def test_stream_expires_with_the_token_behind_its_ticket(world: World, alice: Caller) -> None:
    stream = open_stream(alice, f"ticket={create_ticket(alice)}")
    (opened,) = world.state.streams.all()
    token = world.state.authenticator.identify(alice.token).claims
    assert opened.subscriber == token
    now = world.state.streams.clock()
    assert opened.expiry_reason.value == "token_expired"
    assert 590 < opened.ends_at - now < 600
    stream.close()


def test_agents_get_tickets_only_for_their_own_inbox(
    world: World, alice: Caller, bob: Caller, ci: Caller
) -> None:
    for caller in (bob, ci):
        response = caller.post(f"/api/v1/agents/{alice.id}/subscribe-tickets")
        assert (response.status_code, response.json["type"]) == (404, "/problems/not-found")
    keyed = alice.post("A/subscribe-tickets", headers={"Idempotency-Key": "once"})
    assert keyed.status_code == 422
    assert keyed.json["errors"][0]["pointer"] == "Idempotency-Key"
    assert count_tickets(world) == 0


def test_expired_tickets_are_deleted(world: World, alice: Caller) -> None:
    create_ticket(alice)
    assert make_job("cleanup", world.state.database).run_once()["subscribe_ticket"] == 0
    world.pass_time(31)
    assert make_job("cleanup", world.state.database).run_once()["subscribe_ticket"] == 1
    assert count_tickets(world) == 0
