"""Tests for encryption and key rotation."""

from __future__ import annotations

import pytest

from restante.crypto import DecryptionFailed, Encryptor

pytestmark = pytest.mark.quick

OLD, NEW = "o" * 40, "n" * 40


def test_encrypt_and_decrypt_round_trip() -> None:
    encryptor = Encryptor([NEW], "p")
    ciphertext = encryptor.encrypt(b"content", "k1")
    assert b"content" not in ciphertext
    assert ciphertext != encryptor.encrypt(b"content", "k1")
    assert encryptor.decrypt(ciphertext, "k1") == b"content"
    assert Encryptor([NEW], "p").decrypt(ciphertext, "k1") == b"content"


def test_previous_key_still_decrypts() -> None:
    ciphertext = Encryptor([OLD], "p").encrypt(b"content", "k1")
    assert Encryptor([NEW, OLD], "p").decrypt(ciphertext, "k1") == b"content"
    ciphertext = Encryptor([NEW, OLD], "p").encrypt(b"content", "k1")
    assert Encryptor([NEW], "p").decrypt(ciphertext, "k1") == b"content"


def test_wrong_key_purpose_context_or_ciphertext_fails() -> None:
    ciphertext = Encryptor([NEW], "p").encrypt(b"content", "k1")
    for encryptor, context in (
        (Encryptor([OLD], "p"), "k1"),
        (Encryptor([NEW], "q"), "k1"),
        (Encryptor([NEW], "p"), "k2"),
    ):
        with pytest.raises(DecryptionFailed):
            encryptor.decrypt(ciphertext, context)
    for changed in (
        b"",
        ciphertext[:10],
        ciphertext[:-1],
        b"\x02" + ciphertext[1:],
        ciphertext[:-1] + bytes([ciphertext[-1] ^ 1]),
    ):
        with pytest.raises(DecryptionFailed):
            Encryptor([NEW], "p").decrypt(changed, "k1")


def test_reencrypt_only_rewrites_values_under_an_older_key() -> None:
    ciphertext = Encryptor([OLD], "p").encrypt(b"content", "k1")
    newer = Encryptor([NEW, OLD], "p").reencrypt(ciphertext, "k1")
    assert newer is not None
    assert Encryptor([NEW], "p").decrypt(newer, "k1") == b"content"
    assert Encryptor([NEW, OLD], "p").reencrypt(newer, "k1") is None
    with pytest.raises(DecryptionFailed):
        Encryptor([NEW], "p").reencrypt(ciphertext, "k1")
    with pytest.raises(DecryptionFailed):
        Encryptor([NEW, OLD], "p").reencrypt(ciphertext, "k2")
