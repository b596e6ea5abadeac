"""A real repeat with an equal body is a new event, and a replay of any other body is not."""

from __future__ import annotations

from typing import Any

import pytest

from tests.blueprints.support.sources import SourceSender, create_sender, post_delivery
from tests.support.world import Caller, World

pytestmark = pytest.mark.usefixtures("alice")
HEADERS = {
    "gitea": ("X-Gitea-Signature", "X-Gitea-Event", "X-Gitea-Delivery"),
    "forgejo": ("X-Forgejo-Signature", "X-Forgejo-Event", "X-Forgejo-Delivery"),
    "sentry": ("Sentry-Hook-Signature", "Sentry-Hook-Resource", "Request-ID"),
    "github": ("X-Hub-Signature-256", "X-GitHub-Event", "X-GitHub-Delivery"),
}
TAG, BRANCH = {"ref": "refs/tags/v1"}, {"ref": "refs/heads/main"}
ASSIGNED = {"action": "assigned", "data": {"issue": {"id": "7"}}}


def send(sender: SourceSender, name: str, body: dict[str, Any], delivery_id: object) -> object:
    signature = "sha256={hex}" if sender.scheme == "github" else "{hex}"
    values = signature, name, str(delivery_id)
    return post_delivery(sender, body, dict(zip(HEADERS[sender.scheme], values, strict=True)))


@pytest.mark.parametrize(
    ("scheme", "name", "body"),
    [
        ("gitea", "push", TAG),
        ("gitea", "wiki", {"page": "Home"}),
        ("forgejo", "create", {"ref": "v1"}),
        ("forgejo", "delete", {"ref": "v1"}),
        ("sentry", "issue", ASSIGNED),
        ("github", "workflow_dispatch", BRANCH),
    ],
)
def test_equal_body_with_a_new_id_is_an_unsigned_event(
    world: World, alice: Caller, scheme: str, name: str, body: dict[str, Any]
) -> None:
    sender = create_sender(world, scheme)
    outcomes = [send(sender, name, body, delivery_id) for delivery_id in ("a", "a", "b", "b", "")]
    assert outcomes == ["accepted", "duplicate", "accepted", "duplicate", "duplicate"]
    events = alice.get("A/inbox").json["events"]
    assert [event["producer"]["signed"] for event in events] == [True, False]


@pytest.mark.parametrize(
    ("scheme", "first", "second", "body"),
    [
        ("gitea", "pull_request", "pull_request", {"number": 1}),
        ("gitea", "push", "push", BRANCH),
        ("gitea", "pull_request", "create", {"number": 1}),
        ("gitea", "create", "delete", {"ref": "v1"}),
        ("gitea", "create", "pull_request", {"ref": "v1"}),
        ("sentry", "issue", "error", ASSIGNED),
        ("github", "push", "push", TAG),
    ],
)
def test_other_replays_do_nothing(
    world: World, scheme: str, first: str, second: str, body: dict[str, Any]
) -> None:
    sender = create_sender(world, scheme)
    outcomes = [send(sender, name, body, n) for n, name in enumerate((first, second, second))]
    assert outcomes == ["accepted", "duplicate", "duplicate"]


@pytest.mark.all_databases
@pytest.mark.usefixtures("database")
def test_repeats_beyond_ten_a_day_are_refused_and_counted(world: World) -> None:
    sender = create_sender(world, "gitea")
    assert [send(sender, "push", TAG, n) for n in range(12)] == [*["accepted"] * 11, 429]
    assert send(sender, "push", {"ref": "refs/tags/v2"}, "other") == "accepted"
    assert sender.counts() == {"accepted": 12, "too_many_repeats": 1}
    world.pass_time(86_401)
    assert send(sender, "push", TAG, 11) == "accepted"


def test_repeats_of_an_unwanted_type_are_never_refused(world: World) -> None:
    sender = create_sender(world, "gitea", types=["pull_request"])
    assert {send(sender, "push", TAG, n) for n in range(12)} == {"ignored"}


def test_repeat_supersedes_nothing(world: World, alice: Caller) -> None:
    sender = create_sender(world, "sentry", supersede_types=["issue"])
    for number, action in enumerate(("assigned", "resolved", "assigned")):
        send(sender, "issue", ASSIGNED | {"action": action}, number)
    assert [event["payload"]["action"] for event in alice.claim()] == ["resolved"]


@pytest.mark.parametrize("options", [{}, {"ordering_key_pointer": "/groupKey"}])
@pytest.mark.parametrize("other", [{"externalURL": "http://staging"}, {"orgId": 2}])
def test_alert_supersedes_only_those_of_its_own_sender(
    world: World, alice: Caller, other: dict[str, Any], options: dict[str, str]
) -> None:
    sender = create_sender(world, "grafana", **options)
    alert = {"status": "firing", "groupKey": "{}", "externalURL": "http://production", "orgId": 1}
    for number, changes in enumerate(({}, other, other)):
        post_delivery(sender, alert | changes | {"title": number}, {"Authorization": "{token}"})
    events = alice.get("A/inbox").json["events"]
    assert [event["status"] for event in events] == ["pending", "cancelled", "pending"]


@pytest.mark.parametrize("field", ["name", "url", "hostname"])
def test_uptime_kuma_alert_keeps_another_monitor_with_the_same_number(
    world: World, alice: Caller, field: str
) -> None:
    sender = create_sender(world, "uptime_kuma")
    for number, value in enumerate(("shop", "blog", "blog")):
        alert = {"monitor": {"id": 1, field: value}, "heartbeat": {"status": 0, "time": number}}
        post_delivery(sender, alert, {"Authorization": "{token}"})
    events = alice.get("A/inbox").json["events"]
    assert [event["status"] for event in events] == ["pending", "cancelled", "pending"]
