"""Test the pages, links and search under /docs."""

from __future__ import annotations

import re
from collections.abc import Iterator
from html.parser import HTMLParser

import pytest
from flask import Flask
from flask.testing import FlaskClient

from app import create_app
from blueprints.public.manual import (
    ANSWERS,
    BESIDE,
    FOLDER,
    MAX_QUERY_WORDS,
    READERS,
    list_page_names,
    search,
)
from restante_server.config import Settings
from tests.support.serving import SECRET_KEY


@pytest.fixture(scope="module")
def app(tmp_path_factory: pytest.TempPathFactory) -> Flask:
    folder = tmp_path_factory.mktemp("manual")
    return create_app(Settings(database_url=f"sqlite:///{folder}/none.db", secret_key=SECRET_KEY))


@pytest.fixture(scope="module")
def client(app: Flask) -> FlaskClient:
    return app.test_client()


class ParsedPage(HTMLParser):
    """The links, assets, anchors and tags of a page."""

    def __init__(self, text: str) -> None:
        super().__init__()
        self.links: list[str] = []
        self.loads: list[str] = []
        self.anchors: list[str] = []
        self.tags: set[str] = set()
        self.feed(text)

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        found = dict(attrs)
        self.tags.add(tag)
        if "id" in found:
            self.anchors.append(found["id"] or "")
        if tag == "a" and "href" in found:
            self.links.append(found["href"] or "")
        if tag == "link" or "src" in found:
            self.loads.append(found.get("href") or found.get("src") or "")


def fetch_page(client: FlaskClient, path: str) -> ParsedPage:
    response = client.get(path)
    assert response.status_code == 200, path
    assert response.mimetype == "text/html"
    return ParsedPage(response.text)


CONSOLE = "/overview"
"""Requires a session, so the console tests cover it."""


def pages() -> Iterator[str]:
    yield "/docs"
    yield from (f"/docs/{name}" for name in list_page_names())


def test_every_page_is_listed_in_the_index() -> None:
    listed = {name for found in READERS.values() for name in found}
    there = {p.relative_to(FOLDER).with_suffix("").as_posix() for p in FOLDER.glob("**/*.md")}
    there |= set(BESIDE)
    assert listed <= there
    assert {name for name in there - listed if not name.startswith("decisions/")} == set()
    assert set(list_page_names()) == there


def test_pages_load_only_local_assets_and_have_no_broken_links(client: FlaskClient) -> None:
    found = {path: fetch_page(client, path) for path in pages()}
    tried = {CONSOLE}
    for path, page in found.items():
        assert page.loads
        assert all(target.startswith("/static/") for target in page.loads), path
        assert not page.tags & {"script", "iframe", "img", "style", "object"}, path
        assert len(set(page.anchors)) == len(page.anchors), path
        for link in page.links:
            target, _, anchor = link.partition("#")
            if "://" in link:
                continue
            if target in found or not target:
                if anchor:
                    assert anchor in found[target or path].anchors, (path, link)
            elif target not in tried:
                tried.add(target)
                assert client.get(target).status_code == 200, (path, link)


def test_sdk_readmes_are_served_and_linked(client: FlaskClient) -> None:
    python, js = (fetch_page(client, f"/docs/{name}") for name in BESIDE)
    assert "/docs/webhooks" in python.links
    assert {"/docs/sdk/python/README", "/docs/sdk-parity", "/docs/webhooks"} <= set(js.links)
    assert {f"/docs/{name}" for name in BESIDE} <= set(fetch_page(client, "/docs/agents").links)
    assert {f"/docs/{name}" for name in BESIDE} <= set(fetch_page(client, "/docs").links)


def test_page_has_security_headers(client: FlaskClient) -> None:
    response = client.get("/docs/agents")
    policy = response.headers["Content-Security-Policy"]
    assert "default-src 'none'" in policy
    assert "form-action 'self'" in policy
    assert response.headers["X-Frame-Options"] == "DENY"
    assert "Set-Cookie" not in response.headers


@pytest.mark.parametrize(
    "path",
    [
        "/docs/none",
        "/docs/../config",
        "/docs/%2e%2e/README",
        "/docs/agents.md",
        "/docs/requirements",
    ],
)
def test_unknown_page_returns_404(client: FlaskClient, path: str) -> None:
    assert client.get(path).status_code == 404


def test_search_finds_the_matching_section(client: FlaskClient) -> None:
    page = fetch_page(client, "/docs/search?q=Publish+once")
    found = [link for link in page.links if link.startswith("/docs/") and "#" in link]
    assert found[0] == "/docs/producers#publish-once"
    assert "<mark>" in client.get("/docs/search?q=idempotency").text


def test_search_requires_all_words(client: FlaskClient) -> None:
    assert "Nothing found" in client.get("/docs/search?q=idempotency+xyzzy").text
    assert "Search the docs" in client.get("/docs/search").text


def test_search_deduplicates_and_limits_words() -> None:
    assert search("t " * 50) == search("T") != []
    most = " ".join("abcdefistw"[:MAX_QUERY_WORDS])
    assert search(f"{most} xyzzy") == search(most) != []


def test_search_query_is_escaped(client: FlaskClient) -> None:
    requested = "<script>alert(1)</script>\"'"
    text = client.get("/docs/search", query_string={"q": requested}).text
    assert "<script" not in text
    assert "&lt;script&gt;" in text
    assert client.get("/docs/search", query_string={"q": "(" * 5000}).status_code == 200
    marked = client.get("/docs/search", query_string={"q": "lease <b"}).text
    assert not re.search(r"<b\b(?!ody|utton)", marked)


def test_every_index_entry_has_a_description() -> None:
    assert set(ANSWERS) == {name for listed in READERS.values() for name in listed}
