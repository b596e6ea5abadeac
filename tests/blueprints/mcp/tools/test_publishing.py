"""Publishing, replying and the default project."""

from __future__ import annotations

import re

import pytest

from restante.accounts.agents import create_agent
from restante.errors import OutcomeUnknown
from restante.storage.group_commit import GroupCommitter
from tests.blueprints.support.mcp_model import ToolCaller
from tests.support.world import Caller, World, verbs

pytestmark = pytest.mark.quick

NOTE = {"payload": {"type": "t"}, "to": ["bob"]}


def test_publish_with_an_idempotency_key_takes_effect_once(model: ToolCaller, bob: Caller) -> None:
    first = model.ok("publish", **NOTE, idempotency_key="order-1")
    again = model.ok("publish", **NOTE, idempotency_key="order-1")
    assert again["events"] == first["events"]
    assert "already published" in again["next"]
    error = model.fails("publish", **NOTE, priority=1, idempotency_key="order-1")
    assert "order-1" in error
    assert "new idempotency_key" in error
    for invalid in ("", "a b", "é", "a\n", "k" * 129):
        assert "idempotency_key" in model.fails("publish", **NOTE, idempotency_key=invalid)
    model.ok("publish", **NOTE)
    model.ok("publish", **NOTE)
    assert len(bob.claim()) == 3


def test_unknown_outcome_names_a_key_for_the_repeat(
    model: ToolCaller, bob: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    run = GroupCommitter.run

    def lose_the_commit_response(*arguments: object) -> None:
        run(*arguments)
        raise OutcomeUnknown

    with monkeypatch.context() as patch:
        patch.setattr(GroupCommitter, "run", lose_the_commit_response)
        (key,) = re.findall(r"idempotency_key=([\w-]+)", model.fails("publish", **NOTE))
    model.ok("publish", **NOTE, idempotency_key=key)
    assert len(bob.claim()) == 1


def test_reply_goes_to_the_sender_and_needs_a_live_lease(
    model: ToolCaller, alice: Caller, bob: Caller
) -> None:
    event_id = bob.publish(alice, correlation_id="order-1")[0]["event_id"]
    claimed = model.claim()
    lease = claimed["lease"]
    model.ok("publish", to=claimed["sender"], payload={}, lease=lease)
    assert model.leases["held"] == [lease]
    model.ok("ack", lease=lease)
    error = model.fails("publish", **NOTE, lease=lease)
    assert all(text in error for text in ("Nothing was sent", "omit lease", "Stop working"))
    (reply,) = bob.claim()
    assert (reply["correlation_id"], reply["causation_id"]) == ("order-1", event_id)


def test_reply_to_a_service_points_to_the_result(
    model: ToolCaller, alice: Caller, ci: Caller
) -> None:
    ci.publish(alice)
    claimed = model.claim()
    assert "reply_to" not in claimed
    reply = {"to": claimed["sender"], "payload": {}}
    assert "result of ack" in model.fails("publish", **reply, lease=claimed["lease"])


def test_missing_or_unknown_recipient_is_explained(model: ToolCaller) -> None:
    assert "to: Field required" in model.fails("publish", payload={"type": "t"})
    assert "Call agents" in model.fails("publish", **NOTE)


def test_result_for_the_most_recipients_fits(world: World, model: ToolCaller) -> None:
    names = [f"agent-{n}" for n in range(50)]
    tenant_id, grants = world.tenants["acme"], tuple(verbs("main"))
    world.state.database.run(
        lambda session: [create_agent(session, tenant_id, name=n, grants=grants) for n in names]
    )
    assert len(model.ok("publish", payload={"type": "t"}, to=names)["events"]) == 50


def test_project_is_optional_also_if_there_is_a_choice(world: World, bob: Caller) -> None:
    agent = world.agent("acme", "two", verbs("main") + verbs("other"))
    bob.publish(agent)
    lease = ToolCaller(agent).claim()["lease"]
    for tool, arguments in (
        ("publish", NOTE),
        ("memory_put", {"key": "k", "value": 1}),
        ("memory_get", {"key": "k"}),
        ("ask", NOTE | {"seconds": 0}),  # This ends the lease.
    ):
        ToolCaller(agent).ok(tool, **arguments, lease=lease)
        ToolCaller(agent).ok(tool, **arguments)
        ToolCaller(agent).ok(tool, **arguments, project="main")
        ToolCaller(agent, "project=main").ok(tool, **arguments)
        ToolCaller(bob).ok(tool, **arguments)


def test_title_is_published_and_claimed_as_untrusted_text(model: ToolCaller) -> None:
    assert "title" in model.fails("publish", **NOTE, title="a\nb")
    model.ok("publish", **NOTE | {"to": ["alice"]}, title="Prices")
    lease = model.claim()
    assert (model.content(lease)["title"], "title" in lease) == ("Prices", False)
