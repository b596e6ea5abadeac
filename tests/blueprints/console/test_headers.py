"""Test the console's security headers and host checks."""

from __future__ import annotations

import re
from collections.abc import Iterator

import pytest
from werkzeug.test import TestResponse

from restante.models.members import Role
from tests.blueprints.console.support.browser import Browser, audit_entries, make_member, signed_in
from tests.blueprints.console.support.html import parse
from tests.blueprints.console.support.html_checks import parse_csp
from tests.blueprints.console.support.logins import device
from tests.support.world import World, verbs

HTML = {"Accept": "text/html"}
DEVICE_PAGES = ("/device", "review", "choice", "decided", "unknown code")
"""The samples that have the console's full layout, with its scripts."""


def sample_responses(world: World) -> Iterator[tuple[str, TestResponse]]:
    """Yield a name and response for each standalone page, error page and redirect."""
    browser = signed_in(world, role=Role.TENANT_ADMIN)
    dock = world.agent("acme", "dock", verbs("main")).id
    for path in ("/account", "/device", "/signed-out", "/sign-in", "/sign-in/again"):
        yield path, browser.get(path)
    yield "gone", browser.get("/sign-in/rstl_none")
    for client, name in ((dock, "review"), ("restante-agent", "choice")):
        waiting = device(world, client)
        browser.get("/device")
        yield name, browser.send("/device", user_code=waiting.user_code)
    yield "decided", browser.send("/device/refuse")
    browser.get("/device")
    yield "unknown code", browser.send("/device", user_code="BCDFG")
    yield "no token", browser.post("/device/approve")
    yield "method", browser.ask("PUT", "/device", headers=HTML)
    yield "nowhere", browser.get("/nowhere", headers=HTML)
    yield "too large", browser.post("/device", {"user_code": "x" * 20_000})
    yield "redirect", Browser(world).get("/device")
    yield "other name", browser.get("/device", base_url="http://evil.example")
    yield "htmx", Browser(world).get("/device", headers={"HX-Request": "true"})


PUBLIC = ("/", "/api/docs", "/problems", "/problems/not-found", "/static/css/base.css")


def test_csp_allows_only_same_origin_resources(world: World) -> None:
    seen = dict(sample_responses(world))
    seen |= {path: world.client.get(path) for path in PUBLIC}
    del seen["/api/docs"]  # tests/blueprints/public/test_reference.py checks its exact policy.
    for name, response in seen.items():
        rules = parse_csp(response)
        assert rules["default-src"] == "'none'", name
        assert rules["base-uri"] == "'none'", name
        assert rules["form-action"] in ("'self'", "'none'"), name
        assert rules["frame-ancestors"] == "'none'", name
        assert rules.get("style-src", "'self'") == "'self'", name
        assert rules.get("script-src", "'self'") == "'self'", name
        assert "unsafe" not in response.headers["Content-Security-Policy"], name


def test_pages_use_nothing_that_the_csp_forbids(world: World) -> None:
    """No inline style, handler or script, and nothing that is loaded from elsewhere."""
    for name, response in sample_responses(world):
        if response.status_code == 303 or not response.data or response.mimetype != "text/html":
            continue
        page = parse(response.text)
        has_sidebar = name in DEVICE_PAGES
        has_scripts = has_sidebar or name == "/account"  # It shows local times.
        assert (len(page.all("script")) > 1) == has_scripts, name
        for script in page.all("script"):
            assert (script.raw, script.attributes["src"][:8]) == ("", "/static/"), name
        assert not page.all("style"), name
        for element in page:
            for attribute, value in element.attributes.items():
                assert attribute != "style", (name, element)
                is_active = attribute.startswith(("on", "hx-", "data-hx"))
                assert not is_active, (name, element)
                if attribute in ("href", "src", "action", "formaction"):
                    assert re.match(r"/(?!/)|#|http://127\.0\.0\.1:8000$", value), (name, value)
        sheets = [link.attributes["href"] for link in page.all("link", rel="stylesheet")]
        assert (sheets[0], sheets[-1]) == ("/static/css/base.css", "/static/css/standalone.css"), (
            name
        )
        assert has_sidebar or len(sheets) == 2, name
        assert [html.attributes["lang"] for html in page.all("html")] == ["en"]
        assert len(page.all("h1")) == 1, name
        named = {label.attributes.get("for") for label in page.all("label")}
        for box in page.all("input", type="text"):
            assert box.attributes["id"] in named, name


def test_csp_has_no_nonce(world: World) -> None:
    """Inline code is never allowed, so no nonce is needed."""
    for name, response in sample_responses(world):
        assert "nonce" not in response.headers["Content-Security-Policy"], name


def test_pages_cannot_be_framed(world: World) -> None:
    seen = {**dict(sample_responses(world)), **{path: world.client.get(path) for path in PUBLIC}}
    for name, response in seen.items():
        assert response.headers.getlist("X-Frame-Options") == ["DENY"], name
        assert parse_csp(response)["frame-ancestors"] == "'none'", name


def test_standard_security_headers_are_set(world: World) -> None:
    seen = {**dict(sample_responses(world)), **{path: world.client.get(path) for path in PUBLIC}}
    for name, response in seen.items():
        assert response.headers.getlist("X-Content-Type-Options") == ["nosniff"], name
        assert response.headers.getlist("Referrer-Policy") == ["same-origin"], name
        assert response.headers.getlist("Cross-Origin-Opener-Policy") == ["same-origin"], name
        assert "Server" not in response.headers, name
        assert "Strict-Transport-Security" not in response.headers, "on loopback without TLS"


class TestOnHttps:
    """Tests with an HTTPS public URL, as in production."""

    @pytest.fixture
    def settings(self) -> dict[str, object]:
        return {"public_url": "https://inbox.example.com"}

    def test_hsts_is_sent_on_https(self, world: World) -> None:
        browser = signed_in(world, role=Role.TENANT_ADMIN)
        for path in ("/account", "/device", "/nowhere", *PUBLIC):
            answer = browser.get(path, headers=HTML)
            assert answer.headers["Strict-Transport-Security"].startswith("max-age=31536000"), path

    def test_wrong_host_returns_421_with_the_public_url(self, world: World) -> None:
        browser = signed_in(world, role=Role.TENANT_ADMIN)
        for host in ("evil.example", "inbox.example.com.evil.example", "inbox.example.com:444"):
            for path in ("/device", "/sign-in", "/sign-in?next=/device", "/account"):
                answer = browser.get(path, base_url=f"https://{host}")
                assert answer.status_code == 421, (host, path)
                assert "evil.example" not in answer.text
                assert "Location" not in answer.headers
                assert "https://inbox.example.com" in answer.text
        assert browser.get("/device", base_url="https://INBOX.example.com:443").status_code == 200


def test_pages_send_no_cors_headers(world: World) -> None:
    browser = signed_in(world, role=Role.TENANT_ADMIN)
    for origin in ("https://evil.example", "null"):
        for path in ("/account", "/device", "/sign-in", "/static/css/base.css"):
            requested = {"Origin": origin, "Access-Control-Request-Method": "POST"}
            for response in (
                browser.get(path, headers={"Origin": origin}),
                browser.ask("OPTIONS", path, headers=requested),
            ):
                assert not [h for h, _ in response.headers if h.startswith("Access-Control")], path
        response = browser.get("/api/v1/events", headers={"Origin": origin})
        assert response.headers.get("Access-Control-Allow-Origin") in (None, "*")
        assert "Access-Control-Allow-Credentials" not in response.headers


def test_pages_are_not_cached(world: World) -> None:
    for name, response in sample_responses(world):
        assert response.headers.getlist("Cache-Control") == ["no-store"], name
        assert "ETag" not in response.headers, name


def test_responses_vary_on_htmx_and_cookie(world: World) -> None:
    for name, response in sample_responses(world):
        assert {"HX-Request", "Cookie"} <= {
            part.strip() for part in response.headers["Vary"].split(",")
        }, name


def test_untrusted_forwarded_headers_are_ignored(world: World) -> None:
    fields = {
        "X-Forwarded-Host": "evil.example",
        "X-Forwarded-Proto": "https",
        "X-Forwarded-Prefix": "//evil.example",
        "X-Forwarded-For": "203.0.113.99",
        "Forwarded": "for=203.0.113.99;host=evil.example;proto=https",
    }
    who = make_member(world, role=Role.TENANT_ADMIN)
    browser = Browser(world)
    browser.client.environ_base.update(
        {f"HTTP_{name.upper().replace('-', '_')}": value for name, value in fields.items()}
    )
    assert browser.signs_in(who).headers["Location"] == "/overview"
    assert "evil" not in browser.get("/device").text
    browser.send("/device", user_code="BCDFG")
    assert {entry.address for entry in audit_entries(world)[-2:]} == {"192.0.2.9"}
    for number in range(9):
        browser.client.environ_base["HTTP_X_FORWARDED_FOR"] = f"203.0.113.{number}"
        browser.get("/device")
        browser.send("/device", user_code="BCDFG")
    browser.get("/device")
    assert browser.send("/device", user_code="BCDFG").status_code == 429
