"""Tests for reading the audit log through the admin API, on each database."""

from __future__ import annotations

from typing import Any

import pytest

from tests.blueprints.support.administration import administrator
from tests.blueprints.support.problems import pointers
from tests.support.world import Caller, World, verbs

pytestmark = [pytest.mark.quick, pytest.mark.usefixtures("database")]


def entries(caller: Caller, query: str = "") -> list[dict[str, Any]]:
    response = caller.get(f"admin/audit{query}")
    assert response.status_code == 200, response.text
    found: list[dict[str, Any]] = response.json["entries"]
    return found


def test_entry_records_actor_action_target_and_request(world: World, admin: Caller) -> None:
    created = admin.post("admin/projects", {"slug": "mail"}, headers={"X-Request-Id": "req-7"})
    newest = entries(admin)[0]
    assert newest == {
        "entry_id": newest["entry_id"],
        "at": newest["at"],
        "actor": {"kind": "service", "id": admin.id},
        "action": "project.create",
        "target": created.json["project_id"],
        "outcome": "done",
        "reason": "mail",
        "address": "127.0.0.1",
        "request_id": "req-7",
    }
    assert newest["entry_id"].startswith("aud_")
    assert newest["at"].endswith("Z")


def test_pages_are_newest_first_and_stable_under_inserts(world: World, admin: Caller) -> None:
    for number in range(5):
        admin.post("admin/projects", {"slug": f"p{number}"})
    whole = entries(admin, "?limit=1000")
    found, token = [], ""
    while True:
        page = admin.get(f"admin/audit?limit=3{token}").json
        found += page["entries"]
        admin.post("admin/projects", {"slug": f"late-{len(found)}"})
        if page["next_page_token"] is None:
            break
        token = f"&page_token={page['next_page_token']}"
    assert found == whole
    assert [entry["at"] for entry in found] == sorted((e["at"] for e in found), reverse=True)


def test_entries_are_filtered_by_action_target_actor_and_time(world: World, admin: Caller) -> None:
    ids = [admin.post("admin/projects", {"slug": slug}).json["project_id"] for slug in ("p1", "p2")]
    admin.call("PATCH", "admin/projects/p1", json={"on_quarantine": "hold"})
    of_p1 = entries(admin, f"?target={ids[0]}")
    assert [entry["action"] for entry in of_p1] == ["project.update", "project.create"]
    updates = entries(admin, "?action=project.update")
    assert [entry["target"] for entry in updates] == [ids[0]]
    assert entries(admin, f"?action=project.update&target={ids[1]}") == []
    assert entries(admin, "?target=nothing") == []
    assert len(entries(admin, f"?actor={admin.id}&action=project.create")) == 2
    assert entries(admin, "?actor=svc_nobody") == []
    at = updates[0]["at"]
    assert entries(admin, f"?since={at}")[-1]["action"] == "project.update"
    assert "project.update" not in [one["action"] for one in entries(admin, f"?until={at}")]
    wrong = admin.get("admin/audit?since=yesterday")
    assert wrong.status_code == 422
    assert "RFC 3339" in wrong.text
    token = admin.get("admin/audit?limit=1&action=project.create").json["next_page_token"]
    for query in ("", "action=project.update&", f"action=project.create&target={ids[0]}&"):
        response = admin.get(f"admin/audit?{query}page_token={token}")
        assert (response.status_code, response.json["type"]) == (
            400,
            "/problems/page-token-invalid",
        )


@pytest.mark.parametrize(
    ("query", "pointer"),
    [
        ("action=project.destroy", "action"),
        ("action=", "action"),
        ("target=", "target"),
        ("actor=", "actor"),
        ("until=2031", "until"),
        ("limit=0", "limit"),
        ("limit=1001", "limit"),
    ],
)
def test_invalid_query_returns_422(admin: Caller, query: str, pointer: str) -> None:
    assert pointers(admin.get(f"admin/audit?{query}")) == [pointer]


def test_list_excludes_other_tenants(world: World, admin: Caller) -> None:
    world.tenant("rival", "main")
    rival = administrator(world, "rival")
    created = admin.post("admin/projects", {"slug": "mail"}).json["project_id"]
    assert entries(rival, f"?target={created}") == []
    assert {e["actor"]["kind"] for e in entries(rival, "?limit=1000")} == {"application"}
    token = admin.get("admin/audit?limit=1").json["next_page_token"]
    response = rival.get(f"admin/audit?limit=1&page_token={token}")
    assert (response.status_code, response.json["type"]) == (400, "/problems/page-token-invalid")


def test_rejected_signature_is_audited_without_secrets(world: World, admin: Caller) -> None:
    alice = world.agent("acme", "alice", verbs("main"))
    alice.get("A/inbox", headers={"Signature": "sig=:AAAA:"})
    (refused,) = entries(admin, "?action=signature.refuse")
    assert (refused["outcome"], refused["target"], refused["actor"]["id"]) == (
        "refused",
        alice.id,
        alice.id,
    )
    text = admin.get("admin/audit?limit=1000").text
    assert alice.secret not in text
    assert admin.secret not in text


def test_list_requires_the_audit_read_scope(world: World) -> None:
    other = administrator(world, "acme", "other", "tenant:agents:write", "tenant:grants:write")
    response = other.get("admin/audit")
    assert (response.status_code, response.json["required_scope"]) == (403, "tenant:audit:read")
    reader = administrator(world, "acme", "reader", "tenant:audit:read")
    assert reader.get("admin/audit").status_code == 200
