"""A verified delivery becomes one event for each recipient, once."""

from __future__ import annotations

import hashlib
import itertools
import json
from typing import Any

import pytest

from restante.inbox.publishing.provenance import SERVER_TYPES
from tests.blueprints.console.support.browser import signed_in
from tests.blueprints.support.callbacks import (
    FakeReceiver,
    decided,
    deliver_once,
    http,
    registered,
)
from tests.blueprints.support.mcp import call_tool
from tests.blueprints.support.problems import problem
from tests.blueprints.support.route_requests import ALL_TENANT
from tests.blueprints.support.sources import SCHEMES, SECRET, build_body, create_sender
from tests.support.jobs import make_job
from tests.support.world import Caller, World, verbs

pytestmark = pytest.mark.usefixtures("alice")
BODY = build_body()
UNUSUAL = '\n{ "b": 1.0,\r\n\t"a": 123456789012345678901234567890, "a": "\\u00e4ä" }\n'.encode()


def read_types(agent: Caller) -> list[str]:
    return [event["type"] for event in agent.get("A/inbox?limit=100").json["events"]]


@pytest.mark.parametrize("scheme", SCHEMES)
def test_redelivery_publishes_nothing(world: World, alice: Caller, scheme: str) -> None:
    sender = create_sender(world, scheme)
    first = sender.send(BODY).json
    retry = {"X-Slack-Retry-Num": "1", "X-Slack-Retry-Reason": "http_timeout"}
    again = sender.send(BODY, retry, age=60).json
    (event,) = alice.claim(limit=10)
    assert first == {"outcome": "accepted", "event_ids": [event["event_id"]]}
    assert again == {"outcome": "duplicate", "event_ids": []}
    assert sender.counts() == {"accepted": 1, "duplicate": 1}
    assert create_sender(world, scheme, name="second").deliver(BODY) == "accepted"


@pytest.mark.parametrize("scheme", SCHEMES[1:])
def test_signed_id_identifies_a_delivery_whose_body_changed(world: World, scheme: str) -> None:
    sender = create_sender(world, scheme)
    assert sender.deliver(build_body(pending_webhooks=2), message_id="a") == "accepted"
    assert sender.deliver(build_body(pending_webhooks=1), message_id="a") == "duplicate"
    assert sender.deliver(build_body(2), message_id="b") == "accepted"


@pytest.mark.parametrize("scheme", ["stripe", "slack"])
def test_body_identifies_a_delivery_without_an_id(world: World, scheme: str) -> None:
    sender = create_sender(world, scheme)
    bodies = [build_body(id=None, event_id="", n=n) for n in (1, 2, 1)]
    assert [sender.deliver(body) for body in bodies] == ["accepted", "accepted", "duplicate"]


def test_github_delivery_header_does_not_identify_a_delivery(world: World) -> None:
    sender = create_sender(world)
    for number in range(2):
        assert sender.deliver(build_body(number), {"X-GitHub-Delivery": "same"}) == "accepted"


def test_replay_under_another_github_type_publishes_nothing(
    world: World, alice: Caller, bob: Caller
) -> None:
    sender = create_sender(world, types=["github.push", "github.release"])
    assert sender.deliver(build_body(1)) == "accepted"
    assert sender.deliver(build_body(2), {"X-GitHub-Event": "star"}) == "ignored"
    sender.update(recipients=["alice", "bob"], types=None)
    for number in (1, 2):
        assert sender.deliver(build_body(number), {"X-GitHub-Event": "release"}) == "duplicate"
    assert (read_types(alice), read_types(bob)) == (["github.push"], [])


def test_key_lasts_as_long_as_an_idempotency_key(world: World) -> None:
    sender, cleanup = create_sender(world), make_job("cleanup", world.state.database)
    assert sender.deliver(BODY) == "accepted"
    for days, outcome in ((59, "duplicate"), (2, "accepted")):
        world.pass_time(days * 86_400)
        cleanup.run_once()
        assert sender.deliver(BODY) == outcome


def test_payload_is_the_body_byte_for_byte(world: World, alice: Caller) -> None:
    assert create_sender(world).deliver(UNUSUAL, {"Content-Type": "text/plain"}) == "accepted"
    for response in (alice.get("A/inbox"), alice.post("A/inbox/claim", {})):
        assert UNUSUAL.strip() in response.data
        assert json.loads(response.data)
    assert b'"payload":' + UNUSUAL in response.data


def test_structured_cloud_event_becomes_the_payload(world: World, alice: Caller) -> None:
    cloud_event = {"specversion": "1.0", "id": "1", "source": "/ci", "type": "built", "data": [1]}
    sender = create_sender(world, "standard_webhooks")
    headers = {"Content-Type": "application/cloudevents+json"}
    assert sender.deliver(json.dumps(cloud_event).encode(), headers) == "accepted"
    (event,) = alice.claim()
    assert (event["type"], event["payload"]) == ("webhook.built", cloud_event)


def test_events_keep_their_producer_after_the_source_is_gone(world: World, alice: Caller) -> None:
    sender, admin_service = create_sender(world), world.service("acme", "boss", ALL_TENANT)
    (event_id,) = sender.send(UNUSUAL).json["event_ids"]
    producer = {"kind": "source", "id": sender.source_id, "name": "hooks", "signed": True}
    sender.update(name="renamed")
    assert sender.call("DELETE").status_code == 200
    assert alice.get(f"A/inbox/{event_id}").json["producer"] == producer
    assert admin_service.get(f"events/{event_id}").json["producer"] == producer
    assert alice.claim()[0]["producer"] == producer
    alice.post(f"A/inbox/{event_id}/reject", {"claim_generation": 1, "reason": "no"})
    assert [e["producer"] for e in admin_service.get("admin/quarantine").json["events"]] == [
        producer
    ]
    browser = signed_in(world)
    for path in (f"/events/{event_id}", "/events", f"/inboxes/{alice.id}"):
        page = browser.get(path)
        assert (page.status_code, "hooks" in page.text) == (200, True), path
    redrive = {"event_ids": [event_id], "reason": "fixed"}
    assert admin_service.post("admin/quarantine/redrive", redrive).status_code == 202
    make_job("bulk_jobs", world.state.database).run_once()
    (lease,) = call_tool(alice, "claim")["structuredContent"]["leases"]
    assert (lease["sender"], lease["signed"]) == (sender.source_id, True)


def test_event_is_forwarded_to_an_agents_webhook(
    world: World, fake_receiver: FakeReceiver, callback_agent: Caller
) -> None:
    decided(world.service("acme", "boss", ALL_TENANT), registered(callback_agent), "approve")
    sender = create_sender(world, recipients=[callback_agent.id])
    sender.deliver(UNUSUAL)
    fake_receiver.receiver.answering = lambda _: http(b"")
    assert deliver_once(fake_receiver) == 1
    forwarded = json.dumps(fake_receiver.receiver.bodies[-1])
    assert f'"kind": "source", "id": "{sender.source_id}"' in forwarded
    assert json.dumps(json.loads(UNUSUAL)) in forwarded


def test_source_cannot_get_a_token(world: World) -> None:
    sender = create_sender(world)
    digits = sender.source_id.removeprefix("src_")
    for client_id in (sender.source_id, f"svc_{digits}", f"agt_{digits}"):
        response = Caller(world.client, client_id, SECRET).request_token()
        assert (response.status_code, response.json["error"]) == (401, "invalid_client")


def test_source_cannot_publish_a_type_of_the_server(world: World, alice: Caller) -> None:
    sender, names = create_sender(world, "standard_webhooks"), [*SERVER_TYPES, "restante.x"]
    for name in names:
        assert sender.deliver(build_body(type=name)) == "accepted"
    assert read_types(alice) == [f"webhook.{name}" for name in names]


def test_types_of_special_deliveries(world: World, alice: Caller) -> None:
    create_sender(world).deliver(b'{"zen": "Keep it simple."}', {"X-GitHub-Event": "ping"})
    slack = create_sender(world, "slack", name="slack")
    slack.deliver(build_body(type="event_callback", event={"type": "app_mention"}))
    slack.deliver(b'{"type": "app_rate_limited"}')
    assert read_types(alice) == ["github.ping", "slack.app_mention", "slack.app_rate_limited"]


@pytest.mark.parametrize("scheme", SCHEMES)
def test_invalid_type_becomes_unknown(world: World, alice: Caller, scheme: str) -> None:
    sender, invalid = create_sender(world, scheme), (None, "", 7, True, ["a"], "a\x00b", "x" * 200)
    for number, name in enumerate(invalid):
        header = {"X-GitHub-Event": ("", "p\xfcsh", "x" * 200)[number % 3]}
        sender.deliver(build_body(number, type=name, event={"type": name}), header)
    assert [name.partition(".")[2] for name in read_types(alice)] == ["unknown"] * len(invalid)


def test_slack_apps_own_messages_are_ignored_unless_asked_for(world: World) -> None:
    def deliver(event: dict[str, Any], *, is_bot: bool = True) -> str:
        envelope = {"api_app_id": "A1", "authorizations": [{"user_id": "U1", "is_bot": is_bot}]}
        body = build_body(next(numbers), event={"type": "message", **event}, **envelope)
        return sender.deliver(body)

    sender, numbers = create_sender(world, "slack", types=["*"]), itertools.count()
    own: list[dict[str, Any]] = [
        {"app_id": "A1", "user": "U1"},
        {"subtype": "bot_message", "bot_profile": {"app_id": "A1"}},
        {"subtype": "message_changed", "message": {"app_id": "A1"}},
        {"subtype": "message_deleted", "previous_message": {"user": "U1"}},
        {"type": "app_mention", "user": "U1"},
        {"type": "reaction_added", "user": "U1"},
        {"user": "U1", "text": "x" * 400_000},
    ]
    others: list[dict[str, Any]] = [
        {},
        {"app_id": "A2", "user": "U2", "parent_user_id": "U1"},
        {"subtype": "message_changed", "message": {"user": "U2"}},
        {"type": "member_joined_channel", "user": "U1"},
    ]
    assert {deliver(event) for event in own} == {"ignored"}
    assert "matched nothing" not in signed_in(world).get("/sources").text
    assert {deliver(event) for event in others} == {"accepted"}
    assert deliver({"user": "U1"}, is_bot=False) == "accepted"
    assert sender.update(include_own_messages=True)["include_own_messages"] is True
    assert {deliver(event) for event in own} == {"accepted"}


def test_type_filter(world: World) -> None:
    sender = create_sender(world, types=["github.push", " star", "check_*", "issues.opened"])
    wanted = [("push", None), ("star", "created"), ("check_run", None), ("issues", "opened")]
    others = [("pushed", None), ("check", None), ("issues", "closed"), ("issues", None)]
    outcomes = [
        sender.deliver(build_body(number, action=action), {"X-GitHub-Event": name})
        for number, (name, action) in enumerate(wanted + others)
    ]
    assert outcomes == ["accepted"] * len(wanted) + ["ignored"] * len(others)


def test_ordering_key_comes_from_the_pointer(world: World, alice: Caller) -> None:
    sender = create_sender(world, ordering_key_pointer="/a~1b/0")
    keys = {
        '["x"]': "x",
        "[0]": "0",
        "[1.50]": "1.50",
        "[123456789012345678901234567890]": "123456789012345678901234567890",
        '{"0": "named"}': "named",
        f'["{"k" * 200}"]': "k" * 200,
        f'["{"k" * 201}"]': hashlib.sha256(b"k" * 201).hexdigest(),
        '["a\\u0000"]': hashlib.sha256(b"a\0").hexdigest(),
        **dict.fromkeys(("[true]", "[null]", '[""]', "[[1]]", "[{}]", "[]", '"text"', "12", "{}")),
    }
    for value in keys:
        assert sender.deliver(f'{{"a/b": {value}}}'.encode()) == "accepted"
    for number, index in enumerate(("-", "0x", "01", "9" * 400)):
        sender.update(ordering_key_pointer=f"/list/{index}")
        assert sender.deliver(build_body(number, list=["a", "b"])) == "accepted"
    events = alice.get("A/inbox?limit=100").json["events"]
    assert [event["ordering_key"] for event in events] == [*keys.values(), *[None] * 4]


def test_recipients_without_the_project_are_skipped(
    world: World, alice: Caller, bob: Caller
) -> None:
    admin_service, carol = (
        world.service("acme", "boss", ALL_TENANT),
        world.agent("acme", "c", verbs("main")),
    )
    sender = create_sender(world, recipients=["alice", bob.id, "c"])

    def grant(agent: Caller, project: str) -> None:
        grants = {"grants": verbs(project)}
        assert (
            admin_service.call("PUT", f"admin/agents/{agent.id}/grants", json=grants).status_code
            == 200
        )

    assert len(sender.send(build_body(1)).json["event_ids"]) == 3
    grant(bob, "other")
    admin_service.post(f"admin/agents/{carol.id}/remove")
    assert len(sender.send(build_body(2)).json["event_ids"]) == 1
    assert len(read_types(alice)) == 2
    grant(alice, "other")
    assert problem(sender.send(build_body(3))) == (422, "recipient-refused")
    assert sender.deliver(build_body(2)) == "duplicate"
    grant(bob, "main")
    assert sender.deliver(build_body(3)) == "accepted"
    assert sender.counts() == {"accepted": 3, "duplicate": 1, "no_recipient": 1}


def test_one_full_inbox_refuses_the_whole_delivery(
    world: World, alice: Caller, bob: Caller
) -> None:
    admin_service = world.service("acme", "boss", ALL_TENANT)
    sender = create_sender(world, recipients=["alice", "bob"])
    admin_service.call("PATCH", f"admin/agents/{bob.id}", json={"max_pending": 1})
    assert sender.deliver(build_body(1)) == "accepted"
    refused = sender.send(build_body(2))
    assert (*problem(refused), "Retry-After" in refused.headers) == (429, "inbox-full", True)
    assert len(read_types(alice)) == 1
    admin_service.call("PATCH", f"admin/agents/{bob.id}", json={"max_pending": 2})
    assert sender.deliver(build_body(2)) == "accepted"
    assert len(read_types(alice)) == len(read_types(bob)) == 2
    assert sender.counts() == {"accepted": 2, "inbox_full": 1}
