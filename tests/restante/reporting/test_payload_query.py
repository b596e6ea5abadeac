"""Test how typed text matches a payload."""

from __future__ import annotations

import unicodedata

import pytest

from restante.accounts.redaction import RedactedJson
from restante.reporting.search.payload_query import PayloadQuery

PAYLOAD = RedactedJson(
    rb'{"city": "Z\u00fcrich \ud83d\ude00", "url": "a\/b?x=1", "note": "say \"hi\"\nnow",'
    rb' "order": {"id": 42, "paid": false}, "lines": [{"sku": "A-1"}, {"sku": "B-2"}]}',
    rules=(),
)


@pytest.mark.parametrize(
    "text",
    [
        *("ZÜRICH", "zu\u0308rich", r"Z\u00fcrich", "😀", "a/b?x=1", 'say "hi" now', '"id":42'),
        *("order.id = 42", "$.order.paid == false", "/lines/1/sku=b-2", 'lines[*].sku = "A-1"'),
    ],
)
def test_text_and_paths_match(text: str) -> None:
    assert PayloadQuery(text).match(PAYLOAD)


@pytest.mark.parametrize(
    "text",
    ["u00fc", "order.id = 4", "id = 42", "lines[0].sku = B-2", "%", "\0", "[ = ]", r"\ud83d"],
)
def test_other_text_does_not_match(text: str) -> None:
    assert not PayloadQuery(text).match(PAYLOAD)


@pytest.mark.parametrize("word", ["Zürich", "Việt", "한글"])
def test_decomposed_text_matches_at_every_offset(word: str) -> None:
    for offset in range(70):
        text = f'"{"x" * offset}{unicodedata.normalize("NFD", word)}"'
        assert PayloadQuery(word).match(RedactedJson(text.encode(), ()))


def test_long_run_of_combining_marks_is_normalized_in_pieces(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    lengths: list[int] = []
    monkeypatch.setattr(unicodedata, "normalize", lambda _, text: lengths.append(len(text)) or text)
    text = '"a' + "\u0301" * 30_000 + "\u0316" * 30_000 + ' needle"'
    assert PayloadQuery("needle").match(RedactedJson(text.encode(), ()))
    assert max(lengths) < 100
