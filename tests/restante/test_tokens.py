"""Secrets, their stored hashes and base64url."""

from __future__ import annotations

import hashlib

import pytest

from restante.tokens import decode_base64url, encode_base64url, hash_secret, new_secret

pytestmark = pytest.mark.quick


def test_secret_is_a_prefix_and_256_random_bits() -> None:
    secret = new_secret("rst_")
    assert secret.startswith("rst_")
    assert len(decode_base64url(secret.removeprefix("rst_"))) == 32
    assert secret != new_secret("rst_")


@pytest.mark.parametrize(("text", "encoded"), [("é", b"\xc3\xa9"), ("\ud800", b"\xed\xa0\x80")])
def test_hash_is_sha256_of_utf8_even_with_surrogates(text: str, encoded: bytes) -> None:
    assert hash_secret(text) == hashlib.sha256(encoded).digest()


@pytest.mark.parametrize(("content", "text"), [(b"", ""), (b"a", "YQ"), (b"\xfb\xff", "-_8")])
def test_base64url_has_no_padding(content: bytes, text: str) -> None:
    assert encode_base64url(content) == text
    assert decode_base64url(text) == content


@pytest.mark.parametrize("text", ["YQ==", "YR", "+/8", "Y", "YQ\n", "Y Q", "é"])
def test_other_spellings_of_base64url_are_rejected(text: str) -> None:
    with pytest.raises(ValueError, match=r"base64url|ASCII"):
        decode_base64url(text)
