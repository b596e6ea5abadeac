"""Test that denied requests are audited, once a minute per caller and kind."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest
from sqlalchemy import select

from restante.audit.chain import PLATFORM_CHAIN_ID
from restante.audit.entries import Action, Actor, ActorKind, AuditContext
from restante.audit.verify import verify
from restante.auth.denials import (
    MAX_ANONYMOUS_ENTRIES,
    WINDOW_SECONDS,
    DenialRecorder,
    DeniedRequest,
)
from restante.errors import Overloaded
from restante.storage.tables.audit import audit_entry
from tests.blueprints.support.administration import administrator
from tests.blueprints.support.world import Caller, World, verbs


class Clock:
    now = 0.0

    def __call__(self) -> float:
        return self.now


@pytest.fixture
def clock(world: World) -> Clock:
    """Replace the clock of the denial recorder."""
    found, refusals = Clock(), world.state.denials
    for rates in (refusals._per_caller, refusals._per_network, refusals._all_anonymous):
        rates._clock = found
    return found


def refusals(world: World) -> list[Any]:
    """Return the audit entries of denied requests, oldest first."""
    found = select(audit_entry).where(audit_entry.c.action == Action.REQUEST_REFUSE.value)
    assert world.state.database.run(verify) is None
    return world.state.database.run(
        lambda s: list(s.connection().execute(found.order_by(audit_entry.c.at)).all())
    )


def status_with_token(world: World, token: str, address: str = "192.0.2.1") -> int:
    response = world.client.get(
        "/api/v1/events?recipient=x",
        headers={"Authorization": f"Bearer {token}"},
        environ_base={"REMOTE_ADDR": address},
    )
    return response.status_code


def test_entry_records_actor_route_and_reason(world: World, alice: Caller) -> None:
    narrow = world.narrowed(alice, verbs("main", "read"))
    response = narrow.post("A/inbox/claim", {})
    (entry,) = refusals(world)
    assert (entry.chain_id, entry.outcome) == (world.tenants["acme"], "refused")
    assert (entry.actor_kind, entry.actor_id) == ("agent", alice.id)
    assert entry.target == "POST /api/v1/agents/<agent_id>/inbox/claim"
    assert entry.reason == response.json["detail"]
    assert (entry.address, entry.request_id) == ("127.0.0.1", response.json["request_id"])


def test_denials_are_recorded_once_a_minute_per_caller_and_kind(
    world: World, clock: Clock, alice: Caller, bob: Caller
) -> None:
    narrow = world.narrowed(alice, verbs("main", "read"))
    for _ in range(5):
        assert narrow.post("A/inbox/claim", {}).status_code == 403
        assert narrow.get("A/inbox?projects=other").status_code == 403
    assert len(refusals(world)) == 1
    assert narrow.get(f"/api/v1/agents/{bob.id}/inbox").status_code == 404
    assert [entry.reason for entry in refusals(world)][1:] == ["the URL belongs to another agent"]
    assert bob.get(f"/api/v1/agents/{alice.id}/inbox").status_code == 404
    assert refusals(world)[2].actor_id == bob.id
    clock.now += WINDOW_SECONDS
    assert narrow.post("A/inbox/claim", {}).status_code == 403
    assert len(refusals(world)) == 4


def test_anonymous_denials_are_capped_and_do_not_hide_others(
    world: World, clock: Clock, alice: Caller
) -> None:
    for number in range(50):
        assert status_with_token(world, "rubbish", f"192.0.2.{number}") == 401
    found = refusals(world)
    assert len(found) == MAX_ANONYMOUS_ENTRIES
    assert {entry.chain_id for entry in found} == {PLATFORM_CHAIN_ID}
    assert {(entry.actor_kind, entry.actor_id) for entry in found} == {("client", None)}
    assert world.narrowed(alice, verbs("main", "read")).post("A/inbox/claim", {}).status_code == 403
    assert refusals(world)[-1].actor_id == alice.id


def test_ipv6_network_counts_as_one_caller(world: World, clock: Clock) -> None:
    for number in range(3):
        assert status_with_token(world, "rubbish", f"2001:db8::{number}") == 401
    assert len(refusals(world)) == 1
    assert status_with_token(world, "rubbish", "2001:db8:0:1::1") == 401
    assert len(refusals(world)) == 2


def test_token_of_disabled_agent_is_audited_in_its_tenant(world: World, alice: Caller) -> None:
    admin = administrator(world)
    assert admin.post(f"admin/agents/{alice.id}/disable").status_code == 200
    assert alice.get("A/inbox").status_code == 401
    (entry,) = refusals(world)
    assert entry.chain_id == world.tenants["acme"]
    assert entry.reason == "invalid access token (principal_gone)"
    # Anyone could hold the token, so the actor is an anonymous client.
    assert (entry.actor_kind, entry.actor_id) == ("client", alice.id)
    assert alice.token not in repr(entry)


def test_missing_and_expired_tokens_are_not_audited(world: World, alice: Caller) -> None:
    assert world.client.get("/api/v1/events").status_code == 401
    before = replace(alice)  # with the token of now
    world.pass_time(700)
    assert before.get("A/inbox").status_code == 401
    assert refusals(world) == []


def test_audit_failure_does_not_change_the_response(
    world: World, alice: Caller, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    narrow = world.narrowed(alice, verbs("main", "read"))
    assert narrow.get("A/inbox").status_code == 200

    def busy(session: object, denial: object) -> None:
        raise Overloaded

    monkeypatch.setattr("restante.auth.denials._write_entry", busy)
    response = narrow.post("A/inbox/claim", {})
    assert response.status_code == 403
    assert f"refusal_not_audited request_id={response.json['request_id']}" in caplog.text


def test_rate_limit_is_per_process(world: World, alice: Caller) -> None:
    """A shared counter would cause the database writes that the limit avoids."""
    database = world.state.database
    refused = DeniedRequest(AuditContext(Actor(ActorKind.CLIENT)), alice.id, "k", "GET /", "why")
    for one in (DenialRecorder(database), DenialRecorder(database)):
        one.record(refused)
        one.record(refused)
    assert len(refusals(world)) == 2
