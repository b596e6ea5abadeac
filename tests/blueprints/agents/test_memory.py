"""Tests for the memory API: values, versions, keys and change lists."""

from __future__ import annotations

from typing import Any
from urllib.parse import quote

import pytest

from tests.blueprints.support.memory import put_memory
from tests.support.world import Caller, World


def test_value_is_returned_byte_for_byte(alice: Caller) -> None:
    value = '{ "n" : 1.50, "big": 123456789012345678901234567890, "t":"\\u00e4ä", "value": [1 ] }'
    body = f'{{ "value" :{value}}}'
    written = alice.call("PUT", "A/memory/main/k", data=body, content_type="application/json")
    assert (written.status_code, written.headers["ETag"]) == (200, '"1"')
    read = alice.get("A/memory/main/k")
    for response in (written, read):
        assert f'"value":{value}' in response.text
        assert response.json | {"value": None, "updated_at": None} == {
            "project": "main",
            "key": "k",
            "value": None,
            "version": 1,
            "memory_revision": 1,
            "updated_at": None,
            "deleted": False,
        }
    assert (read.headers["ETag"], read.headers["Cache-Control"]) == ('"1"', "private, no-cache")


@pytest.mark.slow
@pytest.mark.parametrize("value", [None, 0, False, "", [], {}, 1.5, "text", [1, {"a": None}]])
def test_any_json_value_can_be_stored(alice: Caller, value: Any) -> None:
    assert put_memory(alice, "k", value).json["value"] == value
    assert alice.get("A/memory/main/k").json["value"] == value


def test_null_value_differs_from_a_deleted_key(alice: Caller) -> None:
    put_memory(alice, "k", None)
    assert alice.get("A/memory/main/k").status_code == 200
    gone = alice.call("DELETE", "A/memory/main/k")
    assert (gone.status_code, gone.json["value"], gone.json["deleted"]) == (200, None, True)
    assert gone.json["version"] == 2
    for method in ("GET", "DELETE"):
        response = alice.call(method, "A/memory/main/k")
        assert (response.status_code, response.json["type"]) == (404, "/problems/not-found")


def test_patch_merges_into_the_value(alice: Caller) -> None:
    put_memory(alice, "k", {"a": 1, "b": {"c": 2}})
    body = '{"merge":{"a":null,"b":{"d":3.10}}}'
    merged = alice.call("PATCH", "A/memory/main/k", data=body, content_type="application/json")
    assert '"value":{"b":{"c":2,"d":3.10}}' in merged.text
    assert merged.headers["ETag"] == '"2"'
    assert alice.call("PATCH", "A/memory/main/new", json={"merge": {"x": 1}}).json["value"] == {
        "x": 1
    }


@pytest.mark.parametrize(
    ("method", "body", "pointer"),
    [
        ("PUT", {}, "/value"),
        ("PUT", {"value": 1, "if_version": 1}, "/if_version"),
        ("PATCH", {}, "/merge"),
        ("PATCH", {"merge": None}, "/merge"),
        ("PATCH", {"merge": [1]}, "/merge"),
        ("PATCH", {"value": 1}, "/merge"),
    ],
)
def test_invalid_write_body_returns_422(
    alice: Caller, method: str, body: Any, pointer: str
) -> None:
    response = alice.call(method, "A/memory/main/k", json=body)
    assert (response.status_code, response.json["type"]) == (422, "/problems/validation-error")
    assert pointer in [fault["pointer"] for fault in response.json["errors"]]


def test_conditional_write_with_wrong_version_returns_412(alice: Caller) -> None:
    first = put_memory(alice, "k", 1, headers={"If-None-Match": "*"})
    assert first.status_code == 200
    tag = first.headers["ETag"]
    assert put_memory(alice, "k", 2, headers={"If-Match": tag}).json["version"] == 2
    refused = [
        put_memory(alice, "k", 3, headers={"If-Match": tag}),
        put_memory(alice, "k", 3, headers={"If-None-Match": "*"}),
        put_memory(alice, "k", 3, headers={"If-Match": 'W/"2"'}),
        put_memory(alice, "k", 3, headers={"If-Match": '"other"'}),
        alice.call("DELETE", "A/memory/main/k", headers={"If-Match": tag}),
        alice.call("PATCH", "A/memory/main/k", json={"merge": {}}, headers={"If-Match": tag}),
    ]
    for response in refused:
        assert (response.status_code, response.json["type"]) == (412, "/problems/version-conflict")
        assert response.json["current_version"] == 2
    absent = put_memory(alice, "l", 1, headers={"If-Match": "*"})
    assert (absent.status_code, absent.json["current_version"]) == (412, None)
    assert put_memory(alice, "k", 3, headers={"If-Match": '"1", "2"'}).json["version"] == 3
    assert put_memory(alice, "k", 4, headers={"If-Match": "*"}).json["version"] == 4


@pytest.mark.parametrize(
    "headers",
    [
        {"If-Match": "4"},
        {"If-Match": '"1'},
        {"If-Match": '"1",'},
        {"If-None-Match": '"1"'},
        {"If-Match": '"1"', "If-None-Match": "*"},
    ],
)
def test_malformed_precondition_returns_422(alice: Caller, headers: dict[str, str]) -> None:
    response = put_memory(alice, "k", 1, headers=headers)
    assert response.status_code == 422
    assert response.json["errors"][0]["pointer"] in headers


def test_get_with_matching_etag_returns_304(alice: Caller) -> None:
    put_memory(alice, "k", 1)
    for known in ('"1"', 'W/"1"', '"0", "1"', "*"):
        response = alice.get("A/memory/main/k", headers={"If-None-Match": known})
        assert (response.status_code, response.data, response.headers["ETag"]) == (304, b"", '"1"')
    assert alice.get("A/memory/main/k", headers={"If-None-Match": '"11"'}).status_code == 200


KEYS = [
    "a/b",
    "a//b/",
    "a%2Fb",
    "a b",
    "a?b#c",
    "日本",
    "🗝",
    "k" * 200,
    "..a",
    "a/...",
    "a+b",
    "a;b",
    "/a",
]


@pytest.mark.slow
@pytest.mark.parametrize("key", KEYS)
def test_keys_with_special_characters_work_in_urls(alice: Caller, key: str) -> None:
    for written in (quote(key), quote(key, safe="")):
        response = alice.call("PUT", f"A/memory/main/{written}", json={"value": key})
        assert (response.status_code, response.json.get("key")) == (200, key), response.text
    assert alice.get(f"A/memory/main/{quote(key)}").json["value"] == key
    assert [e["key"] for e in alice.get("A/memory").json["entries"]] == [key]


@pytest.mark.parametrize(
    "written", ["k" * 201, "a%0Ab", "a%7F", "%00", "%FF", "a/./b", "../b", "a/..", "%2E%2E"]
)
def test_invalid_key_is_rejected(alice: Caller, written: str) -> None:
    response = alice.call("PUT", f"A/memory/main/{written}", json={"value": 1})
    assert (response.status_code, response.json["errors"][0]["pointer"]) == (422, "key")
    assert alice.get(f"A/memory/main/{written}").status_code == 404


def test_put_without_a_key_returns_404(alice: Caller) -> None:
    for path in ("A/memory/main", "A/memory/main/"):
        assert alice.call("PUT", path, json={"value": 1}).status_code == 404


def test_oversized_value_returns_413(alice: Caller) -> None:
    response = put_memory(alice, "k", "x" * (256 * 1024))
    assert (response.status_code, response.json["type"]) == (413, "/problems/payload-too-large")
    assert response.json["limit_bytes"] == 256 * 1024
    assert put_memory(alice, "k", "x" * (256 * 1024 - 2)).status_code == 200


def test_list_returns_changes_after_a_revision(world: World, alice: Caller) -> None:
    for key in ("a", "b", "c"):
        put_memory(alice, key, key)
    alice.call("DELETE", "A/memory/main/a")
    first = alice.get("A/memory?limit=2").json
    assert [e["key"] for e in first["entries"]] == ["b", "c"]
    assert (first["memory_revision"], first["has_more"]) == (3, True)
    rest = alice.get("A/memory?after_revision=3").json
    assert [(e["key"], e["value"], e["deleted"], e["version"]) for e in rest["entries"]] == [
        ("a", None, True, 4)
    ]
    assert (rest["memory_revision"], rest["has_more"]) == (4, False)
    gone = alice.get("A/memory?after_revision=5")
    assert (gone.status_code, gone.json["type"]) == (410, "/problems/cursor-gone")
    assert (gone.json["reason"], gone.json["memory_revision"]) == ("epoch", 4)
    assert alice.get(gone.json["state_url"]).status_code == 200
    for wrong in ("-1", "x", "1.5"):
        assert alice.get(f"A/memory?after_revision={wrong}").status_code == 422


def test_write_runs_the_expected_sql_statements(
    world: World, alice: Caller, record_statements: Any
) -> None:
    """A write by another agent also inserts an event into the owner's inbox."""
    put_memory(alice, "k", 1)
    bob = world.agent("acme", "bob", ["agent:main:peer_memory"])
    bob.call("PUT", f"agents/{alice.id}/memory/main/k", json={"value": 1})

    def tables(seen: list[str]) -> list[str]:
        return [f"{s.split()[0]} {t}" for s in seen for t in _first_table(s)]

    with record_statements() as own:
        put_memory(alice, "k", 2)
    assert tables(own) == [
        "SELECT restante_agent_memory",
        "SELECT restante_memory_entry",
        "UPDATE restante_memory_entry",
        "UPDATE restante_agent_memory",
    ]
    with record_statements() as reported:
        bob.call("PUT", f"agents/{alice.id}/memory/main/k", json={"value": 3})
    assert tables(reported) == [
        "SELECT restante_inbox",
        "SELECT restante_agent_memory",
        "SELECT restante_memory_entry",
        "UPDATE restante_memory_entry",
        "UPDATE restante_agent_memory",
        "SELECT restante_inbox",
        "INSERT restante_agent_inbox",
        "INSERT restante_event_content",
        "UPDATE restante_inbox",
    ]


def _first_table(statement: str) -> list[str]:
    words = statement.replace("(", " ").split()
    known = (
        "restante_agent_memory",
        "restante_memory_entry",
        "restante_agent_inbox",
        "restante_event_content",
        "restante_inbox",
    )
    return [word for word in words if word in known][:1]
