"""Test that denied requests are audited, and that repeated entries are summarized."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest
from sqlalchemy import select

from restante.audit.chain import PLATFORM_CHAIN_ID
from restante.audit.entries import Action
from restante.audit.repeats import MAX_ANONYMOUS_ENTRIES
from restante.errors import Overloaded
from restante.models.audit import AuditEntry
from tests.blueprints.support.administration import administrator
from tests.support.audit import verify
from tests.support.jobs import make_job
from tests.support.world import Caller, World, verbs


def end_window(world: World) -> None:
    make_job(
        "audit_summaries", world.state.database, audit_repeats=world.state.audit_repeats
    ).stop()


def load_entries(world: World, action: Action = Action.REQUEST_REFUSE) -> list[Any]:
    """Return the audit entries of one action, oldest first."""
    found = select(AuditEntry.__table__).where(AuditEntry.action == action.value)
    assert world.state.database.run(verify) is None
    return world.state.database.run(lambda s: list(s.execute(found.order_by(AuditEntry.at)).all()))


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
    (entry,) = load_entries(world)
    assert (entry.chain_id, entry.outcome) == (world.tenants["acme"], "refused")
    assert (entry.actor_kind, entry.actor_id) == ("agent", alice.id)
    assert entry.target == "POST /api/v1/agents/<agent_id>/inbox/claim"
    assert entry.reason == response.json["detail"]
    assert (entry.address, entry.request_id) == ("127.0.0.1", response.json["request_id"])


def test_denials_are_recorded_once_per_window_caller_and_cause(
    world: World, alice: Caller, bob: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    narrow = world.narrowed(alice, verbs("main", "read"))
    for _ in range(5):
        assert narrow.post("A/inbox/claim", {}).status_code == 403
    assert len(load_entries(world)) == 1
    assert narrow.get(f"/api/v1/agents/{bob.id}/inbox").status_code == 404
    assert [entry.reason for entry in load_entries(world)][1:] == [
        "the URL belongs to another agent"
    ]
    assert bob.get(f"/api/v1/agents/{alice.id}/inbox").status_code == 404
    assert load_entries(world)[2].actor_id == bob.id
    job = make_job("audit_summaries", world.state.database, audit_repeats=world.state.audit_repeats)
    assert job.run_once() == {"summaries": 0}
    monkeypatch.setattr("restante.audit.repeats.WINDOW_SECONDS", 0)
    assert job.run_once() == {"summaries": 1}
    assert narrow.post("A/inbox/claim", {}).status_code == 403
    assert len(load_entries(world)) == 5


def test_anonymous_denials_are_capped_and_do_not_hide_others(world: World, alice: Caller) -> None:
    for number in range(50):
        assert status_with_token(world, "rubbish", f"192.0.2.{number}") == 401
    found = load_entries(world)
    assert len(found) == MAX_ANONYMOUS_ENTRIES
    assert {entry.chain_id for entry in found} == {PLATFORM_CHAIN_ID}
    assert {(entry.actor_kind, entry.actor_id) for entry in found} == {("client", None)}
    assert world.narrowed(alice, verbs("main", "read")).post("A/inbox/claim", {}).status_code == 403
    assert load_entries(world)[-1].actor_id == alice.id
    end_window(world)
    assert load_entries(world)[-1].reason.startswith("40 more")


def test_token_of_disabled_agent_is_audited_in_its_tenant(world: World, alice: Caller) -> None:
    admin = administrator(world)
    assert admin.post(f"admin/agents/{alice.id}/disable").status_code == 200
    assert alice.get("A/inbox").status_code == 401
    (entry,) = load_entries(world)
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
    assert load_entries(world) == []


def test_audit_failure_does_not_change_the_response(
    world: World, alice: Caller, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    narrow = world.narrowed(alice, verbs("main", "read"))
    assert narrow.get("A/inbox").status_code == 200

    def busy(session: object, denial: object) -> None:
        raise Overloaded

    monkeypatch.setattr("restante.auth.denials.record_entry", busy)
    response = narrow.post("A/inbox/claim", {})
    assert response.status_code == 403
    assert f"refusal_not_audited request_id={response.json['request_id']}" in caplog.text


def test_repeated_token_refusals_are_summarized(world: World, alice: Caller, bob: Caller) -> None:
    for client in (*[alice] * 5, bob):
        form = {"grant_type": "refresh_token", "refresh_token": "x", "client_id": client.id}
        assert world.client.post("/oauth/token", data=form).status_code == 400
    assert [entry.target for entry in load_entries(world, Action.TOKEN_REFUSE)] == [
        alice.id,
        bob.id,
    ]
    end_window(world)
    *_, summary = load_entries(world, Action.TOKEN_REFUSE)
    assert (summary.chain_id, summary.target) == (world.tenants["acme"], alice.id)
    assert summary.reason.startswith("4 more")


def test_repeated_changes_are_summarized_but_distinct_administration_is_not(
    world: World, alice: Caller
) -> None:
    event = {"recipients": ["alice"], "project": "main", "type": "tick", "payload": {}}
    admin, body = administrator(world), {"cron": "0 9 * * *", "event": event}
    projects = len(load_entries(world, Action.PROJECT_CREATE))
    for number in range(22):
        schedule_id = alice.post("schedules", {**body, "name": f"s{number}"}).json["schedule_id"]
        admin.post("admin/projects", {"slug": f"p{number}"})
    for paused in (True, False) * 5:
        alice.call("PATCH", f"schedules/{schedule_id}", json={"paused": paused})
    assert len(load_entries(world, Action.PROJECT_CREATE)) == projects + 22
    assert len(load_entries(world, Action.SCHEDULE_PAUSE)) == 3
    end_window(world)
    for action, written in ((Action.SCHEDULE_CREATE, 20), (Action.SCHEDULE_PAUSE, 3)):
        (summary,) = load_entries(world, action)[written:]
        assert (summary.target, summary.reason[:6]) == (schedule_id, "2 more")
