"""The parts of a request that a signature covers."""

from __future__ import annotations

import pytest

from restante.auth.signatures import base
from restante.auth.signatures.base import read_signature
from restante.auth.signatures.errors import SignatureMalformed


def test_url_inside_the_query_is_covered_by_the_signature() -> None:
    request = base.RawRequest("GET", "/p?u=https://a.example/x", "h", "https://h", {})
    assert request.query == "?u=https://a.example/x"


@pytest.mark.parametrize(
    ("text", "reason"), [("sig1=1", "list of components"), ("sig1=(host)", "quoted strings")]
)
def test_malformed_component_list_is_rejected(text: str, reason: str) -> None:
    with pytest.raises(SignatureMalformed, match=reason):
        read_signature({"signature-input": [text], "signature": ["sig1=:AAAA:"]})
