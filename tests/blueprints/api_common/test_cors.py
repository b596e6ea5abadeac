"""Test that CORS allows only the origins that the caller's tenant lists."""

from __future__ import annotations

import pytest
from werkzeug.test import TestResponse

from restante.accounts.origins import CACHE_SECONDS
from tests.support.databases.per_worker import TestDatabase
from tests.support.world import Caller, World, unknown_id, verbs

OURS, THEIRS, UNLISTED = (
    "https://app.example.com",
    "https://rival.example.org",
    "https://evil.example.test",
)
ALLOW = "Access-Control-Allow-Origin"
PREFLIGHT_HEADERS = {
    "Access-Control-Request-Method": "POST",
    "Access-Control-Request-Headers": "authorization,content-type",
}


@pytest.fixture(autouse=True)
def allowed_origins(world: World, database: TestDatabase) -> None:
    """Give each of two tenants its own list."""
    world.tenant("rival", "main")
    for tenant, origin in (("acme", OURS), ("rival", THEIRS)):
        admin = world.service(tenant, "admin", ["tenant:agents:write"])
        response = admin.call("PATCH", "admin/tenant", json={"allowed_origins": [origin]})
        assert response.status_code == 200, response.text
    expire_origin_cache(world)


@pytest.fixture
def rival(world: World) -> Caller:
    return world.agent("rival", "alice", verbs("main"))


def expire_origin_cache(world: World) -> None:
    """Expire the cache of allowed origins."""
    world.state.origins._loaded_at -= CACHE_SECONDS


def preflight(world: World, path: str, origin: str) -> TestResponse:
    return world.client.open(
        path, method="OPTIONS", headers={"Origin": origin, **PREFLIGHT_HEADERS}
    )


def cors_headers(response: TestResponse) -> dict[str, str]:
    """Return the CORS headers of a response."""
    return {
        k: v for k, v in response.headers.items() if k.startswith("Access-Control-") or k == "Vary"
    }


def test_response_allows_only_origins_of_the_callers_tenant(
    world: World, alice: Caller, rival: Caller
) -> None:
    for caller, origin in ((alice, OURS), (rival, THEIRS)):
        response = caller.get("A/inbox/stats", headers={"Origin": origin})
        assert response.status_code == 200
        assert response.headers[ALLOW] == origin
        assert response.headers["Vary"] == "Origin"
        shown = response.headers["Access-Control-Expose-Headers"].split(", ")
        assert {
            *("ETag", "X-Request-Id", "Retry-After", "WWW-Authenticate", "Accept-Signature"),
            *("Restante-Version", "Idempotency-Replayed"),
        } == set(shown)
        assert "Access-Control-Allow-Credentials" not in response.headers
    for caller, origin in ((alice, THEIRS), (rival, OURS), (alice, UNLISTED)):
        response = caller.get("A/inbox/stats", headers={"Origin": origin})
        assert response.status_code == 200
        assert cors_headers(response) == {"Vary": "Origin"}


@pytest.mark.slow
@pytest.mark.parametrize(
    "origin",
    [
        "null",
        "*",
        "",
        f"{OURS}/",
        f"{OURS}:443",
        OURS.upper(),
        OURS.replace("https", "http"),
        f"{OURS}.evil.example.test",
        f"https://evil.example.test, {OURS}",
        OURS.replace("app.", ""),
    ],
)
def test_origins_are_compared_exactly(world: World, alice: Caller, origin: str) -> None:
    response = alice.get("A/inbox/stats", headers={"Origin": origin})
    assert cors_headers(response) == {"Vary": "Origin"}
    assert ALLOW not in preflight(world, alice.address("A/inbox"), origin).headers


def test_error_responses_have_cors_headers(alice: Caller, rival: Caller) -> None:
    for path in (f"A/inbox/{unknown_id('evt')}", "A/inbox?limit=0", f"events/{unknown_id('evt')}"):
        ours, theirs = (alice.get(path, headers={"Origin": o}) for o in (OURS, THEIRS))
        assert ours.status_code == theirs.status_code
        assert ours.status_code >= 400
        assert (ours.headers.get(ALLOW), theirs.headers.get(ALLOW)) == (OURS, None)
        assert "WWW-Authenticate" in ours.headers["Access-Control-Expose-Headers"]


def test_401_is_readable_from_any_listed_origin(world: World, alice: Caller) -> None:
    """A page must be able to see that its token has expired."""
    for headers in ({}, {"Authorization": "Bearer over"}):
        for origin, allowed in ((OURS, True), (THEIRS, True), (UNLISTED, False)):
            response = world.client.get(
                alice.address("A/inbox"), headers={**headers, "Origin": origin}
            )
            assert response.status_code == 401
            assert (response.headers.get(ALLOW) == origin) is allowed


def test_preflight_is_identical_for_every_path(world: World, alice: Caller, rival: Caller) -> None:
    """A preflight must not reveal which tenant lists the origin or which agents exist."""
    paths = [
        alice.address("A/inbox/claim"),
        rival.address("A/inbox/claim"),
        alice.address("A/subscribe"),
        f"/api/v1/agents/{unknown_id('agt')}/inbox/claim",
        "/api/v1/events",
        "/api/v1/no/such/address",
    ]
    for origin, allowed in ((OURS, True), (THEIRS, True), (UNLISTED, False)):
        responses = [preflight(world, path, origin) for path in paths]
        assert all(response.status_code == 204 and response.data == b"" for response in responses)
        assert all(cors_headers(response) == cors_headers(responses[0]) for response in responses)
        assert (responses[0].headers.get(ALLOW) == origin) is allowed
    allowed_to = preflight(world, paths[0], OURS).headers
    sent = {name.lower() for name in allowed_to["Access-Control-Allow-Headers"].split(", ")}
    assert sent == {
        *("authorization", "content-type", "idempotency-key", "if-match", "if-none-match"),
        *("signature", "signature-input", "content-digest", "x-request-id", "traceparent"),
    }
    methods = set(allowed_to["Access-Control-Allow-Methods"].split(", "))
    assert methods == {"GET", "HEAD", "POST", "PUT", "PATCH", "DELETE"}
    assert allowed_to["Access-Control-Max-Age"] == "600"
    assert "Access-Control-Allow-Credentials" not in allowed_to
    assert cors_headers(preflight(world, paths[0], UNLISTED)) == {"Vary": "Origin"}


def test_options_without_preflight_headers_returns_405(world: World) -> None:
    for headers in ({}, {"Origin": OURS}, PREFLIGHT_HEADERS):
        response = world.client.open("/api/v1/events", method="OPTIONS", headers=headers)
        assert (response.status_code, response.json["type"]) == (
            405,
            "/problems/method-not-allowed",
        )


@pytest.mark.slow
def test_cors_applies_only_to_the_agent_api(world: World, alice: Caller) -> None:
    others = {
        rule.rule
        for rule in world.app.url_map.iter_rules()
        if not rule.rule.startswith("/api/v1/") or rule.rule.startswith("/api/v1/admin/")
    }
    assert {"/oauth/token", "/api/v1/admin/tenant", "/account", "/"} <= others
    admin = world.service("acme", "another", ["tenant:agents:write"])
    assert admin.get("admin/tenant", headers={"Origin": OURS}).status_code == 200
    for rule in others:
        for caller in (alice, admin):
            response = caller.get(rule, headers={"Origin": OURS})
            assert not cors_headers(response).keys() - {"Vary"}, rule
        assert ALLOW not in preflight(world, rule, OURS).headers


def test_origin_list_change_applies_after_the_cache_expires(world: World, alice: Caller) -> None:
    admin = world.service("acme", "another", ["tenant:agents:write"])
    known = alice.get("A/inbox/stats", headers={"Origin": OURS})
    assert known.headers[ALLOW] == OURS
    assert admin.call("PATCH", "admin/tenant", json={"allowed_origins": []}).status_code == 200
    world.state.origins._monotonic = lambda: 1e9  # much later than half a second
    assert ALLOW not in alice.get("A/inbox/stats", headers={"Origin": OURS}).headers
    assert ALLOW not in preflight(world, alice.address("A/inbox"), OURS).headers


def test_failed_origin_lookup_omits_cors_headers(
    world: World, alice: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    def broken(origin: str) -> frozenset[bytes]:
        raise RuntimeError

    monkeypatch.setattr(world.state.origins, "tenants", broken)
    response = alice.get("A/inbox/stats", headers={"Origin": OURS})
    assert response.status_code == 200
    assert cors_headers(response) == {"Vary": "Origin"}
    assert preflight(world, alice.address("A/inbox"), OURS).status_code == 500


def test_streams_apply_cors_with_token_or_ticket(world: World, alice: Caller) -> None:
    for origin, allowed in ((OURS, OURS), (THEIRS, None), (UNLISTED, None)):
        ticket = alice.post("A/subscribe-tickets").json["ticket"]
        path = alice.address(f"A/subscribe?ticket={ticket}")
        for stream in (
            alice.get("A/subscribe", headers={"Origin": origin}),
            world.client.get(path, headers={"Origin": origin}),
        ):
            assert stream.status_code == 200
            assert stream.headers.get(ALLOW) == allowed
            stream.close()


def test_request_without_origin_skips_the_lookup(
    world: World, alice: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(world.state.origins, "tenants", None)
    response = alice.get("A/inbox/stats")
    assert cors_headers(response) == {"Vary": "Origin"}
