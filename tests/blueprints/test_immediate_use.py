"""A change that allows something takes effect at once, although processes cache what callers may do.

No request tells the process about a change here. That is the position of a worker
when another worker, another node or the command line made the change.
"""

from __future__ import annotations

from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest
from sqlalchemy import insert

from restante.accounts.projects import create_project
from restante.ids import new_id
from restante.models.auth import RevokedToken
from restante.storage.clock import database_now
from restante.storage.statements import CompiledStatement
from tests.support.world import Caller, World, verbs

pytestmark = pytest.mark.usefixtures("database")

EVERYWHERE = verbs("*", "read", "claim", "publish", "memory", "callback")
SERVICE = ["tenant:events:publish", "tenant:events:read", "tenant:memory:write"]


@pytest.fixture
def admin(world: World) -> Caller:
    return world.service("acme", "admin", ["tenant:agents:write", "tenant:grants:write"])


@pytest.fixture
def worker(world: World) -> Caller:
    return world.agent("acme", "worker", EVERYWHERE, scopes=verbs("main"))


def add_project(world: World, slug: str = "new") -> None:
    world.state.database.run(lambda s: create_project(s, world.tenants["acme"], slug))


def set_grants(admin: Caller, agent: Caller, grants: list[str]) -> None:
    answer = admin.call("PUT", f"admin/agents/{agent.id}/grants", json={"grants": grants})
    assert answer.status_code == 200, answer.text


def test_service_can_use_a_new_project_at_once(world: World, worker: Caller) -> None:
    service = world.service("acme", "service", SERVICE)
    message = {"type": "note", "payload": {}}
    requests = [
        ("events", {**message, "recipients": [worker.id]}),
        (f"agents/{worker.id}/events", message),
        ("rooms", {"name": "standup", "members": [worker.id]}),
        ("assignments", {"payload": {}, "candidates": [worker.id]}),
    ]
    service.publish(worker)
    for number, (path, body) in enumerate(requests):
        add_project(world, f"new-{number}")
        answer = service.post(path, {**body, "project": f"new-{number}"})
        assert answer.status_code == 201, (path, answer.text)
    add_project(world, "batch")
    batch = [{**message, "project": slug, "recipients": [worker.id]} for slug in ("main", "batch")]
    assert service.post("events", {"events": batch}).status_code == 201
    add_project(world, "memory")
    written = service.call("PUT", f"agents/{worker.id}/memory/memory/k", json={"value": 1})
    assert written.status_code == 200


@pytest.mark.parametrize("what", ["receipt", "receipts", "rooms", "assignment"])
def test_service_reads_what_is_in_a_new_project_at_once(
    world: World, worker: Caller, what: str
) -> None:
    service = world.service("acme", "service", SERVICE)
    scopes = ["tenant:events:publish"] if what.startswith("receipt") else SERVICE
    reader = world.narrowed(service, scopes)
    reader.publish(worker)
    add_project(world)
    (event,) = service.publish(worker, project="new", correlation_id="c")
    room = service.post("rooms", {"project": "new", "name": "r", "members": [worker.id]}).json
    assigned = service.post("assignments", {"project": "new", "payload": {}}).json
    path, wanted = {
        "receipt": (f"events/{event['event_id']}", event["event_id"]),
        "receipts": ("events?correlation_id=c", event["event_id"]),
        "rooms": ("rooms", room["room_id"]),
        "assignment": (f"assignments/{assigned['assignment_id']}", assigned["assignment_id"]),
    }[what]
    answer = reader.get(path)
    assert answer.status_code == 200, answer.text
    assert wanted in answer.text


def test_agent_can_use_a_new_project_with_its_next_token(world: World, worker: Caller) -> None:
    worker.publish(worker)
    add_project(world)
    renewed = world.narrowed(worker, verbs("new", "read", "claim", "publish", "memory", "callback"))
    renewed.publish(worker, project="new")
    assert len(renewed.get("A/inbox").json["events"]) == len(renewed.claim()) == 1
    assert renewed.call("PUT", "A/memory/new/k", json={"value": 1}).status_code == 200
    assert renewed.get("A/callbacks").status_code == 200


def test_new_recipient_and_its_new_grant_can_be_used_at_once(
    world: World, admin: Caller, ci: Caller, worker: Caller
) -> None:
    ci.publish(worker)
    late = world.agent("acme", "late", verbs("main"))
    ci.publish(worker, late, reply_to=late.id)
    body = {"recipients": [late.id], "project": "other", "type": "note", "payload": {}}
    assert ci.post("events", body).status_code == 422
    set_grants(admin, late, verbs("other"))
    assert ci.post("events", body).status_code == 201


def test_enabled_agent_can_use_its_token_at_once(admin: Caller, worker: Caller) -> None:
    admin.post(f"admin/agents/{worker.id}/disable", {})
    assert worker.get("A/inbox").status_code == 401
    admin.post(f"admin/agents/{worker.id}/enable", {})
    assert worker.get("A/inbox").status_code == 200


def test_restored_grant_applies_to_an_existing_token_at_once(
    world: World, admin: Caller, ci: Caller
) -> None:
    both = [*verbs("main"), *verbs("other")]
    agent = world.agent("acme", "agent", both)
    ci.publish(agent, project="other")
    set_grants(admin, agent, verbs("main"))
    assert agent.claim() == []
    set_grants(admin, agent, both)
    assert len(agent.claim()) == 1


def test_unsigned_request_passes_as_soon_as_signatures_are_optional(
    admin: Caller, worker: Caller
) -> None:
    for required, status in ((True, 401), (False, 200)):
        changed = admin.call("PATCH", "admin/tenant", json={"require_signatures": required})
        assert changed.status_code == 200
        assert worker.post("A/inbox/claim", {}).status_code == status


def test_changed_project_setting_reaches_cached_callers(
    world: World, admin: Caller, worker: Caller
) -> None:
    authenticator = world.state.authenticator
    assert authenticator.identify(worker.token).principal.projects["main"].max_hops == 50
    admin.call("PATCH", "admin/projects/main", json={"max_hops": 7})
    worker.claim()
    assert authenticator.identify(worker.token).principal.projects["main"].max_hops == 7


def test_refusals_and_new_tokens_do_not_reload_the_projects(
    world: World, ci: Caller, worker: Caller, record_statements: Callable[[], Any]
) -> None:
    ci.publish(worker)
    renewed = world.narrowed(ci, ["tenant:events:publish"])
    body = {"recipients": [worker.id], "project": "nowhere", "type": "note", "payload": {}}
    with record_statements() as statements:
        assert ci.post("events", body).status_code == 422
        assert renewed.post("events", body).status_code == 422
        assert ci.post("events", body).status_code == 422
    assert statements
    assert not [text for text in statements if "project.slug" in text]


def test_other_revoked_tokens_of_a_principal_are_not_read(
    world: World, worker: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    claims = world.state.authenticator.identify(worker.token).claims
    until = world.state.database.run(database_now) + timedelta(minutes=10)
    revoked = [
        {"principal_id": claims.principal_id, "token_id": new_id().hex(), "expires_at": until}
        for _ in range(200)
    ]
    world.state.database.run(lambda s: s.execute(insert(RevokedToken), revoked))
    read: list[Any] = []
    real = CompiledStatement.rows

    def rows(*args: Any) -> Any:
        found = real(*args)
        read.extend(found)
        return found

    monkeypatch.setattr(CompiledStatement, "rows", rows)
    world.state.authenticator.load_caller(claims)
    assert 0 < len(read) < 20


@pytest.mark.parametrize("whose", ["agent", "tenant"])
def test_raised_max_pending_applies_at_once(
    admin: Caller, ci: Caller, worker: Caller, whose: str
) -> None:
    path = "admin/tenant" if whose == "tenant" else f"admin/agents/{worker.id}"
    body = {"recipients": [worker.id], "project": "main", "type": "note", "payload": {}}
    for limit in (1, 2):
        assert admin.call("PATCH", path, json={"max_pending": limit}).status_code == 200
        assert [ci.post("events", body).status_code for _ in range(2)] == [201, 429]
