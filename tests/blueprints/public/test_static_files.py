"""Test the compression and caching of static files."""

from __future__ import annotations

import gzip

import pytest

from blueprints.public import static_files
from restante_server.app_root import APP_ROOT
from tests.support.world import World

pytestmark = pytest.mark.quick

GZIP = {"Accept-Encoding": "gzip"}


@pytest.mark.parametrize("name", ["css/base.css", "js/polling.js", "img/icons.svg"])
def test_file_is_compressed_only_if_the_client_accepts_gzip(world: World, name: str) -> None:
    client, url = world.app.test_client(), f"/static/{name}"
    with client.get(url) as plain, client.get(url, headers=GZIP) as compressed:
        assert (
            plain.data
            == gzip.decompress(compressed.data)
            == (APP_ROOT / "static" / name).read_bytes()
        )
    assert (plain.content_encoding, compressed.content_encoding) == (None, "gzip")
    assert plain.content_type == compressed.content_type
    assert plain.headers["ETag"] != compressed.headers["ETag"]
    assert "Accept-Encoding" in plain.vary
    assert "Accept-Encoding" in compressed.vary
    with client.get(url, headers=GZIP | {"If-None-Match": compressed.headers["ETag"]}) as cached:
        assert cached.status_code == 304


@pytest.mark.parametrize("headers", [{}, GZIP])
@pytest.mark.parametrize(
    "path",
    [
        "/static/js/polling.js",
        "/static/css/base.css",
        "/static/img/icons.svg",
        "/api/v1/openapi.json",
        "/docs/how-to/deploy",
        "/docs/how-to/deploy.md",
        "/docs/images/console.png",
        "/llms.txt",
        "/problems",
    ],
)
def test_content_of_a_release_is_revalidated_before_each_use(
    world: World, path: str, headers: dict[str, str]
) -> None:
    first = world.client.get(path, headers=headers)
    assert (first.status_code, first.headers["Cache-Control"]) == (200, "no-cache")
    again = world.client.get(path, headers=headers | {"If-None-Match": first.headers["ETag"]})
    assert again.status_code == 304


@pytest.mark.parametrize("headers", [{}, GZIP])
def test_changed_file_with_the_same_size_and_time_is_sent_again(
    world: World, monkeypatch: pytest.MonkeyPatch, headers: dict[str, str]
) -> None:
    """A reproducible build gives the files of every release the same modification time."""
    for release in (1, 2):
        files = {"page.js": f"const release = {release};".encode()}
        monkeypatch.setattr(static_files, "STATIC_FILES", files)
        response = world.client.get("/static/page.js", headers=headers)
        assert response.status_code == 200
        headers = headers | {"If-None-Match": response.headers["ETag"]}


@pytest.mark.parametrize(
    "name", ["css/missing.css", "../sdk/js/x.js", "a%00.js", "a" * 300 + ".js"]
)
def test_unknown_file_returns_404(world: World, name: str) -> None:
    assert world.app.test_client().get(f"/static/{name}", headers=GZIP).status_code == 404
