"""Test that random changes to a signature's headers cause no unexpected exception."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from restante.auth.signatures.base import RawRequest
from restante.auth.signatures.errors import DigestError, SignatureError
from restante.auth.signatures.verify import check_digest, verify
from tests.support.vectors import rfc9421 as vectors

pytestmark = pytest.mark.slow

VECTOR = vectors.PROFILE["PV-10"]
FIELDS = dict(VECTOR["message"]["headers"])
KEYS = vectors.profile_keys()
# A WSGI server passes on Latin-1 text without line breaks.
TEXT = st.text(st.characters(min_codepoint=0x20, max_codepoint=0xFF), max_size=60)
MARKS = ['"', ";", "=", ":", "(", ")", ",", "?1", "@1", '%"%41"', "-0.5", "\\", "*", "\xff"]
COMPONENTS = ["@method", "@target-uri", "@request-target", "@scheme", "@status", "x", "host"]
PARAMETERS = ["", ";sf", ";bs", ";zz", ";req", ";tr", ';key="a"', ';name="a"', ";key=1"]
COVERED = [f' "{name}"{parameter}' for name in COMPONENTS for parameter in PARAMETERS]
PIECE = st.sampled_from([*MARKS, *COVERED, "sig1=()", ";created=1", ';alg="none"'])


@st.composite
def mutated(draw: st.DrawFn, text: str) -> str:
    """Insert, delete or replace up to four pieces of the text."""
    for _ in range(draw(st.integers(0, 4))):
        start = draw(st.integers(0, len(text)))
        end = draw(st.integers(start, min(len(text), start + 12)))
        text = text[:start] + draw(PIECE | TEXT) + text[end:]
    return text


@given(
    signature_input=mutated(FIELDS["Signature-Input"]),
    signature=mutated(FIELDS["Signature"]),
    digest=mutated(FIELDS["Content-Digest"]),
    target=mutated("/v1/inboxes/project_A/messages?a=b"),
    host=mutated("inbox.example.com"),
)
def test_verify_raises_only_signature_and_digest_errors(**sent: str) -> None:
    fields: dict[str, Any] = {name.lower(): [value] for name, value in FIELDS.items()}
    fields["signature-input"] = [sent["signature_input"]]
    fields["signature"] = [sent["signature"]]
    fields["content-digest"] = [sent["digest"]]
    message = RawRequest("POST", sent["target"], sent["host"], vectors.origin_of("PV-10"), fields)
    with suppress(SignatureError, DigestError):
        verify(
            message,
            now=VECTOR["now"],
            find_key=KEYS.get,
            read_content=lambda: vectors.content_of(VECTOR["message"]),
        )


@given(digest=mutated(FIELDS["Content-Digest"] + ", sha-512=:AAAA:"))
def test_wrong_digest_raises_digest_error(digest: str) -> None:
    with pytest.raises(DigestError):
        check_digest([digest], b"of no such digest")
