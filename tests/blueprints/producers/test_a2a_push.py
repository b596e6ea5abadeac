"""Tests that A2A push notifications from the official library become inbox events."""

from __future__ import annotations

import asyncio
from typing import Any

import httpx
import pytest
from a2a.auth.user import UnauthenticatedUser
from a2a.server.context import ServerCallContext
from a2a.server.tasks.base_push_notification_sender import BasePushNotificationSender
from a2a.server.tasks.inmemory_push_notification_config_store import (
    InMemoryPushNotificationConfigStore,
)
from a2a.types.a2a_pb2 import (
    Artifact,
    Message,
    Part,
    Role,
    Task,
    TaskArtifactUpdateEvent,
    TaskPushNotificationConfig,
    TaskState,
    TaskStatus,
    TaskStatusUpdateEvent,
)
from werkzeug.test import TestResponse

from restante.a2a.push import PushTokenCodec
from restante.a2a.push_credentials import MAX_LIVE
from restante.permissions import roles
from tests.blueprints.console.support.browser import audit_entries, signed_in
from tests.blueprints.support.world import Caller, World, unknown_id, verbs
from tests.support.jobs import make_job

TOKEN_HEADER = "X-A2A-Notification-Token"
PATH = "/api/v1/a2a/notifications"
TASK = "0198c5b2-7c3d-7e40-8f1a-2b3c4d5e6f70"
STATUS = {"statusUpdate": {"taskId": TASK, "contextId": "trip", "status": {"state": "X"}}}


@pytest.fixture
def push_service(world: World, alice: Caller) -> Caller:
    """A service for the notifications of one A2A server."""
    return world.service("acme", "a2a-travel", ["tenant:events:publish"])


def receiver(caller: Caller, recipient: Caller, **data: Any) -> dict[str, str]:
    created = caller.post("a2a/receivers", {"recipient": recipient.id, "project": "main", **data})
    assert created.status_code == 201, created.text
    return dict(created.json)


def notify(caller: Caller, token: str, body: Any = None, **given: Any) -> TestResponse:
    given = given or {"json": STATUS if body is None else body}
    return caller.client.post(
        PATH, headers={TOKEN_HEADER: token, **given.pop("headers", {})}, **given
    )


def send_with_a2a_library(world: World, created: dict[str, str], events: list[Any]) -> None:
    async def main() -> None:
        store = InMemoryPushNotificationConfigStore()
        context = ServerCallContext(user=UnauthenticatedUser())
        config = TaskPushNotificationConfig(id="one", url=created["url"], token=created["token"])
        await store.set_info(TASK, config, context)
        transport = httpx.MockTransport(lambda asked: forward_to_app(world, asked))
        async with httpx.AsyncClient(transport=transport) as client:
            sender = BasePushNotificationSender(client, store)
            for event in events:
                await sender.send_notification(TASK, event)

    asyncio.run(main())


def forward_to_app(world: World, asked: httpx.Request) -> httpx.Response:
    response = world.client.open(
        asked.url.path, method=asked.method, headers=dict(asked.headers), data=asked.content
    )
    assert response.status_code == 204, response.text
    return httpx.Response(response.status_code)


def test_task_updates_become_ordered_events(
    world: World, alice: Caller, push_service: Caller
) -> None:
    created = receiver(push_service, alice)
    assert created["url"].endswith(PATH)
    working = TaskStatus(state=TaskState.TASK_STATE_WORKING)
    done = TaskStatus(state=TaskState.TASK_STATE_COMPLETED)
    artifact = Artifact(artifact_id="1", parts=[Part(text="an itinerary")])
    send_with_a2a_library(
        world,
        created,
        [
            Task(id=TASK, context_id="trip", status=working),
            TaskArtifactUpdateEvent(task_id=TASK, context_id="trip", artifact=artifact),
            TaskStatusUpdateEvent(task_id=TASK, context_id="trip", status=done),
        ],
    )
    kinds = []
    for _ in range(3):
        (event,) = alice.claim(limit=10)  # they share the task's ordering key
        kinds.append(event["type"])
        assert (event["correlation_id"], event["ordering_key"]) == (TASK, TASK)
        assert (event["producer"]["id"], event["producer"]["signed"]) == (push_service.id, False)
        alice.post(f"A/inbox/{event['event_id']}/ack", {"claim_generation": 1})
    assert kinds == ["a2a.task", "a2a.artifact-update", "a2a.status-update"]
    assert event["payload"]["statusUpdate"]["status"]["state"] == "TASK_STATE_COMPLETED"


def test_messages_and_version_0_3_tasks_are_accepted(
    world: World, alice: Caller, push_service: Caller
) -> None:
    created = receiver(push_service, alice)
    data = Message(message_id="m", context_id="trip", role=Role.ROLE_AGENT, parts=[Part(text="x")])
    send_with_a2a_library(world, created, [data])
    old = {"kind": "task", "id": TASK, "contextId": "trip", "status": {"state": "completed"}}
    assert notify(alice, created["token"], old).status_code == 204
    first, second = alice.claim(limit=2)
    assert (first["type"], first["ordering_key"]) == ("a2a.message", "trip")
    assert (second["type"], second["payload"]) == ("a2a.task", old)


def test_invalid_tokens_get_identical_401_responses(
    world: World, alice: Caller, push_service: Caller
) -> None:
    created = receiver(push_service, alice)
    token = created["token"]
    short = receiver(push_service, alice, expires_in_seconds=60)["token"]
    spoilt = token[:-6] + ("A" if token[-6] != "A" else "B") + token[-5:]
    reported = []
    for wrong in ("x", token + "=", token[5:], spoilt, "rsta_", push_service.token, "rsta_é"):
        response = notify(alice, wrong)
        assert response.status_code == 401, wrong
        reported.append({k: v for k, v in response.json.items() if k != "request_id"})
    assert all(one == reported[0] for one in reported)
    assert "/a2a/receivers" in reported[0]["detail"]
    assert notify(alice, "").json["type"] == "/problems/unauthenticated"
    receivers = PushTokenCodec(world.state.settings.secret_keys)
    now = world.state.authenticator.estimate_time()
    assert receivers.read_claims(short, now) is not None
    assert receivers.read_claims(short, now + 61) is None
    assert PushTokenCodec(["another key that is long enough to be one"]).decode(token) is None
    # A push token is not an access token.
    bearer = {"Authorization": f"Bearer {token}"}
    assert alice.client.get(alice.address("A/inbox"), headers=bearer).status_code == 401


def test_token_stops_working_when_its_creator_loses_access(world: World, ci: Caller) -> None:
    admin = world.service("acme", "admin", ["tenant:agents:write", "tenant:grants:write"])
    alice = world.agent("acme", "alice", verbs("main"))
    lender = world.agent("acme", "lender", verbs("main"))
    of_agent, of_service = receiver(lender, alice)["token"], receiver(ci, alice)["token"]
    assert notify(alice, of_agent).status_code == 204
    grants = {"grants": verbs("main", "read", "claim")}
    assert admin.call("PUT", f"admin/agents/{lender.id}/grants", json=grants).status_code == 200
    gone = notify(alice, of_agent)
    assert (gone.status_code, gone.json["required_scope"]) == (403, "agent:main:publish")
    admin.post(f"admin/agents/{lender.id}/disable", {})
    assert notify(alice, of_agent).status_code == 401
    assert notify(alice, of_service).status_code == 204


def revoke_token(caller: Caller, token: str) -> int:
    basic = (caller.id, caller.secret)
    response = caller.client.post("/oauth/revoke", data={"token": token}, auth=basic)
    return response.status_code


def test_revoking_a_token_leaves_others_valid(
    world: World, alice: Caller, push_service: Caller, ci: Caller
) -> None:
    created = receiver(push_service, alice)
    leaked, other = created["token"], receiver(push_service, alice)["token"]
    assert revoke_token(ci, leaked) == 200, "it is not its own, and it is not told so"
    assert notify(alice, leaked).status_code == 204
    for _ in range(2):  # the repeat changes nothing
        assert revoke_token(push_service, leaked) == 200
    gone, nonsense = notify(alice, leaked), notify(alice, "x")
    assert gone.status_code == 401
    assert gone.json["type"] == nonsense.json["type"]
    assert notify(alice, other).status_code == 204
    assert notify(alice, receiver(push_service, alice)["token"]).status_code == 204
    audit = world.service("acme", "auditor", ["tenant:audit:read"])
    entries = audit.get("admin/audit?limit=100").json["entries"]
    reported = [(e["target"], e["reason"]) for e in entries if e["action"] == "token.revoke"]
    assert reported == [(push_service.id, f"A2A push token {created['credential_id']}")]


def test_introspection_reports_a_push_token_as_inactive(
    alice: Caller, push_service: Caller
) -> None:
    token = receiver(push_service, alice)["token"]
    asked = {"data": {"token": token}, "auth": (push_service.id, push_service.secret)}
    assert alice.client.post("/oauth/introspect", **asked).json == {"active": False}


def test_receiver_needs_publish_access_and_a_valid_request(
    world: World, alice: Caller, bob: Caller, ci: Caller
) -> None:
    def refused(caller: Caller, **data: Any) -> dict[str, Any]:
        body = {"recipient": alice.id, "project": "main", **data}
        response = caller.post("a2a/receivers", body)
        assert response.status_code >= 400
        return dict(response.json)

    assert refused(bob, project="other")["required_scope"] == "agent:other:publish"
    assert refused(ci, recipient=unknown_id("agt"))["type"] == "/problems/recipient-refused"
    assert refused(ci, expires_in_seconds=31 * 86_400)["errors"][0]["pointer"] == (
        "/expires_in_seconds"
    )
    reader = world.agent("acme", "reader", verbs("main", "read"))
    assert refused(reader)["type"] == "/problems/insufficient-scope"
    key = ci.post(
        "a2a/receivers",
        {"recipient": alice.id, "project": "main"},
        headers={"Idempotency-Key": "k"},
    )
    assert key.status_code == 422


INVALID_NOTIFICATIONS: list[tuple[dict[str, Any], int]] = [
    ({"json": {}}, 422),
    ({"json": {"task": {}, "message": {}}}, 422),
    ({"json": {"task": "x"}}, 422),
    ({"json": {"task": {"id": 7}}}, 422),
    ({"json": {"task": {"id": "t" * 201}}}, 422),
    ({"json": {"task": {"id": "a\nb"}}}, 422),
    ({"json": [1]}, 422),
    ({"data": b"{", "headers": {"Content-Type": "application/json"}}, 400),
    ({"data": b'{},"x":{}', "headers": {"Content-Type": "application/json"}}, 400),
    ({"data": b"{}", "headers": {"Content-Type": "text/plain"}}, 415),
    ({"json": {"task": {"id": "t", "x": "x" * 300_000}}}, 413),
]


@pytest.mark.parametrize(
    ("given", "status"), INVALID_NOTIFICATIONS, ids=range(len(INVALID_NOTIFICATIONS))
)
def test_invalid_notification_is_rejected(
    alice: Caller, ci: Caller, given: dict[str, Any], status: int
) -> None:
    token = receiver(ci, alice)["token"]
    response = notify(alice, token, **given)
    assert response.status_code == status, response.text
    assert response.content_type == "application/problem+json"
    assert alice.claim() == []


@pytest.fixture
def admin(world: World) -> Caller:
    return world.service("acme", "admin", ["tenant:agents:write"])


def push_credentials(admin: Caller, owner: Caller) -> list[dict[str, Any]]:
    kind = "agents" if owner.id.startswith("agt_") else "services"
    listed = admin.get(f"admin/{kind}/{owner.id}/credentials?limit=200").json["credentials"]
    return [one for one in listed if one["type"] == "a2a_push"]


@pytest.mark.parametrize("kind", ["agents", "services"])
def test_token_is_listed_audited_and_revoked_like_any_credential(
    world: World, admin: Caller, alice: Caller, bob: Caller, ci: Caller, kind: str
) -> None:
    owner = bob if kind == "agents" else ci
    leaked, other = receiver(owner, alice), receiver(owner, alice)
    first, _ = push_credentials(admin, owner)
    assert (first["credential_id"], first["expires_at"]) == (
        leaked["credential_id"],
        leaked["expires_at"],
    )
    assert alice.id in first["description"]
    assert notify(alice, leaked["token"]).status_code == 204
    path = f"admin/{kind}/{owner.id}/credentials/{leaked['credential_id']}"
    assert admin.call("DELETE", path).status_code == 200
    assert notify(alice, leaked["token"]).status_code == 401
    assert notify(alice, other["token"]).status_code == 204
    owner.publish(alice)
    assert [one["credential_id"] for one in push_credentials(admin, owner)] == [
        other["credential_id"]
    ]
    entries = [e for e in audit_entries(world) if leaked["credential_id"] in (e.reason or "")]
    assert [(e.action, e.target) for e in entries] == [
        ("credential.create", owner.id),
        ("credential.revoke", owner.id),
    ]


@pytest.mark.parametrize("kind", ["inboxes", "services"])
def test_console_lists_and_revokes_the_token(
    world: World, alice: Caller, bob: Caller, ci: Caller, kind: str
) -> None:
    owner = bob if kind == "inboxes" else ci
    created, base = receiver(owner, alice), f"/{kind}/{owner.id}"
    browser = signed_in(world, role=roles.Role.TENANT_ADMIN)
    shown = browser.get(f"{base}/credentials" if owner is bob else base).text
    assert "A2A push token" in shown
    assert created["token"] not in shown
    assert browser.send(f"{base}/credentials/{created['credential_id']}/revoke").status_code == 303
    assert notify(alice, created["token"]).status_code == 401


def test_token_ends_with_the_credential_that_created_it(
    admin: Caller, alice: Caller, bob: Caller
) -> None:
    created = receiver(bob, alice)
    path = f"admin/agents/{bob.id}/credentials"
    secret = admin.get(path).json["credentials"][0]
    assert admin.call("DELETE", f"{path}/{secret['credential_id']}").status_code == 200
    assert notify(alice, created["token"]).status_code == 401
    assert push_credentials(admin, bob) == []


def test_creating_a_token_needs_a_fresh_access_token(
    world: World, alice: Caller, ci: Caller
) -> None:
    world.pass_time(62)
    response = ci.post("a2a/receivers", {"recipient": alice.id, "project": "main"})
    assert (response.status_code, response.json["type"]) == (403, "/problems/token-too-old")


def test_live_tokens_are_limited_and_expired_ones_are_pruned(
    world: World, admin: Caller, alice: Caller, ci: Caller
) -> None:
    for _ in range(MAX_LIVE):
        receiver(ci, alice, expires_in_seconds=3600)
    response = ci.post("a2a/receivers", {"recipient": alice.id, "project": "main"})
    assert (response.status_code, response.json["type"]) == (409, "/problems/too-many-keys")
    world.pass_time(3601)
    assert push_credentials(admin, ci) == []
    kept = receiver(ci, alice, expires_in_seconds=7 * 86_400)
    world.pass_time(86_400)
    assert make_job("pruner", world.state.database).run_once()["credential"] == MAX_LIVE
    assert notify(alice, kept["token"]).status_code == 204
