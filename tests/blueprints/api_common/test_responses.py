"""Test the headers, error format and routing common to all responses."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any

import pytest
from sqlalchemy.orm import Session

from blueprints.agents.blueprint import EventConverter
from restante import __version__
from restante.errors import Overloaded, RestanteError
from tests.support.world import Caller, World


def test_every_response_has_request_id_and_version_headers(world: World, alice: Caller) -> None:
    for path in (
        "/health/live",
        "/nowhere",
        "/problems",
        "/oauth/jwks.json",
        alice.address("A/inbox"),
    ):
        response = world.client.get(path)
        assert re.fullmatch(r"[0-9a-f]{32}", response.headers["X-Request-Id"]), path
        assert response.headers["Restante-Version"] == __version__
        assert response.headers["X-Content-Type-Options"] == "nosniff"
        assert "Set-Cookie" not in response.headers


@pytest.mark.parametrize("sent", ["req-1", "a" * 128, "01HZX/abc:1+2=@_.x"])
def test_a_sane_request_id_is_echoed(world: World, sent: str) -> None:
    response = world.client.get("/nowhere", headers={"X-Request-Id": sent})
    assert response.headers["X-Request-Id"] == response.json["request_id"] == sent


@pytest.mark.parametrize("sent", ["", "a" * 129, "a b", "<script>", "ä", "a,b"])
def test_invalid_request_id_is_replaced(world: World, sent: str) -> None:
    response = world.client.get(
        "/nowhere", headers={"X-Request-Id": sent.encode().decode("latin-1")}
    )
    assert re.fullmatch(r"[0-9a-f]{32}", response.headers["X-Request-Id"])


def test_error_uses_the_problem_json_format(world: World, alice: Caller) -> None:
    response = alice.get("A/inbox/evt_nonsense", headers={"X-Request-Id": "r1"})
    assert response.content_type == "application/problem+json"
    assert response.headers["Cache-Control"] == "no-store"
    assert response.json == {
        "type": "/problems/not-found",
        "title": "Not found",
        "status": 404,
        "detail": "The resource was not found. Check the ID and that you have access to the resource.",
        "instance": f"/api/v1/agents/{alice.id}/inbox/evt_nonsense",
        "request_id": "r1",
    }


@pytest.mark.parametrize(
    "path",
    [
        "/health/live/",
        "/health//live",
        "/api//v1/events",
        "/api/v1/events/",
        "/API/v1/events",
        "/api/v1/agents/x/inbox/",
        "/api/v1/agents//inbox",
        "/static/../app.py",
        "/static/nothing.css",
        "/api/v2/events",
        "/%00",
    ],
)
def test_non_canonical_path_returns_404(world: World, path: str) -> None:
    response = world.client.get(path)
    assert (response.status_code, response.mimetype) == (404, "application/problem+json"), path
    assert "Location" not in response.headers


@pytest.mark.parametrize(
    ("method", "path", "allowed"),
    [
        ("GET", "A/inbox/claim", "POST"),
        ("DELETE", "A/inbox/claim", "POST"),
        ("POST", "A/inbox/stats", "GET, HEAD"),
        ("POST", "A/inbox", "GET, HEAD"),
        ("PUT", "events", "GET, HEAD, POST"),
        ("GET", "A/events", "POST"),
        ("GET", "A/inbox/evt_x/ack", "POST"),
        ("OPTIONS", "events", "GET, HEAD, POST"),
        ("TRACE", "/health/live", "GET, HEAD"),
        ("POST", "/problems", "GET, HEAD"),
        ("PUT", "/static/css/manual.css", "GET, HEAD"),
    ],
)
def test_other_methods_are_405_and_name_those_allowed(
    alice: Caller, method: str, path: str, allowed: str
) -> None:
    response = alice.call(method, path)
    assert (response.status_code, response.json["type"]) == (405, "/problems/method-not-allowed")
    assert response.headers["Allow"] == allowed


def test_inbox_action_names_do_not_match_as_event_ids(world: World) -> None:
    """A wrong method on an action must return 405, not 404 for an unknown event."""
    below = {
        rule.rule.rpartition("/")[2]
        for rule in world.app.url_map.iter_rules()
        if rule.rule.startswith("/api/v1/agents/<agent_id>/inbox/") and rule.rule.count("/") == 6
    }
    words = {word for word in below if not word.startswith("<")}
    assert words == {word for word in words if not re.fullmatch(EventConverter.regex, word)}


@pytest.mark.parametrize(
    "path", ["A/inbox", "A/inbox/stats", "A/inbox/claims", "/health/live", "/metrics"]
)
def test_head_is_get_without_a_body(alice: Caller, path: str) -> None:
    alice.publish(alice)
    got, requested = alice.get(path), alice.call("HEAD", path)
    assert requested.status_code == got.status_code == 200
    assert requested.data == b""
    assert requested.content_type == got.content_type


def test_head_never_waits(world: World, alice: Caller, monkeypatch: pytest.MonkeyPatch) -> None:
    def listen(*_: object) -> None:
        raise AssertionError("it listened")

    monkeypatch.setattr(world.state.hub, "subscribe", listen)
    assert alice.call("HEAD", "A/inbox?wait_seconds=30").status_code == 200


def test_cache_control_of_claims_and_reads(alice: Caller) -> None:
    assert alice.post("A/inbox/claim", {}).headers["Cache-Control"] == "no-store"
    assert alice.get("A/inbox").headers["Cache-Control"] == "private, no-cache"


def test_matching_etag_returns_304(alice: Caller, bob: Caller) -> None:
    bob.publish(alice)
    first = alice.get("A/inbox")
    tag = first.headers["ETag"]
    assert tag.startswith('W/"')
    for known in (tag, tag.removeprefix("W/"), f'"other", {tag}', "*"):
        again = alice.get("A/inbox", headers={"If-None-Match": known})
        assert (again.status_code, again.data) == (304, b"")
        assert again.headers["ETag"] == tag
        assert again.headers["Cache-Control"] == "private, no-cache"
    alice.claim()
    changed = alice.get("A/inbox", headers={"If-None-Match": tag})
    assert (changed.status_code, changed.json["claimable"]) == (200, 0)


def test_empty_page_etag_changes_with_the_claimable_count(alice: Caller, bob: Caller) -> None:
    bob.publish(alice)
    tag = alice.get("A/inbox?after_cursor=1").headers["ETag"]
    alice.claim()
    assert alice.get("A/inbox?after_cursor=1", headers={"If-None-Match": tag}).status_code == 200


def test_matching_etag_does_not_hide_410(alice: Caller) -> None:
    tag = alice.get("A/inbox").headers["ETag"]
    gone = alice.get("A/inbox?after_cursor=9", headers={"If-None-Match": tag})
    assert (gone.status_code, gone.json["reason"]) == (410, "epoch")


def test_valid_traceparent_is_stored_with_the_event(alice: Caller, bob: Caller) -> None:
    trace = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"
    body = {"recipients": [alice.id], "project": "main", "payload": {"type": "t"}}
    for sent in (trace, "00-" + "0" * 32 + "-00f067aa0ba902b7-01", "garbage", trace.upper()):
        assert bob.post("events", body, headers={"traceparent": sent}).status_code == 201
    assert [e["traceparent"] for e in alice.get("A/inbox").json["events"]] == [
        trace,
        None,
        None,
        None,
    ]


def test_internal_error_exposes_only_the_request_id(
    world: World, alice: Caller, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def fail(session: Session, *_: object) -> None:
        raise RuntimeError("the secret is swordfish")

    monkeypatch.setattr("restante.inbox.leasing.exchange.serve_claims", fail)
    response = alice.post("A/inbox/claim", {}, headers={"X-Request-Id": "r500"})
    assert (response.status_code, response.json["type"]) == (500, "/problems/internal-error")
    assert "swordfish" not in response.text
    assert response.json["request_id"] == "r500"
    assert "request_id=r500" in caplog.text
    assert "swordfish" in caplog.text


def test_unmapped_error_returns_500(
    world: World, alice: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Unforeseen(RestanteError):
        """Nobody has thought of this."""

    def fail(*_: object) -> None:
        raise Unforeseen

    monkeypatch.setattr("restante.inbox.leasing.exchange.serve_claims", fail)
    response = alice.post("A/inbox/claim", {})
    assert (response.status_code, response.json["type"]) == (500, "/problems/internal-error")
    assert "thought" not in response.text


def test_overload_returns_503_with_retry_after(
    world: World, alice: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object) -> None:
        raise Overloaded

    monkeypatch.setattr("restante.inbox.leasing.exchange.serve_claims", fail)
    response = alice.post("A/inbox/claim", {})
    assert (response.status_code, response.json["type"]) == (503, "/problems/overloaded")
    assert 1 <= int(response.headers["Retry-After"]) <= 4


class TestRates:
    @pytest.fixture
    def settings(self) -> dict[str, object]:
        return {"rate_limit_per_second": 0.001}

    def test_past_the_limit_calls_are_429(self, alice: Caller, bob: Caller) -> None:
        assert alice.get("A/inbox").status_code == 200
        refused = alice.get("A/inbox")
        assert (refused.status_code, refused.json["type"]) == (429, "/problems/rate-limited")
        assert 1 <= int(refused.headers["Retry-After"]) <= 1_002
        assert bob.get("A/inbox").status_code == 200


class TestFullInbox:
    @pytest.fixture
    def settings(self) -> dict[str, object]:
        return {"max_pending": 2}

    def test_beyond_max_pending_nothing_is_written(self, alice: Caller, bob: Caller) -> None:
        bob.publish(alice)
        bob.publish(alice)
        body = {"recipients": [bob.id, alice.id], "project": "main", "payload": {"type": "t"}}
        full = bob.post("events", body)
        assert (full.status_code, full.json["type"]) == (429, "/problems/inbox-full")
        assert full.json["recipients"] == [alice.id]
        assert "Retry-After" in full.headers
        assert bob.get("A/inbox/stats").json["head"] == 0


def test_requests_are_counted_by_route(world: World, alice: Caller) -> None:
    alice.post("A/inbox/claim", {})
    text = world.client.get("/metrics").text
    route = "/api/v1/agents/<agent_id>/inbox/claim"
    assert f'http_request_seconds_count{{method="POST",route="{route}",status="200"}}' in text


@pytest.mark.parametrize(
    "header", [("X-Forwarded-For", "192.0.2.7"), ("Forwarded", "for=192.0.2.7")]
)
def test_metrics_are_hidden_from_a_proxys_clients(world: World, header: tuple[str, str]) -> None:
    assert world.client.get("/metrics", headers=[header]).status_code == 404


def test_metrics_scrape_runs_no_queries(
    world: World, alice: Caller, record_statements: Callable[[], Any]
) -> None:
    alice.publish(alice)
    with record_statements() as statements:
        assert world.client.get("/metrics").status_code == 200
    assert statements == []


def test_readiness_ends_when_draining_begins(world: World) -> None:
    assert world.client.get("/health/ready").status_code == 200
    world.state.hub.drain()
    response = world.client.get("/health/ready")
    assert (response.status_code, response.json) == (503, {"status": "draining"})
    assert world.client.get("/health/live").json == {"status": "live"}
