"""Test the HTML and headers of /api/docs. tests/end_to_end/browser/test_api_reference.py tests the viewer."""

from __future__ import annotations

import pytest
from werkzeug.test import TestResponse

from tests.blueprints.console.support.html import parse
from tests.blueprints.console.support.html_checks import parse_csp
from tests.support.world import World

pytestmark = pytest.mark.quick


def read_nonce(response: TestResponse) -> str:
    return parse(response.text).one("meta", property="csp-nonce").attributes["content"]


def test_csp_relaxes_only_styles(world: World) -> None:
    response = world.client.get("/api/docs")
    assert len(response.headers.getlist("Content-Security-Policy")) == 1
    assert parse_csp(response) == {
        "default-src": "'none'",
        "script-src": "'self'",
        "style-src": f"'self' 'nonce-{read_nonce(response)}'",
        "style-src-attr": "'unsafe-inline'",
        "img-src": "'self'",
        "connect-src": "'self'",
        "form-action": "'none'",
        "base-uri": "'none'",
        "frame-ancestors": "'none'",
    }


def test_nonce_is_never_reused(world: World) -> None:
    first, second = world.client.get("/api/docs"), world.client.get("/api/docs")
    assert read_nonce(first) != read_nonce(second)
    assert first.headers.getlist("Cache-Control") == ["no-store"]


def test_page_loads_only_cacheable_static_files(world: World) -> None:
    page = parse(world.client.get("/api/docs").text)
    urls = [script.attributes["src"] for script in page.all("script")]
    urls += [link.attributes["href"] for link in page.all("link")]
    assert any("/vendor/scalar-" in url for url in urls)
    for url in urls:
        assert url.startswith("/static/"), url
        response = world.client.head(url)
        assert response.status_code == 200, url
        assert not response.cache_control.no_store, url
        assert "ETag" in response.headers, url


def test_page_has_links_that_work_without_javascript(world: World) -> None:
    page = parse(world.client.get("/api/docs").text)
    navigation = {link.attributes["href"] for link in page.one("nav").all("a")}
    assert {"/docs", "/problems", "/api/v1/openapi.json"} <= navigation
    fallback = {link.attributes["href"] for link in page.one("noscript").all("a")}
    assert "/api/v1/openapi.json" in fallback


def test_invalid_range_header_is_ignored(world: World) -> None:
    for path in ("/static/css/base.css", "/docs/images/architecture.svg"):
        with world.app.test_client().get(path, headers={"Range": "bytes=x"}) as response:
            assert response.status_code == 200, path
