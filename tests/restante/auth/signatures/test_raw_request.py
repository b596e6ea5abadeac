"""The parts of a request that a signature covers."""

from __future__ import annotations

from restante.auth.signatures import base


def test_url_inside_the_query_is_covered_by_the_signature() -> None:
    request = base.RawRequest("GET", "/p?u=https://a.example/x", "h", "https://h", {})
    assert request.query == "?u=https://a.example/x"
