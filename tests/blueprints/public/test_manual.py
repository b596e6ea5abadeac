"""Test the pages, links and search under /docs."""

from __future__ import annotations

import re
from collections.abc import Iterator
from html.parser import HTMLParser

import pytest
from flask import Flask
from flask.testing import FlaskClient

from blueprints.public.manual_pages import INDEX, list_page_names, load_sidebar
from blueprints.public.manual_search import MAX_QUERY_WORDS, MAX_RESULTS, search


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


def is_console_page(app: Flask, url: str) -> bool:
    """Return whether a URL needs a session. Raises NotFound if no route matches."""
    endpoint, _ = app.url_map.bind("localhost").match(url.partition("?")[0])
    return endpoint.startswith("console.")


def pages() -> Iterator[str]:
    yield "/docs"
    yield from (f"/docs/{name}" for name in list_page_names())


def test_sidebar_lists_every_page_in_four_groups() -> None:
    groups = [group.title for group in load_sidebar() if group.level == 2]
    assert groups == ["Get started", "How-to guides", "Reference", "Explanation"]
    listed = {url for group in load_sidebar() for _, url in group.links}
    unlisted = {name for name in list_page_names() if f"/docs/{name}" not in listed}
    assert unlisted == {INDEX}


def test_sidebar_marks_the_current_page(client: FlaskClient) -> None:
    path = "/docs/get-started/concepts"
    assert re.findall(r'href="([^"]+)"\s+aria-current', client.get(path).text) == [path]


@pytest.mark.slow
def test_pages_load_only_local_assets_and_have_no_broken_links(
    app: Flask, client: FlaskClient
) -> None:
    found = {path: fetch_page(client, path) for path in pages()}
    tried: set[str] = set()
    for path, page in found.items():
        assert page.loads
        for target in set(page.loads) - tried:
            tried.add(target)
            assert target.startswith(("/static/", "/docs/images/")), path
            with client.get(target) as response:
                assert response.status_code == 200, (path, target)
        assert not page.tags & {"script", "iframe", "style", "object"}, path
        assert len(set(page.anchors)) == len(page.anchors), path
        for link in page.links:
            target, _, anchor = link.partition("#")
            if "://" in link:
                continue
            if target in found or not target:
                if anchor:
                    assert anchor in found[target or path].anchors, (path, link)
            elif target not in tried and not is_console_page(app, target):
                tried.add(target)
                assert client.get(target).status_code == 200, (path, link)


def test_page_has_security_headers(client: FlaskClient) -> None:
    response = client.get("/docs/how-to/write-an-agent")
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
        "/docs/how-to/write-an-agent.html",
        "/docs/requirements",
    ],
)
def test_unknown_page_returns_404(client: FlaskClient, path: str) -> None:
    assert client.get(path).status_code == 404


def list_pages(query: str) -> list[str]:
    return [result.page.name for result in search(query)]


def test_search_finds_the_matching_section(client: FlaskClient) -> None:
    page = fetch_page(client, "/docs/search?q=quickstart")
    found = [link for link in page.links if link.startswith("/docs/") and "#" in link]
    assert found[0] == "/docs/get-started/installation#quickstart-run-the-demo"
    assert "<mark>" in client.get("/docs/search?q=idempotency").text


def test_search_lists_design_decisions_last() -> None:
    is_decision = [result.page.name == "explanation/decisions" for result in search("CORS")]
    assert set(is_decision) == {False, True}
    assert is_decision == sorted(is_decision)


def test_search_needs_only_one_word(client: FlaskClient) -> None:
    assert list_pages("idempotency xyzzy") == list_pages("idempotency") != []
    assert "No results" in client.get("/docs/search?q=xyzzy").text
    assert "Search the docs" in client.get("/docs/search").text


def test_search_deduplicates_and_limits_words() -> None:
    assert search("lease " * 20) == search("How do I LEASE?") != []
    most = " ".join(f"x{number}y" for number in range(MAX_QUERY_WORDS))
    assert search(f"{most} lease") == []


@pytest.mark.parametrize(
    ("query", "page"),
    [("postgres", "how-to/publish-with-an-outbox"), ("add a teammate", "how-to/set-up-sign-in")],
)
def test_search_finds_longer_words_and_synonyms(query: str, page: str) -> None:
    assert page in list_pages(query)[:3]


def test_search_lists_each_page_once() -> None:
    pages = list_pages("event")
    assert len(set(pages)) == len(pages) == MAX_RESULTS


@pytest.mark.parametrize(
    "query", ['NOT "lease', "lease* NEAR(", "title:lease", "lease\x00\u0301 ²"]
)
def test_search_has_no_operators(query: str) -> None:
    assert search(query)


def test_search_query_is_escaped(client: FlaskClient) -> None:
    requested = "<script>alert(1)</script>\"'"
    text = client.get("/docs/search", query_string={"q": requested}).text
    assert "<script" not in text
    assert "&lt;script&gt;" in text
    assert client.get("/docs/search", query_string={"q": "(" * 5000}).status_code == 200
    marked = client.get("/docs/search", query_string={"q": "lease <b"}).text
    assert not re.search(r"<b\b(?!ody|utton)", marked)


@pytest.mark.parametrize(
    ("term", "page"),
    [
        ("DLQ", "how-to/triage-failed-events"),
        ("dead letter", "how-to/triage-failed-events"),
        ("poison message", "how-to/triage-failed-events"),
        ("redrive", "how-to/triage-failed-events"),
        ("visibility timeout", "how-to/run-long-tasks"),
        ("checkpoint", "how-to/run-long-tasks"),
        ("nack", "how-to/write-an-agent"),
        ("retries", "how-to/write-an-agent"),
        ("exponential backoff", "how-to/write-an-agent"),
        ("concurrency", "how-to/write-an-agent"),
        ("graceful shutdown", "how-to/write-an-agent"),
        ("FIFO", "how-to/publish-events"),
        ("message group", "explanation/guarantees"),
        ("deduplication", "how-to/publish-events"),
        ("delay", "how-to/publish-events"),
        ("priority", "how-to/publish-events"),
        ("TTL", "how-to/publish-events"),
        ("batch", "how-to/publish-events"),
        ("fan-out", "how-to/publish-events"),
        ("backpressure", "how-to/publish-events"),
        ("request reply", "how-to/publish-events"),
        ("outbox", "how-to/publish-with-an-outbox"),
        ("django", "how-to/publish-with-an-outbox"),
        ("langgraph", "how-to/use-langgraph"),
        ("monitoring", "how-to/monitor"),
        ("consumer lag", "how-to/monitor"),
        ("queue depth", "how-to/monitor"),
        ("high availability", "how-to/run-a-mysql-cluster"),
        ("rate limit", "reference/http-api"),
        ("long polling", "reference/http-api"),
        ("retention", "reference/settings"),
        ("exactly once", "explanation/guarantees"),
        ("at least once", "explanation/guarantees"),
        ("consumer group", "explanation/comparison"),
        ("partition", "explanation/comparison"),
        ("result backend", "explanation/comparison"),
        ("throughput", "explanation/performance"),
        ("cron", "how-to/schedule-recurring-events"),
    ],
)
def test_terms_from_other_queues_find_the_right_page(term: str, page: str) -> None:
    assert page in list_pages(term)[:5]


@pytest.mark.parametrize(
    ("question", "answer"),
    [
        ("How do I deploy while jobs wait?", "reference/jobs#deploy-while-jobs-wait"),
        ("How do I withdraw an approval?", "how-to/ask-a-person#withdraw-an-approval"),
        (
            "How do I keep message history across tickets?",
            "how-to/use-an-agent-framework#keep-message-history-across-tickets",
        ),
        (
            "How do I use the Claude Agent SDK?",
            "how-to/use-an-agent-framework#use-the-claude-agent-sdk",
        ),
        (
            "What if the reviewer is on holiday?",
            "how-to/ask-a-person#cover-for-a-reviewer-on-holiday",
        ),
        (
            "How do I change an approval's deadline?",
            "how-to/ask-a-person#change-an-approvals-deadline",
        ),
        ("How do I erase a customer?", "how-to/erase-data#erase-a-customer"),
        ("What did a customer's job cost?", "how-to/monitor#see-what-one-job-or-customer-cost"),
        ("How do I rerun a job?", "how-to/find-an-event#rerun-a-job"),
        ("How do I turn off signing?", "reference/http-api#turn-off-request-signing"),
    ],
)
def test_question_finds_the_section_that_answers_it(question: str, answer: str) -> None:
    assert answer in [f"{each.page.name}#{each.section.anchor}" for each in search(question)[:3]]
