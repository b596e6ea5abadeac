"""Test the compression and caching of static files."""

from __future__ import annotations

import gzip

import pytest

from blueprints.public.static_files import STATIC_ROOT
from tests.support.world import World

pytestmark = pytest.mark.quick

GZIP = {"Accept-Encoding": "gzip"}


@pytest.mark.parametrize("name", ["css/base.css", "js/polling.js", "img/icons.svg"])
def test_file_is_compressed_only_if_the_client_accepts_gzip(world: World, name: str) -> None:
    client, url = world.app.test_client(), f"/static/{name}"
    with client.get(url) as plain, client.get(url, headers=GZIP) as compressed:
        assert plain.data == gzip.decompress(compressed.data) == (STATIC_ROOT / name).read_bytes()
    assert (plain.content_encoding, compressed.content_encoding) == (None, "gzip")
    assert plain.content_type == compressed.content_type
    assert plain.headers["ETag"] != compressed.headers["ETag"]
    assert "Accept-Encoding" in plain.vary
    assert "Accept-Encoding" in compressed.vary
    with client.get(url, headers=GZIP | {"If-None-Match": compressed.headers["ETag"]}) as cached:
        assert cached.status_code == 304


@pytest.mark.parametrize(
    "name", ["css/missing.css", "../sdk/js/x.js", "a%00.js", "a" * 300 + ".js"]
)
def test_unknown_file_returns_404(world: World, name: str) -> None:
    assert world.app.test_client().get(f"/static/{name}", headers=GZIP).status_code == 404
