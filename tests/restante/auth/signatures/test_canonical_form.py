"""The shortcuts for canonical signature headers agree with the general parser."""

from __future__ import annotations

from collections.abc import Iterator

import http_sf

from restante.auth.signatures import base

HEADERS = {
    base.INPUT_HEADER: 'sig1=("@method" "content-digest");created=10;expires=20;keyid="k";nonce="n"',
    base.SIGNATURE_HEADER: "sig1=:AAECAw==:",
}
FRAGMENTS = ("", *' \t\n"\\;,=():-@*/0Aaé', ";created=1", ';keyid="x"', ";created")


def edits(text: str) -> Iterator[str]:
    """Yield the text with each fragment inserted at each position, or replacing a character."""
    for index in range(len(text) + 1):
        for fragment in FRAGMENTS:
            yield text[:index] + fragment + text[index:]
            yield text[:index] + fragment + text[index + 1 :]


def test_canonical_signature_is_read_as_the_general_parser_reads_it() -> None:
    accepted = 0
    for name, text in HEADERS.items():
        for edited in set(edits(text)):
            headers = {key: [value] for key, value in {**HEADERS, name: edited}.items()}
            if (signature := base._read_canonical_signature(headers)) is not None:
                accepted += 1
                assert signature == base._read_any_signature(headers), edited
    assert accepted > 100


def test_one_byte_sequence_is_read_as_the_general_parser_reads_it() -> None:
    members = {text: base._read_one_byte_sequence(text) for text in edits("sha-256=:AAECAw==:")}
    accepted = {text: member for text, member in members.items() if member is not None}
    assert accepted
    for text, (key, value) in accepted.items():
        assert http_sf.parse(text.encode(), tltype="dictionary") == {key: (value, {})}


def test_url_inside_the_query_is_covered_by_the_signature() -> None:
    request = base.RawRequest("GET", "/p?u=https://a.example/x", "h", "https://h", {})
    assert request.query == "?u=https://a.example/x"
