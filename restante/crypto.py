"""Encrypt secrets for storage in the database, with AES-256-GCM and keys from HKDF-SHA256."""

from __future__ import annotations

import os
from collections.abc import Sequence

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from restante.errors import RestanteError

_VERSION = b"\x01"
_NONCE_BYTES = 12


class DecryptionFailed(RestanteError):
    """A stored secret cannot be decrypted with any of the configured keys."""

    def __init__(self, detail: str | None = None) -> None:
        super().__init__(
            detail
            or "A stored secret was encrypted with a different key. Put that key in "
            "RESTANTE_SECRET_KEY or RESTANTE_SECRET_KEY_PREVIOUS, and restart the server."
        )


class Encryptor:
    """A cipher for one purpose that encrypts with the first secret key and decrypts with any.

    A ciphertext consists of a version byte, a 12-byte nonce, and the encrypted data with its tag.
    The `context` argument names the owner of the data, such as a key id. It is authenticated, so
    one row's ciphertext cannot be substituted for another's.
    """

    def __init__(self, secret_keys: Sequence[str], purpose: str) -> None:
        if not secret_keys:
            raise ValueError("Encryption needs a secret key. Set RESTANTE_SECRET_KEY.")
        self._ciphers = [AESGCM(derive_key(key, purpose)) for key in secret_keys]

    def encrypt(self, plaintext: bytes, context: str) -> bytes:
        """Encrypt `plaintext` with the first key."""
        nonce = os.urandom(_NONCE_BYTES)
        return _VERSION + nonce + self._ciphers[0].encrypt(nonce, plaintext, context.encode())

    def decrypt(self, ciphertext: bytes, context: str) -> bytes:
        """Return the plaintext. Raises DecryptionFailed if no key decrypts it."""
        return self._decrypt_with_any_key(ciphertext, context)[1]

    def reencrypt(self, ciphertext: bytes, context: str) -> bytes | None:
        """Return the data encrypted with the first key, or None if it already is.

        Raises:
            DecryptionFailed: No key decrypts the ciphertext.
        """
        key_index, plaintext = self._decrypt_with_any_key(ciphertext, context)
        return self.encrypt(plaintext, context) if key_index else None

    def _decrypt_with_any_key(self, ciphertext: bytes, context: str) -> tuple[int, bytes]:
        """Return the index of the key that decrypts the ciphertext, and the plaintext."""
        nonce, encrypted = ciphertext[1 : 1 + _NONCE_BYTES], ciphertext[1 + _NONCE_BYTES :]
        for key_index, cipher in enumerate(self._ciphers if ciphertext[:1] == _VERSION else ()):
            try:
                return key_index, cipher.decrypt(nonce, encrypted, context.encode())
            except InvalidTag:
                continue
        raise DecryptionFailed


def derive_key(secret_key: str, purpose: str) -> bytes:
    """Derive a deterministic 32-byte key for one purpose (RFC 5869)."""
    return HKDF(SHA256(), 32, salt=None, info=f"restante {purpose}".encode()).derive(
        secret_key.encode()
    )
