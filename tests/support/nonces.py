"""Remember signature nonces in memory, for tests that verify signatures without a database."""

from __future__ import annotations

from restante.auth.signatures.errors import SignatureNonceReplayed
from restante.auth.signatures.verify import SignatureParameters


def use_nonce(used: set[tuple[str, str]], signature: SignatureParameters) -> None:
    """Add a verified signature's nonce to `used`. Raises SignatureNonceReplayed."""
    if (signature.keyid, signature.nonce) in used:
        raise SignatureNonceReplayed
    used.add((signature.keyid, signature.nonce))
