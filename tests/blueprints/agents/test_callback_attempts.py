"""Tests for reading a callback's delivery attempts and circuit state."""

from __future__ import annotations

from typing import Any

import pytest

from tests.blueprints.support.administration import administrator
from tests.blueprints.support.callbacks import (
    FakeReceiver,
    decided,
    deliver_once,
    deliveries_get,
    http,
    registered,
    right,
)
from tests.blueprints.support.problems import problem
from tests.support.jobs import make_job
from tests.support.world import Caller, World, unknown_id, verbs

pytestmark = pytest.mark.usefixtures("stopped_clock")


def test_attempts_are_listed_newest_first_until_pruned(
    world: World, fake_receiver: FakeReceiver, callback_agent: Caller
) -> None:
    scopes = ("tenant:callbacks:read", "tenant:callbacks:write", "tenant:events:publish")
    admin = administrator(world, "acme", "admin", *scopes)
    callback_id = registered(callback_agent)
    decided(admin, callback_id, "approve")
    paths = (f"A/callbacks/{callback_id}/attempts", f"admin/callbacks/{callback_id}/attempts")
    assert callback_agent.get(paths[0]).json == {"attempts": [], "next_page_token": None}
    (event,) = admin.publish(callback_agent)
    fake_receiver.names._answers = [["10.0.0.1"]]
    assert deliver_once(fake_receiver) == 1
    fake_receiver.names._answers = [["93.184.215.14"]]
    fake_receiver.receiver.answering = deliveries_get(http(b"secret text", status=503))
    world.pass_time(5)
    assert deliver_once(fake_receiver) == 1
    fake_receiver.receiver.answering = deliveries_get(http(b""))
    world.pass_time(9)
    assert deliver_once(fake_receiver) == 1
    first = callback_agent.get(f"{paths[0]}?limit=2").json
    rest = callback_agent.get(f"{paths[0]}?limit=2&page_token={first['next_page_token']}").json
    reported: list[dict[str, Any]] = first["attempts"] + rest["attempts"]
    assert [(a["outcome"], a["status"], a["duration_ms"]) for a in reported] == [
        ("delivered", 200, 0),
        ("failed", 503, 0),
        ("failed", None, None),  # network errors all look the same and have no duration
    ]
    assert {(a["event_id"], a["attempt"]) for a in reported} == {(event["event_id"], 1)}
    assert [a["next_try_at"] is None for a in reported] == [True, False, False]
    assert rest["next_page_token"] is None
    assert admin.get(paths[1]).json["attempts"] == reported
    assert "secret text" not in admin.get(paths[1]).text
    pruner = make_job("cleanup", world.state.database)
    assert pruner.run_once()["callback_attempt"] == 0
    world.pass_time(31 * 86400)
    assert pruner.run_once()["callback_attempt"] == 3


def test_attempts_of_another_agents_callback_return_404(
    world: World, fake_receiver: FakeReceiver, callback_agent: Caller
) -> None:
    callback_id = registered(callback_agent)
    other = world.agent("acme", "neighbour", verbs("main", "callback"))
    for unknown in (callback_id, unknown_id("cb"), "x"):
        assert problem(other.get(f"A/callbacks/{unknown}/attempts")) == (404, "not-found")
    token = callback_agent.get(f"A/callbacks/{callback_id}/attempts?page_token=x")
    assert problem(token) == (400, "page-token-invalid")


def test_callback_reports_circuit_state_and_suspension(
    world: World, fake_receiver: FakeReceiver, callback_agent: Caller
) -> None:
    scopes = ("tenant:callbacks:read", "tenant:callbacks:write", "tenant:events:publish")
    admin = administrator(world, "acme", "admin", *scopes)
    callback_id = registered(callback_agent)
    decided(admin, callback_id, "approve")
    path = f"A/callbacks/{callback_id}"
    assert callback_agent.get(path).json["circuit"] == "closed"
    assert callback_agent.get(path).json["next_try_at"] is None
    admin.publish(callback_agent)
    fake_receiver.receiver.answering = lambda _: http(b"", status=500)
    deliver_once(fake_receiver)
    reported = callback_agent.get(path).json
    assert (reported["circuit"], reported["failures"]) == ("open", 1)
    assert reported["failing_since"] < reported["next_try_at"]
    (created,) = admin.publish(callback_agent)
    assert created["presence"]["mode"] != "callback"
    decided(admin, callback_id, "suspend")
    reported = callback_agent.get(path).json
    assert reported["suspended_at"] is not None
    assert (reported["next_try_at"], reported["status_reason"]) == (None, "agreed")
    suspended = admin.get("admin/callbacks?status=suspended").json["callbacks"]
    assert [one["callback_id"] for one in suspended] == [callback_id]
    (event,) = [
        e for e in callback_agent.get("A/inbox").json["events"] if e["producer"]["kind"] == "server"
    ]
    assert event["payload"]["type"] == "callback_suspended"
    assert decided(admin, callback_id, "resume").json["circuit"] == "open"
    fake_receiver.receiver.answering = right()
    callback_agent.post(f"{path}/challenge")
    reported = callback_agent.get(path).json
    assert (reported["circuit"], reported["suspended_at"], reported["failures"]) == (
        "closed",
        None,
        0,
    )
    assert admin.publish(callback_agent)[0]["presence"]["mode"] == "callback"
