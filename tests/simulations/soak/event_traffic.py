"""Traffic that publishes and handles events.

Each function gets a name that was never used before. It uses that name for keys, types and IDs, so
that anything that remembers them grows.
"""

from __future__ import annotations

import hmac
import json
import socket
import sqlite3
import time
from contextlib import closing, suppress
from datetime import UTC, datetime, timedelta
from typing import Any

import httpx2

from restante_agent import Publication
from restante_agent.outbox import enqueue
from tests.blueprints.support.a2a import HEADERS, build_message, build_request
from tests.blueprints.support.callbacks import SECRET
from tests.simulations.soak.installation import WORKERS, Installation
from tests.support.waiting import wait_until

DONE = {"done": True}
MAX_SILENCE = timedelta(minutes=5)
"""Schedules and members' notifications act about once a minute, so no operation waits for them."""


def _build_event(*recipients: str, **fields: Any) -> Publication:
    payload = {"type": "echo", "text": "x" * 200}
    return Publication(recipients=recipients, project="main", payload=payload, **fields)


def publish_one(site: Installation, name: str) -> None:
    site.sdk.publish(_build_event("offline", type=name, correlation_id=name, idempotency_key=name))


def publish_batch(site: Installation, name: str) -> None:
    site.sdk.publish_many([_build_event(*WORKERS)] * 100, idempotency_key=name)


def ask_python(site: Installation, name: str) -> None:
    assert site.sdk.ask("python", {}, type=name, project="main") == DONE


def ask_javascript(site: Installation, name: str) -> None:
    assert site.sdk.ask("javascript", {}, type=name, project="main") == DONE


def publish_with_options(site: Installation, name: str) -> None:
    events = [
        _build_event(*WORKERS, ordering_key=name, type="slow"),
        _build_event(*WORKERS, ordering_key=name, report=["completed"]),
        _build_event(*WORKERS, ordering_key="reused", priority=5),
        _build_event(*WORKERS, delay_seconds=10, supersedes_key=name),
        _build_event("offline", ordering_key=name, expires_in_seconds=20, report=["expired"]),
    ]
    site.sdk.publish_many(events)
    site.sdk.publish(_build_event(*WORKERS, delay_seconds=10, supersedes_key=name))
    cancelled = site.admin.publish_to(
        "offline", delay_seconds=600, ordering_key=f"{name}-cancelled"
    )
    site.admin.call_json("POST", f"events/{cancelled}/cancel", reason="obsolete")
    site.admin.publish_to("offline", name, payload={"text": "x" * 100_000})
    site.admin.call_json("POST", "admin/events/cancel", filter={"type": name}, reason="obsolete")


def fail_and_recover(site: Installation, name: str) -> None:
    kinds = ("fail", "release", "turn", "delegate", "outage")
    events = [_build_event(*WORKERS, type=kind, correlation_id=name) for kind in kinds]
    for event in site.sdk.publish_many(events).events:
        site.admin.wait_for(event.event_id)


def triage_quarantine(site: Installation, name: str) -> None:
    admin, path = site.admin, "admin/quarantine"
    ids = [admin.publish_to(worker, "reject", correlation_id=name) for worker in WORKERS * 2]
    for event_id in ids:
        admin.wait_for(event_id, "quarantined")
    admin.call_json("GET", path)
    admin.call_json("POST", f"{path}/discard", event_ids=ids[3:], reason=name)
    fixed = {"payload": {"fixed": 1}}
    admin.call_json("POST", f"{path}/redrive", event_ids=ids[2:3], reason=name, amend=fixed)
    admin.call_json("POST", f"{path}/redrive", event_ids=ids[:2], reason=name, canary=True)
    wait_until(
        lambda: any(admin.call_json("GET", f"events/{id_}")["result"] for id_ in ids[:2]),
        "the first redriven event",
        interval_seconds=1,
    )


def abandon_lease(site: Installation, name: str) -> None:
    """Let a lease expire, and then report an outage that lasts until the next call."""
    agent = site.agents["manual"]
    event_id = site.admin.publish_to("manual")
    agent.call_json("POST", "agents/me/inbox/claim", lease_seconds=1, consumer=name, claim_id=name)
    for event in agent.call_json("POST", "agents/me/inbox/claim", wait_seconds=30)["events"]:
        path = f"agents/me/inbox/{event['event_id']}/ack"
        agent.call_json("POST", path, claim_generation=event["claim_generation"], run={})
    site.admin.wait_for(event_id)

    event_id = site.admin.publish_to("manual")
    agent.call_json("POST", "agents/me/inbox/claim", limit=1)
    path = f"agents/me/inbox/{event_id}/release"
    agent.call_json("POST", path, claim_generation=1, outage={"reason": name})
    site.admin.call_json("POST", f"events/{event_id}/cancel", reason="obsolete")


def read_inbox(site: Installation, name: str) -> None:
    site.agents["sender"].call_json("GET", "agents/me/inbox?limit=10")


def assign_work(site: Installation, name: str) -> None:
    task = site.sdk.assignments.create(
        {}, capability="work", project="main", policy="sticky", sticky_key=name
    )
    assert site.sdk.wait_for_result(task.assignment_id, project="main") == DONE
    site.sdk.assignments.create({}, candidates=["offline"], project="main", deadline_seconds=20)


def use_room(site: Installation, name: str) -> None:
    members = [*WORKERS, "sender"]
    room_id = site.sdk.rooms.create(name, members, project="main").room_id
    site.sdk.rooms.post(room_id, name, project="main")
    site.sdk.rooms.list_posts(room_id, 0)
    for member in members:
        site.sdk.rooms.remove_member(room_id, member, project="main")


def use_memory(site: Installation, name: str) -> None:
    site.sdk.memory.put(name, {"a": 1})
    site.sdk.memory.patch(name, {"b": 2})
    assert site.sdk.memory.get(name).value == {"a": 1, "b": 2}
    site.sdk.memory.delete(name)
    site.agents["sender"].call_json("GET", "agents/me/state")


def use_schedules(site: Installation, name: str) -> None:
    created = site.sdk.schedules.create(name, "0 3 * * *", _build_event("offline"))
    site.sdk.schedules.delete(created.schedule_id, project="main")
    running = site.agents["sender"].call_json("GET", f"schedules/{site.schedule_id}")
    active_at = datetime.fromisoformat(running["last_published_at"] or running["created_at"])
    assert datetime.now(UTC) - active_at < MAX_SILENCE, "The schedule has stopped."


def ask_person(site: Installation, name: str) -> None:
    answered, _ = (site.admin.publish_to("people", payload={"text": name}) for _ in range(2))
    site.console.send("GET", f"/questions/{answered}")
    site.console.submit(f"/questions/{answered}", decision="respond", response="Yes")
    site.admin.wait_for(answered)
    silence = time.monotonic() - site.receiver.notified_at
    assert silence < MAX_SILENCE.total_seconds(), "The member gets no notifications."


def receive_webhook(site: Installation, name: str) -> None:
    body = json.dumps({"ref": name}).encode()
    for secret, status in ((SECRET, 0), (SECRET, 0), ("wrong", 401)):
        headers = {
            "Content-Type": "application/json",
            "X-GitHub-Event": "push",
            "X-Hub-Signature-256": f"sha256={hmac.digest(secret.encode(), body, 'sha256').hex()}",
        }
        site.web.send("POST", site.source["url"], status=status, content=body, headers=headers)


def deliver_webhook(site: Installation, name: str) -> None:
    for kind in (name, "fail"):
        site.admin.wait_for(site.admin.publish_to("webhook", kind))


def call_a2a(site: Installation, name: str) -> None:
    for worker, method in zip(WORKERS, ("SendMessage", "SendStreamingMessage"), strict=True):
        path, headers = f"/a2a/{site.agents[worker].id}", site.admin.headers | HEADERS
        site.web.send("GET", f"{path}/.well-known/agent-card.json")
        request = build_request(method, message=build_message(name))
        text = site.web.send("POST", path, json=request, headers=headers).text
        assert "TASK_STATE_COMPLETED" in text, text


def call_mcp(site: Installation, name: str) -> None:
    def call_tool(tool: str, **arguments: Any) -> Any:
        request = build_request("tools/call", name=tool, arguments=arguments)
        headers = site.agents["mcp"].headers | {"MCP-Protocol-Version": "2025-11-25"}
        result = site.web.send("POST", "/mcp", json=request, headers=headers).json()["result"]
        assert not result.get("isError"), result
        return result

    call_tool("agents")
    call_tool("publish", to="mcp", payload={"text": name})
    call_tool("ack", lease=call_tool("claim")["structuredContent"]["leases"][0]["lease"])


def relay_outbox(site: Installation, name: str) -> None:
    with closing(sqlite3.connect(site.outbox, timeout=30)) as connection, connection:
        for worker in WORKERS:
            enqueue(connection, _build_event(worker, ordering_key=name, correlation_id=name))
    path = f"events?correlation_id={name}"
    wait_until(lambda: site.admin.call_json("GET", path)["events"], "the relay", interval_seconds=1)


def drop_connections(site: Installation, name: str) -> None:
    """Leave streams, long polls and an upload before they have ended."""
    agent, client = site.agents["idle"], site.web.client
    path = f"/api/v1/agents/{agent.id}"
    ticket = site.web.send("POST", f"{path}/subscribe-tickets", json={}, headers=agent.headers)
    site.web.send("POST", f"{path}/subscribe-tickets", json={}, headers=agent.headers)
    for stream in (
        client.stream("GET", f"{path}/subscribe", headers=agent.headers),
        client.stream("GET", f"{path}/subscribe?ticket={ticket.json()['ticket']}"),
    ):
        with stream as response:
            assert "event: ready" in response.iter_lines()
    options: dict[str, Any] = {"headers": agent.headers, "timeout": httpx2.Timeout(60, read=0.3)}
    with suppress(httpx2.ReadTimeout):
        site.web.send("GET", f"{path}/inbox?wait_seconds=30", **options)
    with suppress(httpx2.ReadTimeout):
        site.web.send("POST", f"{path}/inbox/claim", json={"wait_seconds": 30}, **options)
    with socket.create_connection(("127.0.0.1", site.servers.served.port)) as connection:
        connection.sendall(b"POST /oauth/token HTTP/1.1\r\nHost: x\r\nContent-Length: 99\r\n\r\na")


INTERVAL_SECONDS = {
    publish_one: 5,
    publish_batch: 9,
    ask_python: 12,
    ask_javascript: 12,
    read_inbox: 10,
    publish_with_options: 75,
    fail_and_recover: 75,
    triage_quarantine: 75,
    abandon_lease: 75,
    assign_work: 75,
    use_room: 75,
    use_memory: 60,
    use_schedules: 75,
    ask_person: 75,
    receive_webhook: 60,
    deliver_webhook: 75,
    call_a2a: 75,
    call_mcp: 60,
    relay_outbox: 60,
    drop_connections: 30,
}
