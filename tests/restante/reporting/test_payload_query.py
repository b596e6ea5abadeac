"""Test how typed text matches a payload."""

from __future__ import annotations

import pytest

from restante.reporting.payload_query import PayloadQuery

PAYLOAD = (
    rb'{"city": "Z\u00fcrich \ud83d\ude00", "url": "a\/b?x=1", "note": "say \"hi\"\nnow",'
    rb' "order": {"id": 42, "paid": false}, "lines": [{"sku": "A-1"}, {"sku": "B-2"}]}'
)


@pytest.mark.parametrize(
    "text",
    [
        *("ZÜRICH", "zu\u0308rich", r"Z\u00fcrich", "😀", "a/b?x=1", 'say "hi" now', '"id":42'),
        *("order.id = 42", "$.order.paid == false", "/lines/1/sku=b-2", 'lines[*].sku = "A-1"'),
    ],
)
def test_text_and_paths_match(text: str) -> None:
    assert PayloadQuery(text).matches(PAYLOAD)


@pytest.mark.parametrize(
    "text",
    ["u00fc", "order.id = 4", "id = 42", "lines[0].sku = B-2", "%", "\0", "[ = ]", r"\ud83d"],
)
def test_other_text_does_not_match(text: str) -> None:
    assert not PayloadQuery(text).matches(PAYLOAD)
