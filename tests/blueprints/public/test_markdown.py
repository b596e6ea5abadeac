"""Test /llms.txt and the guides as Markdown. tests/docs/test_llms_txt.py runs the commands."""

from __future__ import annotations

import re
from urllib.parse import urljoin, urlsplit

import pytest
from flask.testing import FlaskClient
from markdown_it import MarkdownIt

from blueprints.public.manual_pages import list_page_names
from restante_server.config import DEFAULT_PUBLIC_URL
from tests.docs.pages import blocks
from tests.support.paths import ROOT
from tests.support.world import World

LONGEST_URL = f"https://{'.'.join(['a' * 63] * 3)}.{'b' * 61}:65535"
MAX_CHARACTERS = 8_000  # 2,000 tokens
PARSER = MarkdownIt("commonmark").enable("table")


@pytest.fixture
def settings() -> dict[str, object]:
    return {"public_url": LONGEST_URL}


@pytest.fixture
def client(world: World) -> FlaskClient:
    return world.app.test_client()


def find_links(text: str, url: str) -> set[str]:
    """Return the absolute target of each link and image in the Markdown text at `url`."""
    parts = [part for token in PARSER.parse(text) for part in token.children or ()]
    targets = [part.attrGet("href") or part.attrGet("src") for part in parts]
    return {urljoin(url, str(target)) for target in targets if target}


def test_llms_txt_is_public_text_of_at_most_2000_tokens(client: FlaskClient) -> None:
    response = client.get("/llms.txt")
    assert (response.status_code, response.content_type) == (200, "text/plain; charset=utf-8")
    assert len(response.text) <= MAX_CHARACTERS


def test_llms_txt_has_a_title_a_summary_and_only_links_under_headings(client: FlaskClient) -> None:
    start, *sections = client.get("/llms.txt").text.split("\n## ")
    assert start.startswith("# Restante\n\n> ")
    assert sections
    for section in sections:
        for line in filter(None, section.splitlines()[1:]):
            assert re.fullmatch(r"- \[.+\]\(\S+\)(: .+)?", line)


def test_llms_txt_links_to_markdown_at_the_public_url(client: FlaskClient) -> None:
    links = find_links(client.get("/llms.txt", headers={"Host": "evil.example"}).text, "")
    assert links
    for link in links:
        assert link.startswith(f"{LONGEST_URL}/docs/")
        response = client.get(link)
        assert (response.status_code, response.mimetype) == (200, "text/markdown"), link


def test_guide_is_public_markdown_with_unchanged_code(client: FlaskClient) -> None:
    response = client.get("/docs/reference/http-api.md")
    assert (response.status_code, response.content_type) == (200, "text/markdown; charset=utf-8")
    assert "default-src 'none'" in response.headers["Content-Security-Policy"]
    served = [(t.info, t.content) for t in PARSER.parse(response.text) if t.type == "fence"]
    source = blocks(ROOT / "docs/reference/http-api.md")
    assert served == [(block.language, f"{block.text}\n") for block in source]


def test_links_in_guides_work_from_their_urls(world: World, client: FlaskClient) -> None:
    links = set[str]()
    for name in list_page_names():
        url = f"{LONGEST_URL}/docs/{name}.md"
        response = client.get(url)
        assert response.status_code == 200, name
        links |= find_links(response.text, url)
    assert not [link for link in links if link.startswith(DEFAULT_PUBLIC_URL)]
    paths = {urlsplit(link).path for link in links if link.startswith(LONGEST_URL)}
    assert "/docs/images/architecture.svg" in paths
    for path in paths:
        with client.get(path, base_url=LONGEST_URL, follow_redirects=True) as response:
            assert response.status_code == 200, path  # A console page leads to the sign-in page.


@pytest.mark.parametrize(
    "name",
    [
        "none.md",
        "../README.md",
        "%2e%2e/SECURITY.md",
        "how-to/../../CHANGELOG.md",
        "..%2fREADME.md",
        "images/../../README.md",
        "README.md.md",
    ],
)
def test_other_markdown_files_return_404(client: FlaskClient, name: str) -> None:
    assert client.get(f"/docs/{name}").status_code == 404
