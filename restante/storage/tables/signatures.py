"""Tables for request signatures (RFC 9421): signing keys and used nonces."""

from __future__ import annotations

from sqlalchemy import CheckConstraint, Column, Index, Table, Text

from restante.storage.base import TABLE_OPTIONS, Blob, Hash, Id, Instant, ascii_text, metadata

# One key that a client signs requests with.
signing_key = Table(
    "restante_signing_key",
    metadata,
    Column("key_id", Id, primary_key=True),
    Column("principal_id", Id, nullable=False),
    # The key stops working when this credential does.
    Column("credential_id", Id, nullable=False),
    Column("algorithm", ascii_text(24), nullable=False),
    # Set for hmac-sha256.
    Column("secret_encrypted", Blob, nullable=True),
    # Set for every other algorithm.
    Column("public_jwk", Text, nullable=True),
    Column("created_at", Instant, nullable=False),
    # NULL means that the key is valid until it is revoked.
    Column("expires_at", Instant, nullable=True),
    Column("revoked_at", Instant, nullable=True),
    CheckConstraint(
        "(secret_encrypted IS NULL) <> (public_jwk IS NULL)", name="secret_or_public_key"
    ),
    # These two find the keys of a client and of a credential.
    Index(None, "principal_id"),
    Index(None, "credential_id"),
    # These two find rows to prune.
    Index(None, "expires_at"),
    Index(None, "revoked_at"),
    **TABLE_OPTIONS,
)

# One nonce that has been used. It prevents a replay.
signature_nonce = Table(
    "restante_signature_nonce",
    metadata,
    Column("key_id", Id, primary_key=True),
    Column("nonce_hash", Hash, primary_key=True),
    # The signature's expiry plus the allowed clock skew.
    Column("expires_at", Instant, nullable=False),
    # Finds rows to prune.
    Index(None, "expires_at"),
    **TABLE_OPTIONS,
)
