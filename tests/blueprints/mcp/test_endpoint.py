"""The JSON-RPC and HTTP layers of `POST /mcp`."""

from __future__ import annotations

import base64
import json
import logging
from typing import Any

import pytest
from mcp_types.methods import validate_server_result
from sqlalchemy.exc import OperationalError
from werkzeug.test import TestResponse

from blueprints.mcp import tools
from restante.errors import Overloaded
from tests.blueprints.support.mcp import CURRENT, VERSIONS, build_request, send
from tests.blueprints.support.problems import problem
from tests.blueprints.support.side_effects import ChangeWatcher
from tests.blueprints.support.signed_requests import AUTHORITY, create_signer, signed
from tests.support.world import Caller, World

OLDER = VERSIONS[1:]
PING = {"jsonrpc": "2.0", "id": 1, "method": "ping"}
VERSION_KEY = "io.modelcontextprotocol/protocolVersion"
CAPABILITIES_KEY = "io.modelcontextprotocol/clientCapabilities"


@pytest.fixture
def settings() -> dict[str, object]:
    return {"public_url": f"https://{AUTHORITY}", "log_requests": "on"}


@pytest.fixture
def calls(monkeypatch: pytest.MonkeyPatch) -> list[tuple[str, dict[str, Any]]]:
    """Replace the tools, and return the list of the calls that reach them."""
    seen: list[tuple[str, dict[str, Any]]] = []

    def call_tool(_req: object, name: str, arguments: dict[str, Any], *_: object) -> dict[str, Any]:
        seen.append((name, arguments))
        return {"content": [], "_meta": {"restante/leases": {}}}

    monkeypatch.setattr(tools, "call_tool", call_tool)
    return seen


def outcome(response: TestResponse) -> tuple[int, int | None]:
    """Return the HTTP status and the JSON-RPC error code."""
    assert (response.mimetype, response.json["jsonrpc"]) == ("application/json", "2.0")
    return response.status_code, response.json.get("error", {}).get("code")


def initialize(caller: Caller, version: object, **headers: str) -> TestResponse:
    client = {"name": "test", "version": "1"}
    params = {"protocolVersion": version, "capabilities": {}, "clientInfo": client}
    return caller.post("/mcp", {**PING, "method": "initialize", "params": params}, headers=headers)


@pytest.mark.parametrize("version", VERSIONS)
@pytest.mark.usefixtures("calls")
def test_results_match_the_schema_of_the_revision(alice: Caller, version: str) -> None:
    first = "server/discover" if version == CURRENT else "ping"
    for method, params in ((first, {}), ("tools/list", {}), ("tools/call", {"name": "any"})):
        response = send(alice, method, params, version=version)
        assert outcome(response) == (200, None)
        result = response.json["result"]
        validate_server_result(method, version, result)
        assert result.get("resultType") == ("complete" if version == CURRENT else None)
        assert "Mcp-Session-Id" not in response.headers
        assert response.headers["Cache-Control"] == "no-store"
    assert "restante/leases" in result["_meta"]


def test_discovery_lists_the_revisions(alice: Caller) -> None:
    result = send(alice, "server/discover").json["result"]
    assert result["supportedVersions"] == list(VERSIONS)
    assert (result["instructions"], result["cacheScope"]) == (tools.INSTRUCTIONS, "private")


def test_initialize_agrees_on_a_supported_revision(alice: Caller) -> None:
    for requested in (*VERSIONS, "2024-11-05", "2099-01-01"):
        result = initialize(alice, requested).json["result"]
        agreed = requested if requested in OLDER else "2025-11-25"
        assert result["protocolVersion"] == agreed
        validate_server_result("initialize", agreed, result)
    proposal = initialize(alice, "2024-11-05", **{"MCP-Protocol-Version": "2024-11-05"})
    assert outcome(proposal) == (200, None)
    for invalid in (None, 7, ["2025-06-18"], {}):
        assert outcome(initialize(alice, invalid)) == (200, -32602)


def test_unsupported_revision_is_answered_with_the_supported_ones(alice: Caller) -> None:
    older = alice.post("/mcp", PING, headers={"MCP-Protocol-Version": "1999-01-01"})
    for response in (older, send(alice, "tools/list", version="1999-01-01")):
        assert (outcome(response), response.json["id"]) == ((400, -32022), 1)
        data = response.json["error"]["data"]
        assert data == {"supported": list(VERSIONS), "requested": "1999-01-01"}


def test_each_revision_has_only_its_own_methods(alice: Caller) -> None:
    for method in ("initialize", "ping", "subscriptions/listen", "nothing", "\N{DEGREE SIGN}"):
        assert outcome(send(alice, method)) == (404, -32601)
    for version in OLDER:
        assert outcome(send(alice, "nothing", version=version)) == (200, -32601)


def test_response_repeats_the_id(alice: Caller) -> None:
    for message_id in (0, -1, 2**63 - 1, "", "7", "é"):
        response = alice.post("/mcp", {**PING, "id": message_id})
        assert response.json == {"jsonrpc": "2.0", "id": message_id, "result": {}}


@pytest.mark.parametrize("version", VERSIONS)
def test_notification_gets_202_and_runs_nothing(
    alice: Caller, calls: list[object], version: str
) -> None:
    for method in ("notifications/initialized", "notifications/cancelled", "tools/call", "other"):
        body, headers = build_request(method, {"name": "claim"}, version)
        del body["id"]
        response = alice.post("/mcp", body, headers=headers)
        assert (response.status_code, response.data) == (202, b"")
    assert calls == []


def test_other_http_methods_get_405(world: World, alice: Caller) -> None:
    for method in ("GET", "DELETE", "PUT", "OPTIONS"):
        for response in (alice.call(method, "/mcp"), world.client.open("/mcp", method=method)):
            assert (response.status_code, response.headers["Allow"]) == (405, "POST")


CALL = b'"method": "tools/call", "params": {"name": "claim"}'
INVALID_BODIES = {
    b"": -32700,
    b"{": -32700,
    b"\xff": -32700,
    b'{"jsonrpc": "2.0", "id": "\\ud800", %b}' % CALL: -32700,
    b'{"jsonrpc": "2.0", "id": NaN, %b}' % CALL: -32700,
    b'{"jsonrpc": "2.0", "id": 1, %b} {}' % CALL: -32700,
    b"[" * 100_000: -32700,
    b"null": -32600,
    b'"tools/call"': -32600,
    b"{}": -32600,
    b"[]": -32600,
    **{
        b'[{"jsonrpc": "2.0", "id": 1, %b}, %b]' % (CALL, rest): -32600
        for rest in (b"7", b"{}", b'{"jsonrpc": "2.0", "id": 2, "method": "initialize"}')
    },
    json.dumps([PING] * 21).encode(): -32600,
    b'{"id": 1, %b}' % CALL: -32600,
    b'{"jsonrpc": "1.0", "id": 1, %b}' % CALL: -32600,
    b'{"jsonrpc": 2.0, "id": 1, %b}' % CALL: -32600,
    **{
        b'{"jsonrpc": "2.0", "id": %b, %b}' % (value, CALL): -32600
        for value in (b"null", b"true", b"1.5", b"[]", b"{}", b"1" * 30)
    },
    b'{"jsonrpc": "2.0", "id": 1, "method": "ping", %b}' % CALL: -32600,
    b'{"jsonrpc": "2.0", "id": 1}': -32600,
    b'{"jsonrpc": "2.0", "id": 1, "result": {}}': -32600,
    b'{"jsonrpc": "2.0", "id": 1, "method": ["tools/call"]}': -32600,
    b'{"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": ["claim"]}': -32600,
    b'{"jsonrpc": "2.0", "id": 1, %b, "a": [%b0]}' % (CALL, b"0," * 60_000): -32600,
}


@pytest.mark.parametrize("version", VERSIONS)
def test_invalid_message_gets_its_error_and_changes_nothing(
    world: World, alice: Caller, calls: list[object], version: str
) -> None:
    headers = build_request("tools/call", {"name": "claim"}, version)[1]
    with ChangeWatcher(world).nothing_changes(version):
        for body, code in INVALID_BODIES.items():
            response = alice.post(
                "/mcp", data=body, content_type="application/json", headers=headers
            )
            assert outcome(response) == (400, code), body[:100]
            assert response.json["id"] in (None, 1)
    assert calls == []


@pytest.mark.parametrize("version", VERSIONS)
def test_invalid_parameters_are_named(alice: Caller, calls: list[object], version: str) -> None:
    for method, params, field in (
        ("tools/call", {}, "name"),
        ("tools/call", {"name": 7}, "name"),
        ("tools/call", {"name": "claim", "arguments": [1]}, "arguments"),
        ("tools/call", {"name": "claim", "_meta": {"progressToken": []}}, "progressToken"),
        ("tools/list", {"cursor": "next"}, "cursor"),
    ):
        response = send(alice, method, params, version=version)
        assert outcome(response) == (400 if version == CURRENT else 200, -32602)
        assert field in response.json["error"]["message"]
    assert calls == []


def test_current_revision_requires_meta(alice: Caller) -> None:
    body, headers = build_request("tools/list")
    for meta in (
        *(None, 7, {}, {VERSION_KEY: CURRENT}, {CAPABILITIES_KEY: {}}),
        {VERSION_KEY: 7, CAPABILITIES_KEY: {}},
        {VERSION_KEY: CURRENT, CAPABILITIES_KEY: []},
    ):
        response = alice.post("/mcp", {**body, "params": {"_meta": meta}}, headers=headers)
        assert outcome(response) == (400, -32602), meta
    assert outcome(alice.post("/mcp", {**PING, "method": "server/discover"})) == (400, -32602)


def encoded(value: bytes) -> str:
    return f"=?base64?{base64.b64encode(value).decode()}?="


def test_headers_must_equal_the_body(alice: Caller, calls: list[object]) -> None:
    body, headers = build_request("tools/call", {"name": "claim"})
    for name, value in headers.items():
        others = [item for item in headers.items() if item[0] != name]
        wrong = (OLDER[0], f"{value}x", f"{value},{value}", encoded(b"\xff"), "=?base64?é?=")
        for sent in (others, *([*others, (name, text)] for text in wrong)):
            assert outcome(alice.post("/mcp", body, headers=dict(sent))) == (400, -32020), sent
    assert calls == []
    response = alice.post("/mcp", body, headers={**headers, "Mcp-Name": encoded(b"claim")})
    assert outcome(response) == (200, None)


def test_older_revision_cannot_hide_behind_other_routing_headers(
    alice: Caller, calls: list[object]
) -> None:
    body, headers = build_request("tools/call", {"name": "claim"}, OLDER[0])
    for header in ({"Mcp-Method": "tools/list"}, {"Mcp-Name": "wait"}):
        assert outcome(alice.post("/mcp", body, headers=headers | header)) == (400, -32020)
    assert calls == []


def test_foreign_origin_gets_403_with_or_without_a_token(world: World, alice: Caller) -> None:
    for host, origin in (
        (AUTHORITY, "https://evil.example"),
        (AUTHORITY, "null"),
        (AUTHORITY, ""),
        (AUTHORITY, f"http://{AUTHORITY}"),
        (AUTHORITY, f"https://{AUTHORITY}.evil.example"),
        ("evil.example:8000", "http://evil.example:8000"),  # DNS rebinding
        ("localhost.evil.example", "http://localhost.evil.example"),
        ("localhost:8000", "http://localhost:3000"),
        ("[", "http://["),
    ):
        headers = {"Host": host, "Origin": origin}
        assert outcome(alice.post("/mcp", PING, headers=headers)) == (403, -32600), origin
        assert world.client.post("/mcp", json=PING, headers=headers).status_code == 403
    for host, origin in ((AUTHORITY, f"https://{AUTHORITY}"), ("[::1]:80", "http://[::1]:80")):
        response = alice.post("/mcp", PING, headers={"Host": host, "Origin": origin})
        assert outcome(response) == (200, None), origin


@pytest.mark.parametrize(
    "settings", [{"mcp_allowed_origins": "https://a.example, https://claude.ai"}]
)
def test_listed_origin_can_log_in_and_call(world: World, alice: Caller) -> None:
    shared = ("/mcp", "/oauth/register", "/oauth/token", "/.well-known/oauth-authorization-server")
    for origin, status in (("https://claude.ai", 200), ("https://claude.ai.evil.example", 403)):
        assert initialize(alice, OLDER[0], Origin=origin).status_code == status
        headers = {"Origin": origin, "Access-Control-Request-Method": "POST"}
        for path in (*shared, "/oauth/authorize", "/api/v1/events", f"/a2a/{alice.id}"):
            expected = origin if status == 200 and path in shared else None
            preflight = world.client.options(path, headers=headers)
            response = world.client.post(path, headers=headers)
            assert preflight.access_control_allow_origin == expected
            assert response.access_control_allow_origin == expected
            if expected:
                assert "mcp-protocol-version" in preflight.access_control_allow_headers
                assert "www-authenticate" in response.access_control_expose_headers
                assert "origin" in response.vary
                assert not response.access_control_allow_credentials


def test_pasted_url_may_end_with_a_slash(world: World, alice: Caller) -> None:
    assert outcome(alice.post("/mcp/", PING)) == (200, None)
    for suffix in ("", "/mcp", "/mcp/"):
        metadata = world.client.get(f"/.well-known/oauth-protected-resource{suffix}").json
        assert metadata["resource"] == f"https://{AUTHORITY}/mcp"


def test_only_the_oldest_revision_has_batches(alice: Caller) -> None:
    notification = {"jsonrpc": "2.0", "method": "notifications/initialized"}
    call = {**PING, "id": "}{", "method": "tools/call", "params": {"name": "agents"}}
    batch = [call, notification, {**PING, "method": "unknown"}, {**call, "id": 3}]
    first, unknown, last = alice.post("/mcp", batch).json
    assert (first["id"], unknown["error"]["code"], last["id"]) == ("}{", -32601, 3)
    assert first["result"]["isError"] is last["result"]["isError"] is False
    assert alice.post("/mcp", [notification]).status_code == 202
    for version in VERSIONS[:-1]:
        response = alice.post("/mcp", batch, headers={"MCP-Protocol-Version": version})
        assert outcome(response) == (400, -32600)


@pytest.mark.parametrize("settings", [{"rate_limit_per_second": 0.001}])
def test_each_request_of_a_batch_counts_against_the_rate_limit(alice: Caller) -> None:
    first, second = alice.post("/mcp", [PING, {**PING, "id": 2}]).json
    assert (first["result"], second["error"]["code"]) == ({}, -32000)


def test_body_must_be_json(alice: Caller) -> None:
    response = alice.post("/mcp", data=json.dumps(PING), content_type="text/plain")
    assert problem(response) == (415, "unsupported-media-type")


def test_api_token_must_be_signed_if_the_tenant_requires_it(world: World, alice: Caller) -> None:
    signer, body = create_signer(alice), json.dumps(PING).encode()
    admin = world.service("acme", "admin", ["tenant:agents:write"])
    assert admin.call("PATCH", "admin/tenant", json={"require_signatures": True}).status_code == 200
    assert problem(alice.post("/mcp", PING)) == (401, "signature-missing")
    assert outcome(signed(alice, signer, "POST", "/mcp?consumer=a", body)) == (200, None)
    forged = signed(
        alice, signer, "POST", "/mcp?consumer=a", body, sent={"path": "/mcp?consumer=b"}
    )
    assert problem(forged) == (401, "signature-invalid")


@pytest.mark.parametrize("settings", [{"rate_limit_per_second": 0.001}])
def test_rate_limit_is_shared_with_the_api(alice: Caller, bob: Caller) -> None:
    assert alice.get("A/inbox/stats").status_code == 200
    response = alice.post("/mcp", PING)
    assert problem(response) == (429, "rate-limited")
    assert response.headers["Retry-After"]
    assert bob.post("/mcp", PING).status_code == 200


@pytest.mark.parametrize(
    "error", [Overloaded(), OperationalError("", (), OSError(), connection_invalidated=True)]
)
def test_database_outage_gets_503(
    world: World, alice: Caller, monkeypatch: pytest.MonkeyPatch, error: Exception
) -> None:
    def fail(*_: object, **__: object) -> None:
        raise error

    assert alice.post("/mcp", PING).status_code == 200
    monkeypatch.setattr(type(world.state.database), "run", fail)
    response = send(alice, "tools/call", {"name": "claim"})
    assert problem(response) == (503, "overloaded")
    assert response.headers["Retry-After"]


@pytest.mark.usefixtures("calls")
def test_request_is_logged_and_measured_without_its_content(
    world: World, alice: Caller, caplog: pytest.LogCaptureFixture
) -> None:
    with caplog.at_level(logging.INFO, "restante.requests"):
        send(alice, "tools/call", {"name": "publish", "arguments": {"payload": "SECRET"}})
    (record,) = (vars(one) for one in caplog.records if vars(one).get("route") == "/mcp")
    assert (record["status"], record["agent"]) == (200, alice.id)
    assert "SECRET" not in str(record)
    assert 'route="/mcp"' in world.client.get("/metrics").text
